"""Reads the selected keys from the cluster at a given revision."""

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import chain
from typing import Final

from etcdpy.client import rpcs
from etcdpy.client.errors import CompactedError
from etcdpy.client.keys import FIRST_KEY, prefix_end
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.usage.labels import key_label
from etcdpy.tools.range_pages import Read, read_pages
lazy from etcdpy.proto.kv_pb2 import KeyValue
lazy from etcdpy.tools.client import ClusterClient

# Maximum keys per page. This bounds the response size when large values follow small ones.
PAGE_KEYS_MAX: Final = 64
# Maximum keys per page if only the keys are read, without their values.
PAGE_NAMES_MAX: Final = 1024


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

    @property
    def label(self) -> str:
        """The words that name this selection in a message."""
        quoted = f'"{key_label(self.key)}"'
        return f"all keys with the prefix {quoted}" if self.is_prefix else quoted

    def contains(self, key: bytes) -> bool:
        """Return whether a key is selected."""
        return key.startswith(self.key) if self.is_prefix else key == self.key

    def watch_request(self, after: int) -> pb.WatchCreateRequest:
        """Return the request that watches these keys after a revision."""
        return pb.WatchCreateRequest(key=self.start, range_end=self.end, start_revision=after + 1)

    def prefix_hints(self, *, has_findings: bool) -> list[str]:
        """Return a note if a single key is selected, and the user may have meant a prefix."""
        if self.is_prefix or (has_findings and not self.key.endswith(b"/")):
            return []
        return [
            "This covers only the key with exactly that name. For all keys that begin with it, add --prefix."
        ]

    def read(self, read: Read, page_keys_max: int = 0) -> Iterator[KeyValue]:
        """Yield the keys in order. `page_keys_max` overrides `PAGE_KEYS_MAX`."""
        if self.is_prefix:
            yield from chain.from_iterable(read_pages(read, self.key, page_keys_max or PAGE_KEYS_MAX))
        else:
            yield from read(pb.RangeRequest(key=self.key)).kvs


class History[Client: ClusterClient = ClusterClient]:
    """Reads past revisions of the selected keys from the cluster. All methods raise EtcdError.

    Args:
        timeout: seconds for each read; by default the client's `command_timeout`.
    """

    def __init__(self, client: Client, selection: Selection, timeout: float | None = None) -> None:
        self.client: Final[Client] = client
        self.selection = selection
        self._timeout = timeout

    def header(self) -> pb.ResponseHeader:
        """Return the cluster's id and its current revision, confirmed by a quorum."""
        return self._count(0).header

    def status(self) -> pb.StatusResponse:
        """Return the status of one member."""
        return self.client.try_call(rpcs.STATUS, pb.StatusRequest())

    def pairs(self, revision: int, *, keys_only: bool = False, page_keys_max: int = 0) -> Iterator[KeyValue]:
        """Yield the keys at a revision, in order. `page_keys_max` overrides the default size of a page."""

        def read(request: pb.RangeRequest) -> pb.RangeResponse:
            request.revision = revision
            request.keys_only = keys_only
            return self._range(request)

        return self.selection.read(read, page_keys_max or (PAGE_NAMES_MAX if keys_only else 0))

    def pair(self, key: bytes, revision: int) -> KeyValue | None:
        """Return a key, selected or not, as it was at a revision. Revision 0 means the current one."""
        found = self._range(pb.RangeRequest(key=key, revision=revision)).kvs
        return found[0] if found else None

    def count(self, revision: int) -> int:
        """Return the number of keys at a revision."""
        return self._count(revision, self.selection.end).count

    def has(self, revision: int) -> bool:
        """Return whether a past revision can be read."""
        try:
            self._count(revision)
        except CompactedError:
            return False
        return True

    def check_past(self, flag: str, revision: int) -> None:
        """Raise CommandError if the cluster has not reached the revision of a flag."""
        if revision > (current := self.header().revision):
            raise CommandError(f"--{flag}={revision} is a future revision; the cluster is at {current}")

    def oldest_revision(self) -> int:
        """Return the oldest revision that can be read."""
        return bisect_left(range(self.header().revision), True, 1, key=self.has)

    def _count(self, revision: int, end: bytes = b"") -> pb.RangeResponse:
        request = pb.RangeRequest(key=self.selection.start, range_end=end, revision=revision, count_only=True)
        return self._range(request)

    def _range(self, request: pb.RangeRequest) -> pb.RangeResponse:
        return self.client.try_call(rpcs.RANGE, request, timeout=self._timeout)


class Cursor:
    """Looks keys up in a sequence that is sorted by key, without storing it. The keys must ascend too."""

    def __init__(self, pairs: Iterable[KeyValue]) -> None:
        self._pairs = iter(pairs)
        self._upcoming = next(self._pairs, None)

    def find(self, key: bytes) -> KeyValue | None:
        while self._upcoming is not None and self._upcoming.key < key:
            self._upcoming = next(self._pairs, None)
        return self._upcoming if self._upcoming is not None and self._upcoming.key == key else None


def side_by_side(
    left: Iterable[KeyValue], right: Iterable[KeyValue]
) -> Iterator[tuple[bytes, KeyValue | None, KeyValue | None]]:
    """Merge two sequences sorted by key. Yield `(key, left pair, right pair)`; a missing pair is None."""
    lefts = iter(left)
    rights = iter(right)
    left_pair = next(lefts, None)
    right_pair = next(rights, None)
    while left_pair is not None or right_pair is not None:
        key = min(pair.key for pair in (left_pair, right_pair) if pair is not None)
        in_left = left_pair is not None and left_pair.key == key
        in_right = right_pair is not None and right_pair.key == key
        yield key, left_pair if in_left else None, right_pair if in_right else None
        if in_left:
            left_pair = next(lefts, None)
        if in_right:
            right_pair = next(rights, None)


def content(pair: KeyValue | None) -> tuple[bytes, int] | None:
    """Return a key's value and lease, or None if the key does not exist."""
    return None if pair is None else (pair.value, pair.lease)
