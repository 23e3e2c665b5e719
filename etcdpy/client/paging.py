"""Reads a range of keys in pages, with one Range request per page."""

from collections.abc import AsyncGenerator, Awaitable, Callable

lazy from etcdpy.proto.rpc_pb2 import RangeRequest, RangeResponse


async def read_pages(
    read: Callable[[RangeRequest], Awaitable[RangeResponse]], request: RangeRequest, *, is_pinned: bool = True
) -> AsyncGenerator[RangeResponse]:
    """Yield the pages of a range. Updates `request` in place. Callers may change its limit between pages.

    Args:
        is_pinned: read all pages at the first page's revision. A compaction can then make the read fail.
    """
    while True:
        page = await read(request)
        yield page
        if not page.more:
            return
        request.key = page.kvs[-1].key + b"\0"
        if is_pinned:
            request.revision = request.revision or page.header.revision
