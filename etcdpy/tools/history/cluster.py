"""Reads the newest changes of the selected keys from the cluster's history.

A watch runs forward, so the search begins near the end and starts again further back until it has enough.

One revision can delete millions of keys. A watch receives them in one response, unless it asks for fragments,
and etcd's time for a fragment grows with the square of its events. Puts and deletions are therefore read
separately. The puts and two key counts give the number of deletions. If that is large, the range is divided
among many watches, each of which gets a small response.
"""

import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from itertools import islice, pairwise
from typing import Final

from etcdpy.client.errors import TEXT_COMPACTED, Code, CompactedError, EtcdError
from etcdpy.client.transport.retry import is_stream_interrupted, is_token_refused
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.invocation.progress import Progress
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.tools.history.changes import Change, Findings, NewestChanges
from etcdpy.tools.history.keys import History
from etcdpy.tools.history.past_events import PastEvents
from etcdpy.tools.resuming_watch import RETRY_SECONDS

# The number of revisions in the first search, and its growth from one search to the next.
FIRST_REVISIONS: Final = 256
GROWTH: Final = 16
# The number of keys per watch of deletions. The borders between the watches are sampled at this interval. It
# is prime, so that writes in a regular pattern do not put all borders into one part of the range.
PART_KEYS: Final = 9973
# Maximum number of searches. A compaction or a broken stream restarts the search.
ATTEMPTS_MAX: Final = 10
# Default timeout for reads that visit all selected keys.
LONG_READ_S: Final = 60.0
UNCONFIRMED: Final = (
    "Warning: changes may be missing, because the server cannot confirm that it has sent all of them. "
    "It is a proxy, or etcd before 3.5.13. A larger --command-timeout waits longer."
)


class ClusterChanges:
    """Searches the cluster's history. All methods raise EtcdError."""

    def __init__(self, history: History, *, with_values: bool, with_diffs: bool = False) -> None:
        self._history = history
        self._selection = history.selection
        self._long_reads = History(
            history.client, history.selection, history.client.chosen_timeout or LONG_READ_S
        )
        self.with_values = with_values or with_diffs
        self.with_diffs = with_diffs
        self._events = PastEvents(history)

    def read(self, limit: int, after: int = 0, last: int | None = None) -> Findings:
        """Return the newest changes after revision `after`, up to `last` or the current revision.

        The result's `begins_after` is above `after` if the cluster has compacted some of these revisions.
        """
        attempts = 0
        with Progress("Reading the cluster's history", in_bytes=False):
            while True:
                attempts += 1
                try:
                    return self._search(limit, after, last)
                except CompactedError:
                    if attempts >= ATTEMPTS_MAX:
                        text = f"the cluster has compacted its history during each of {attempts} attempts"
                        raise CommandError(text) from None
                except EtcdError as error:
                    if not self._can_retry(error, attempts):
                        raise
                    time.sleep(RETRY_SECONDS)

    def last_put(self, revision: int) -> int:
        """Return the revision that wrote the selected key as it was at `revision`; 0 if it did not exist."""
        return next((pair.mod_revision for pair in self._long_reads.pairs(revision, keys_only=True)), 0)

    def _can_retry(self, error: EtcdError, attempts: int) -> bool:
        if attempts >= ATTEMPTS_MAX or error.code is Code.DEADLINE_EXCEEDED:
            return False
        if not (is_token_refused(error) or is_stream_interrupted(error)):
            return False
        self._history.header()  # logs in again if necessary, and fails if no member responds
        return True

    def _search(self, limit: int, after: int, last: int | None) -> Findings:
        after = max(after, self._history.oldest_revision())
        current = self._history.header().revision
        last = current if last is None else last
        if after >= last:
            return Findings(last, last)
        rows = self._read_rows(limit, after, last, current)
        return Findings(last, after, rows, notes=[] if self._events.is_confirmed else [UNCONFIRMED])

    def _read_rows(self, limit: int, after: int, last: int, current: int) -> list[Change]:
        revisions = max(FIRST_REVISIONS, limit)
        while True:
            start = max(after, last - revisions)
            changes = NewestChanges(limit)
            created, sample = self._read_puts(changes, start, last, current)
            if start == after or changes.is_full_of_puts:
                break
            revisions *= GROWTH
        self._read_deletions(changes, start, last, current, created, sample)
        return list(map(self._add_previous, changes.rows()))

    def _add_previous(self, change: Change) -> Change:
        """Add the key's previous value to a row. A watch with `prev_kv` would fetch it for every event."""
        if not self.with_diffs or change.count > 1:
            return change
        found = self._long_reads.pair(change.key, change.revision - 1)
        return change if found is None else replace(change, previous=found.value)

    def _read_puts(
        self, changes: NewestChanges, after: int, last: int, current: int
    ) -> tuple[int, list[bytes]]:
        """Collect the puts up to `last`. Return the number of keys created up to `current`, and a sample."""
        selection = self._selection
        created = 0
        sample: list[bytes] = []
        final = 0 if selection.is_prefix else self.last_put(current)
        if 0 < final <= after:
            return created, sample
        request = self._watch_request(selection.start, selection.end, after, pb.WatchCreateRequest.NODELETE)
        with closing(self._events.read([request], current)) as events:
            for event in events:
                pair = event.kv
                if pair.mod_revision <= last:
                    changes.add_put(pair.mod_revision, pair.key, pair.value if self.with_values else None)
                if pair.version == 1:
                    created += 1
                    if not created % PART_KEYS:
                        sample.append(pair.key)
                if pair.mod_revision == final:
                    break
        return created, sample

    def _read_deletions(
        self, changes: NewestChanges, after: int, last: int, current: int, created: int, sample: list[bytes]
    ) -> None:
        left = self._long_reads.count(after) + created - self._long_reads.count(current)
        if not left:
            return
        selection = self._selection
        bounds = set[bytes]()
        if selection.is_prefix and left > PART_KEYS:
            bounds = {*sample, *self._sample_keys(after)} - {selection.start}
        requests = [
            self._watch_request(start, end, after, pb.WatchCreateRequest.NOPUT)
            for start, end in pairwise([selection.start, *sorted(bounds), selection.end])
        ]
        with closing(self._events.read(requests, current)) as events:
            for event in events:
                pair = event.kv
                if pair.mod_revision <= last:
                    changes.add_deletion(pair.mod_revision, pair.key)
                left -= 1
                if not left:
                    return
        # A compaction at a watch's first revision can remove its deletions without cancelling the watch.
        if not self._history.has(after):
            raise CompactedError(TEXT_COMPACTED, Code.OUT_OF_RANGE)

    def _watch_request(
        self, start: bytes, end: bytes, after: int, dropped: pb.WatchCreateRequest.FilterType
    ) -> pb.WatchCreateRequest:
        # Fragments with many events are slow in etcd, so only the watch of a single key uses them. It gets at
        # most 1,000 events at once, because etcd sends no more revisions than that.
        return pb.WatchCreateRequest(
            key=start, range_end=end, start_revision=after + 1, fragment=not end, filters=[dropped]
        )

    def _sample_keys(self, revision: int) -> Iterator[bytes]:
        """Yield every `PART_KEYS`th of the selected keys at a revision."""
        pairs = self._long_reads.pairs(revision, keys_only=True, page_keys_max=PART_KEYS)
        return (pair.key for pair in islice(pairs, PART_KEYS, None, PART_KEYS))
