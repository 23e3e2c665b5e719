"""Reads all keys with a prefix in small pages, to keep each request cheap for the server.

This does not use `etcdpy.client.paging`, because the end of the range also changes from page to page.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from etcdpy.client.keys import FIRST_KEY, prefix_end
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.proto.kv_pb2 import KeyValue

type Read = Callable[[pb.RangeRequest], pb.RangeResponse]

# Value sizes are unknown in advance, so the page limit starts small and shrinks after large values.
PAGE_KEYS_FIRST: Final = 4
PAGE_KEYS_MAX: Final = 256
PAGE_BYTES: Final = 2 << 20
# Narrow the requested key range if it contains more keys than this.
RANGE_KEYS_MAX: Final = 4096
# Widening takes a request for each byte, so narrow it by at most this many bytes after the prefix.
NARROWED_BYTES_MAX: Final = 1024


def read_pages(read: Read, prefix: bytes, keys_max: int = 0) -> Iterator[Sequence[KeyValue]]:
    """Yield all keys with a prefix in order, page by page. `keys_max` overrides `PAGE_KEYS_MAX`.

    etcd visits every key in a range to count them, regardless of the limit. Each request therefore covers
    only the keys that share their first `width` bytes with the last key read. This window narrows when it
    contains too many keys and widens when it is exhausted.
    """
    last = prefix
    width = len(prefix)
    limit = PAGE_KEYS_FIRST
    start = prefix or FIRST_KEY
    final_end = prefix_end(prefix)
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
                shared = shared_length(response.kvs[0].key, last)
                width = min(max(shared, width + 1), len(last), len(prefix) + NARROWED_BYTES_MAX)
        elif end == final_end:
            return
        else:
            start = end
            width = width - 1


def shared_length(first: bytes, last: bytes) -> int:
    """Return the length of the common prefix of two keys, of which `first` does not sort after `last`."""
    return next((index for index, byte in enumerate(first) if byte != last[index]), len(first))
