"""Detects watcher backlogs, which allow merging several revisions into one response.

Many programs read only the first event of a response. That works with etcd, which merges revisions only for a
watcher that starts in the past, or whose stream has 128 unsent responses. We never merge sooner.

That number alone proves no backlog here. etcd sends while it applies, whereas we apply all concurrent writes
first. So a stream with many watches has more responses at that moment, however fast its client reads.
"""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from etcdpy.state.mvcc.watch.index import WatcherGroup

BACKLOG_RESPONSES: Final = 128
# Each watch may have this many unsent responses before they count as a backlog.
BURST_REVISIONS: Final = 20
# A backlog of at most this many responses, for all its watchers together, takes only one step to send.
_STEP_RESPONSES: Final = 1024
# How long the revisions for a group with a backlog are collected.
PAUSE_S: Final = 0.04
# Go's client reads about this many responses during a pause, and etcd sends half as many.
_PAUSE_RESPONSES: Final = 8192
# Writes come unevenly, so a group has caught up only after this many pauses in a row without a backlog.
CALM_PAUSES: Final = 4


def is_backlog(revisions: int, watchers: int) -> bool:
    """Return whether lagging watchers have missed enough revisions to get merged responses."""
    return revisions >= BACKLOG_RESPONSES and revisions * watchers > _STEP_RESPONSES


def fills_streams(group: WatcherGroup, revisions: int) -> bool:
    """Return whether this many unsent revisions meet etcd's condition on each stream of a group."""
    return revisions * group.fewest_on_a_stream() >= BACKLOG_RESPONSES


def falls_behind(group: WatcherGroup) -> bool:
    """Return whether a group has more unsent revisions than concurrent writes explain."""
    return group.unsent_revisions >= BURST_REVISIONS and fills_streams(group, group.unsent_revisions)


def gains_by_pause(group: WatcherGroup, returning: int) -> bool:
    """Return whether a pause could fill each stream of a group, and one whose watchers are `returning`."""
    fewest = min(returning, group.fewest_on_a_stream()) if group.watchers else returning
    return BURST_REVISIONS * fewest >= BACKLOG_RESPONSES


def stays_behind(group: WatcherGroup, paused_revisions: int) -> bool:
    """Return whether a single pause has given a group more responses than clients read in that time."""
    revisions = max(paused_revisions, group.unsent_revisions)
    return revisions * len(group.watchers) > _PAUSE_RESPONSES and fills_streams(group, revisions)
