"""Continues a Range RPC that is too large to finish in its first scheduler step."""

from typing import TYPE_CHECKING

from etcdpy.api.rpc.services.large_response import RESPONSE_BYTES_MAX, LargeResponse
from etcdpy.proto.wire.responses import LIST_BYTES_MIN, EncodedList

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.api.rpc.grpc.member_view import MemberView
    from etcdpy.server.apply.large_txn_response import OpenRange
    from etcdpy.state.mvcc.range_cache import CacheKey


class LongRange(LargeResponse):
    """Reads the rest of a large range in steps and sends the response.

    During the read, this object sits in the range cache as a placeholder for the response. Any write to the
    range evicts the placeholder, so identical requests that find it can safely wait for the same response. If
    the placeholder is still cached when the read ends, the response takes its place.

    Attributes:
        followers: callbacks of identical requests. Each receives the response, or None if the request must
            read the range itself.
    """

    def __init__(
        self,
        member: MemberView,
        call: Call,
        head: bytes,
        opened: OpenRange,
        cache_key: CacheKey | None,
        on_read: Callable[[bool], None],
        size: int,
    ) -> None:
        self._cache_key = cache_key
        self.followers: list[Callable[[EncodedList | None], None]] = []
        if cache_key is not None:
            member.state.store.range_cache.add(cache_key, self, 0)
        super().__init__(
            member,
            call,
            head,
            [opened],
            lambda ranges: [ranges[0], ranges[0].tail],
            RESPONSE_BYTES_MAX,
            on_read,
            size=size,
        )

    def _reply(self, encoded: EncodedList) -> None:
        self._share(encoded)
        super()._reply(encoded)

    def _free_memory(self) -> None:
        super()._free_memory()
        self._share(None)

    def _share(self, encoded: EncodedList | None) -> None:
        cache = self._store.range_cache
        key = self._cache_key
        if key is not None and cache.get(key) is self:
            cache.drop(key)
            if encoded is not None and encoded.size >= LIST_BYTES_MIN:
                cache.add(key, encoded, encoded.size)
        followers, self.followers = self.followers, []
        for follower in followers:
            follower(encoded)
