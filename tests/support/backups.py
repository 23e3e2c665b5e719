"""A small snapshot that needs no server."""

import io
import random
from contextlib import closing
from functools import cache

lazy import pyrage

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


def generate_identity() -> tuple[str, str]:
    """Return a new private key and its recipient."""
    key = pyrage.x25519.Identity.generate()
    return str(key), str(key.to_public())


def write_base(archive, timeline, state, snapshot, v2_data=b""):
    """Store the pieces of a snapshot, and return the manifest."""
    with closing(archive.begin_base(timeline, state)) as writer:
        for piece in snapshot:
            writer.write(piece)
        return writer.finish(v2_data)
