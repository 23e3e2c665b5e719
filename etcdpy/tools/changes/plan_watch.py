"""Watches all writes after the baseline and records them in the plan.

The *plan* lists the keys that a command will change, as they were at one revision, the *baseline*. Other
clients keep writing, and their writes must not be overwritten. So each transaction compares the revisions of
its keys with those at the baseline.

That comparison detects every change to a key, with one exception: a key that was created and then deleted
looks as if it never existed. Only a watch detects that case. The watch also reveals what an interrupted run
wrote, and the outcome of a transaction whose response was lost.
"""

import sqlite3
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import closing
from typing import Final, Self

from etcdpy.client.errors import Code, DeadlineExceeded, EtcdError
from etcdpy.proto.kv_pb2 import Event
from etcdpy.tools.history.past_events import PastEvents
from etcdpy.tools.resuming_watch import ResumingWatch
lazy from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.tools.changes.plan import Change, Plan
lazy from etcdpy.tools.history.keys import History

# Interval between progress requests. We repeat them because the server ignores them while the watch lags.
PROGRESS_INTERVAL_S: Final = 0.1
# A progress notification should mean that all earlier events have arrived, but before etcd 3.5.13 it can
# overtake them. So we wait this long for more events. etcd sends events to a lagging watch every 100 ms.
OVERTAKEN_S: Final = 0.3
# A watch on a frozen member is silent until keepalive closes its connection, and then it resumes. To leave
# time for that, a watch counts as stalled only after at least this long.
SILENCE_S_MIN: Final = 30.0
# The watch uses fragments if the changes of at least the first size add up to more than the second.
SMALL_CHANGE_BYTES: Final = 1024
LARGE_CHANGES_BYTES_MAX: Final = 64 << 20


class Attempt:
    """An unanswered transaction, and the writes to its keys that the watch has reported.

    If the response to a transaction is lost, the transaction may or may not have been applied. The watch
    shows which: an applied transaction appears as one revision that has all of its writes.

    Attributes:
        first_writes: the revision of the first reported write to each key.
        is_lost: whether the request has ended with an error that leaves its outcome open.
    """

    def __init__(self, changes: Sequence[Change]) -> None:
        self._mod_revisions = {change.key: change.mod_revision for change in changes}
        self.first_writes: dict[bytes, int] = {}
        self.is_lost = False
        self._failing_keys: set[bytes] = set()
        """The keys whose comparisons are false now. While there is one, the transaction cannot succeed."""
        self._matches: Counter[int] = Counter()
        """By revision, the number of writes that could be this transaction's."""

    def record(self, event: Event, *, is_restored: bool) -> None:
        """Record a watch event, ignoring keys that are not in this transaction."""
        pair = event.kv
        if (mod_revision := self._mod_revisions.get(pair.key)) is not None:
            is_first = self.first_writes.setdefault(pair.key, pair.mod_revision) == pair.mod_revision
            if mod_revision or event.type == Event.PUT:
                self._failing_keys.add(pair.key)
            else:
                self._failing_keys.discard(pair.key)
            # Another client may write the same value, so a matching event need not be ours. Ours requires a
            # true comparison. For a key that existed at the baseline, only the first write after it
            # qualifies. For an absent key, any write that creates it does, because the key may have been
            # deleted again.
            if is_restored and (is_first if mod_revision else pair.version == 1):
                self._matches[pair.mod_revision] += 1

    @property
    def first_key(self) -> bytes:
        return next(iter(self._mod_revisions))

    def may_commit_after(self, revision: int) -> bool:
        """Return whether this can take effect after `revision`, up to which all writes are recorded.

        A request that has timed out may still be committed later, unless one of its comparisons is false.
        """
        return self.is_lost and (not self._failing_keys or max(self._matches, default=0) > revision)

    def find_revision(self) -> int:
        """Return the first revision that contains all of this transaction's writes, or 0 if there is none."""
        return next(
            (revision for revision, count in self._matches.items() if count == len(self._mod_revisions)), 0
        )


class PlanWatch:
    """Runs the watch in a thread during a `with` block, so that it keeps up while the user reads the preview.

    Leaving the block joins the thread, so the client and the plan can be closed afterwards.

    Attributes:
        lock: must be held to use the plan or any other attribute.
        attempts: the unanswered transactions, which also receive each event.
        revision: all writes up to this revision are recorded.
        written_revisions: the revisions of all recorded writes, by any client.
    """

    def __init__(self, history: History, plan: Plan, baseline: int) -> None:
        self.lock = threading.Condition()
        self.attempts: list[Attempt] = []
        self.revision = baseline
        self.written_revisions: set[int] = set()
        self._history = history
        self._client = history.client
        self._plan = plan
        request = history.selection.watch_request(baseline)
        request.fragment = _needs_fragments(plan)
        self._watch = ResumingWatch(history.client, request, is_raw=False)
        self._progress_revision = 0
        self._last_event_at = 0.0
        self._error: EtcdError | sqlite3.Error | None = None
        self._watcher = threading.Thread(target=self._run, name="plan-watch", daemon=True)

    def __enter__(self) -> Self:
        self._watcher.start()
        return self

    def __exit__(self, *_exception: object) -> None:
        self._watch.close()
        self._watcher.join()

    def wait_for(self, is_recorded: Callable[[], object]) -> None:
        """Wait for the watch to record an expected event. Raises EtcdError or whatever ended the watch."""
        silence_s = max(self._client.command_timeout, SILENCE_S_MIN)
        started = time.monotonic()
        with self.lock:
            while not is_recorded():
                self.check()
                left_s = max(started, self._last_event_at) + silence_s - time.monotonic()
                if left_s <= 0:
                    raise DeadlineExceeded("the watch has stalled", Code.DEADLINE_EXCEEDED)
                # Wait in short steps, because Ctrl-C cannot interrupt a wait on Windows.
                self.lock.wait(min(left_s, PROGRESS_INTERVAL_S))

    def catch_up(self) -> None:
        """Wait until all writes up to the current revision are recorded (best effort). Raises EtcdError.

        etcd's gRPC proxy sends no progress notifications, so this can return before every write is recorded.
        `PlanWriter` handles that case.
        """
        current = self._history.header().revision
        started = time.monotonic()
        with self.lock:
            while self.revision < current:
                self.check()
                has_progress = self._progress_revision >= current
                quiet_s = time.monotonic() - max(started, self._last_event_at)
                if quiet_s >= (OVERTAKEN_S if has_progress else self._client.command_timeout):
                    return
                if not has_progress:
                    self._watch.request_progress()
                self.lock.wait_for(lambda: self.revision >= current, PROGRESS_INTERVAL_S)

    def check(self) -> None:
        """Raise the error that has ended the watch, if any."""
        if self._error is not None:
            raise self._error

    def _run(self) -> None:
        try:
            with closing(self._watch.responses()) as responses:
                for response in responses:
                    with self.lock:
                        self._record(response)
                        self.lock.notify_all()
        except (EtcdError, sqlite3.Error) as error:
            with self.lock:
                self._error = error
                self.lock.notify_all()

    def _record(self, response: pb.WatchResponse) -> None:
        for event in response.events:
            is_restored = self._plan.record(event)
            self.written_revisions.add(event.kv.mod_revision)
            for attempt in self.attempts:
                attempt.record(event, is_restored=is_restored)
        if response.events:
            # A fragment can end in the middle of a revision. Its last revision then does not count as
            # recorded, so subtract 1 (`fragment` is a bool).
            self.revision = response.events[-1].kv.mod_revision - response.fragment
            self._last_event_at = time.monotonic()
        else:
            self._progress_revision = response.header.revision


def _needs_fragments(plan: Plan) -> bool:
    """Return whether to ask the server to split large watch responses into fragments.

    Without fragments, a response with many large values takes much memory. But etcd's time for a fragment
    grows with the square of its events, up to minutes, and another client can delete many small keys at any
    time. So only a plan with many bytes in large changes accepts that risk. If such a plan also has thousands
    of small keys, resuming it can need a `--command-timeout` of minutes.
    """
    return sum(size for size in plan.pending_sizes() if size >= SMALL_CHANGE_BYTES) > LARGE_CHANGES_BYTES_MAX


def record_later_writes(history: History, plan: Plan, baseline: int, current: int) -> None:
    """Record the writes between two revisions. `PlanWatch` might report them after the first transaction."""
    events = PastEvents(history)
    for event in events.read([history.selection.watch_request(baseline)], current):
        plan.record(event)
    # The events may be incomplete, without an error. A server may have fallen silent before the last one, and
    # a compaction at exactly the watch's first revision can drop that revision's deletions. Comparing the two
    # states finds what is missing, or raises CompactedError if the baseline is gone.
    if not (events.is_confirmed and history.has(baseline)):
        plan.record_differences(history.pairs(baseline), history.pairs(current))
