"""Reads all keys with a prefix in small pages, each of which costs the server little."""

from __future__ import annotations

from os.path import commonprefix
from typing import TYPE_CHECKING, Final

from etcdpy.ctl.key_ranges import prefix_end
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.usage.sums import NAME_BYTES_MAX

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from etcdpy.proto.kv_pb2 import KeyValue

    Read = Callable[[pb.RangeRequest], pb.RangeResponse]

# The size of values is known only afterwards, so pages start small and shrink after large ones.
PAGE_KEYS_FIRST: Final = 4
PAGE_KEYS_MAX: Final = 256
PAGE_BYTES: Final = 2 << 20
# A range with more keys is narrowed.
RANGE_KEYS_MAX: Final = 4096
FIRST_KEY: Final = b"\0"


def read_pages(read: Read, prefix: bytes, keys_max: int = 0) -> Iterator[Sequence[KeyValue]]:
    """Yield all keys with a prefix, in order. `keys_max` replaces `PAGE_KEYS_MAX`.

    etcd visits all keys of a range to count them, whatever the limit. So each request covers only the keys
    that share `width` bytes with the last one. The window narrows if it is crowded, and widens at its end.
    """
    last, width, limit = prefix, len(prefix), PAGE_KEYS_FIRST
    start, final_end = prefix or FIRST_KEY, prefix_end(prefix)
    while True:
        end = prefix_end(last[:width])
        response = read(pb.RangeRequest(key=start, range_end=end, limit=limit))
        if response.kvs:
            yield response.kvs
            fitting = len(response.kvs) * PAGE_BYTES // response.ByteSize()
            limit = max(1, min(2 * limit, fitting, keys_max or PAGE_KEYS_MAX))
        if response.more:
            last = response.kvs[-1].key
            start = last + b"\0"
            if response.count > RANGE_KEYS_MAX:
                shared = len(commonprefix([response.kvs[0].key, last]))  # noqa: RUF071 - keys are not paths
                width = min(max(shared, width + 1), len(last), NAME_BYTES_MAX)
        elif end == final_end:
            return
        else:
            start, width = end, width - 1
