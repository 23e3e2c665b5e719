"""Ends the watches that start far ahead of the cluster.

After a restore, a client may resume at a revision of the replaced cluster. etcd lets that watch wait, so it
skips all writes until the new cluster has that revision. A compaction error makes the client read again.

A watch is also ahead of a member that lags, so only a linearizable read can decide.

Nothing tells a watch that is only a little ahead from one that waits on purpose. So it is ended only in the
first minutes after a start that has given up writes without raising the revision.
"""

import asyncio
from functools import partial
from typing import Final

from etcdpy.server.member.origin import UNBUMPED_KEY
from etcdpy.server.startup.bootstrap import BOOTSTRAP_TERM
from etcdpy.state.mvcc.watch.watcher import WatcherState
from etcdpy.storage.backend import Bucket
lazy from etcdpy.api.rpc.grpc.member_view import MemberView
lazy from etcdpy.server.member.state import State
lazy from etcdpy.state.mvcc.watch.watcher import Watcher

# A program may wait for a revision in the near future. etcd's own tests go up to 100 ahead.
AHEAD_MAX: Final = 10_000
# No cluster gets this far. etcd's gRPC proxy watches there, only to notice a lost leader.
UNREACHABLE_REVISION: Final = 2**62
# Many programs repeat a cancelled watch in a tight loop, so the cancellation is delayed.
PAUSE_S: Final = 1.0
# Covers the start of the other members, and gRPC's longest pause between two connections, two minutes.
RECONNECTION_S: Final = 600.0


def is_far_ahead(start_revision: int, revision: int, ahead_max: int = AHEAD_MAX) -> bool:
    """Return whether a watch's start comes from another history than that of a cluster at `revision`."""
    return revision + ahead_max < start_revision < UNREACHABLE_REVISION


def is_restored_without_bump(state: State) -> bool:
    """Return whether a member that has not run yet has restored data, at the revision of its snapshot."""
    is_unused = state.backend.consistent_term == BOOTSTRAP_TERM
    return is_unused and state.backend.get(Bucket.IDENTITY, UNBUMPED_KEY) is not None


class StartChecks:
    """Checks the new watches of one Watch service, with one linearizable read at a time.

    Args:
        is_rewound: whether this start of the member may use revisions again.
    """

    def __init__(self, member: MemberView, *, is_rewound: bool) -> None:
        self._member = member
        self._strict_until = member.clock() + RECONNECTION_S if is_rewound else None
        self._unchecked: dict[Watcher, None] = {}
        self._ended: set[Watcher] = set()
        """The watchers that have left the hub, and whose cancellation is delayed."""
        self._is_checking = False

    def add(self, watcher: Watcher) -> None:
        """Check a watcher whose creation has been confirmed to its client."""
        if self._is_suspect(watcher):
            self._unchecked[watcher] = None
            if not self._is_checking:
                self._check()

    def forget(self, watcher: Watcher) -> None:
        """Send nothing more for a watcher, whose ID the client may use again."""
        self._unchecked.pop(watcher, None)
        self._ended.discard(watcher)

    def _is_suspect(self, watcher: Watcher) -> bool:
        if watcher.state is not WatcherState.WAITING:
            return False
        member = self._member
        is_strict = self._strict_until is not None and member.clock() < self._strict_until
        return is_far_ahead(watcher.next_revision, member.state.store.revision, 1 if is_strict else AHEAD_MAX)

    def _check(self) -> None:
        # A read says nothing about a watch that arrives after it has begun.
        self._is_checking = bool(self._unchecked)
        if self._is_checking:
            self._member.confirm_read(partial(self._decide, list(self._unchecked)))

    def _decide(self, watchers: list[Watcher], error: Exception | None) -> None:
        loop = asyncio.get_running_loop()
        if error is not None:  # without a quorum, the watches wait as in etcd
            loop.call_later(PAUSE_S, self._check)
            return
        for watcher in watchers:
            self._unchecked.pop(watcher, None)
            if self._is_suspect(watcher):
                self._member.state.hub.cancel(watcher)
                self._ended.add(watcher)
                loop.call_later(PAUSE_S, self._report, watcher)
        self._check()

    def _report(self, watcher: Watcher) -> None:
        if watcher in self._ended:
            self._ended.remove(watcher)
            # Clients take a compact revision of 0 for a cancellation without an error.
            watcher.sink.compacted(watcher, max(self._member.state.store.compact_revision, 1))
