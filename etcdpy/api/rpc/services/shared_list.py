"""Lets identical Range requests wait for one response, instead of each reading the same large list."""

from typing import TYPE_CHECKING

from etcdpy.proto.wire.responses import LIST_BYTES_MIN, EncodedList

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.state.mvcc.range_cache import CacheKey, RangeCache


class SharedList:
    """The placeholder in the range cache for a response that is still being read.

    Any write to the range evicts the placeholder, so identical requests that find it can safely wait for the
    same response. If the placeholder is still cached when the read ends, the response takes its place.
    Without a `key`, nothing is cached or shared.

    Attributes:
        followers: the callbacks of the waiting requests, which receive `response`.
        response: set by `end`. None means that each follower has to read the range itself.
    """

    def __init__(self, cache: RangeCache, key: CacheKey | None) -> None:
        self._cache = cache
        self._key = key
        self.followers: list[Callable[[EncodedList | None], None]] = []
        self.response: EncodedList | None = None
        if key is not None:
            cache.add(key, self, 0)

    def end(self, response: EncodedList | None) -> None:
        """Remove the placeholder, and pass the response to the followers. Later calls do nothing."""
        key, self._key = self._key, None
        if key is None:
            return
        cache = self._cache
        if cache.get(key) is self:
            cache.drop(key)
            if response is not None and response.size >= LIST_BYTES_MIN:
                cache.add(key, response, response.size)
        self.response = response
        for follower in self.followers:
            follower(response)
        self.followers = []
