"""Reads the selected keys from the cluster at a given revision."""

from __future__ import annotations

from bisect import bisect_left
from dataclasses import dataclass
from itertools import chain
from typing import TYPE_CHECKING, Final

from etcdpy.client import rpcs
from etcdpy.client.errors import CompactedError
from etcdpy.client.keys import FIRST_KEY, prefix_end
from etcdpy.commands.ctl.range_pages import read_pages
from etcdpy.proto import rpc_pb2 as pb

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from etcdpy.commands.ctl.client import CommandClient
    from etcdpy.commands.ctl.range_pages import Read
    from etcdpy.proto.kv_pb2 import KeyValue

# Maximum keys per page. This bounds the response size when large values follow small ones.
PAGE_KEYS_MAX: Final = 64


@dataclass(frozen=True, slots=True)
class Selection:
    """One key, or all keys with a prefix."""

    key: bytes
    is_prefix: bool

    @property
    def start(self) -> bytes:
        """The `key` field of a request for this selection."""
        return self.key or FIRST_KEY

    @property
    def end(self) -> bytes:
        """The `range_end` field of a request for this selection."""
        return prefix_end(self.key) if self.is_prefix else b""

    def contains(self, key: bytes) -> bool:
        """Return whether a key is selected."""
        return key.startswith(self.key) if self.is_prefix else key == self.key

    def read(self, read: Read) -> Iterator[KeyValue]:
        """Yield the keys in order."""
        if self.is_prefix:
            yield from chain.from_iterable(read_pages(read, self.key, PAGE_KEYS_MAX))
        else:
            yield from read(pb.RangeRequest(key=self.key)).kvs


class History:
    """Reads past revisions of the selected keys from the cluster. All methods raise EtcdError."""

    def __init__(self, client: CommandClient, selection: Selection) -> None:
        self.client = client
        self.selection = selection

    def header(self) -> pb.ResponseHeader:
        """Return the cluster's id and its current revision, confirmed by a quorum."""
        return self._count(0).header

    def pairs(self, revision: int) -> Iterator[KeyValue]:
        """Yield the keys at a revision, in order."""

        def read(request: pb.RangeRequest) -> pb.RangeResponse:
            request.revision = revision
            return self.client.try_call(rpcs.RANGE, request)

        return self.selection.read(read)

    def has(self, revision: int) -> bool:
        """Return whether a past revision can be read."""
        try:
            self._count(revision)
        except CompactedError:
            return False
        return True

    def oldest_revision(self) -> int:
        """Return the oldest revision that can be read."""
        return bisect_left(range(self.header().revision), True, 1, key=self.has)

    def _count(self, revision: int) -> pb.RangeResponse:
        request = pb.RangeRequest(key=self.selection.start, revision=revision, count_only=True)
        return self.client.try_call(rpcs.RANGE, request)


def side_by_side(
    left: Iterable[KeyValue], right: Iterable[KeyValue]
) -> Iterator[tuple[bytes, KeyValue | None, KeyValue | None]]:
    """Merge two sequences sorted by key. Yield `(key, left pair, right pair)`; a missing pair is None."""
    lefts, rights = iter(left), iter(right)
    one, other = next(lefts, None), next(rights, None)
    while one is not None or other is not None:
        key = min(pair.key for pair in (one, other) if pair is not None)
        in_left, in_right = one is not None and one.key == key, other is not None and other.key == key
        yield key, one if in_left else None, other if in_right else None
        if in_left:
            one = next(lefts, None)
        if in_right:
            other = next(rights, None)
