"""A small snapshot that needs no server."""

import io
import random
from functools import cache

from etcdpy.proto.wire.key_values import encode_key_value
from etcdpy.state.mvcc.records import encode_revision
from etcdpy.storage.bolt import write_snapshot


@cache
def sample_snapshot() -> bytes:
    """Return a snapshot at revision 301: three versions of 100 keys. Some keys and a role name are long."""
    rng = random.Random(1)
    records = []
    for number in range(300):
        key = b"key %d " % (number % 100) * (100 if number % 50 == 0 else 1)
        value = b"value %d " % number + rng.randbytes(20)
        data = encode_key_value(key, number % 100 + 2, number + 2, number // 100 + 1, value)
        records.append((encode_revision(number + 2), data))
    file = io.BytesIO()
    write_snapshot(file, {b"key": lambda: records, b"meta": list, b"authRoles": lambda: [(b"r" * 1000, b"")]})
    return file.getvalue()
