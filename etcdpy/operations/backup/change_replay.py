"""Replays the log after a base, and reports each change of some keys together with its author."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

from etcdpy.operations.backup.applying import Replayer
from etcdpy.operations.backup.authors import Author, Authors
from etcdpy.operations.backup.bases import opened_base
from etcdpy.operations.backup.errors import MissingError
from etcdpy.operations.backup.replay import Replay, apply_segment, explained_failures
from etcdpy.operations.backup.workspace import workspace
lazy from etcdpy.operations.backup.catalog import TimelineCatalog
lazy from etcdpy.operations.backup.format import BaseManifest, Mark, SegmentHeader
lazy from etcdpy.operations.backup.progress import ShowProgress
lazy from etcdpy.raft.messages import Entry
lazy from etcdpy.server.member.state import State
lazy from etcdpy.state.auth import AuthInfo
lazy from etcdpy.state.mvcc.records import Event

type OnChange = Callable[[Event, Author], None]


@contextmanager
def replay_changes(
    timeline: TimelineCatalog,
    base: BaseManifest,
    is_selected: Callable[[bytes], bool],
    progress: ShowProgress,
) -> Iterator[ChangeReplay]:
    """Open a base in a temporary directory, and yield a replay that starts there. Raises BackupError."""
    with (
        explained_failures(None),
        workspace() as directory,
        opened_base(timeline.archive, base, directory, progress) as state,
    ):
        last = timeline.log.last_header()
        yield ChangeReplay(state, Authors(state, last.uncertain_times if last else ()), is_selected)


def replay_rest(
    replay: Replay,
    is_selected: Callable[[bytes], bool],
    on_change: OnChange,
    progress: ShowProgress,
    end: Mark | None = None,
) -> None:
    """Continue a replay up to `end` or the end of the log, or to a gap in it. Raises BackupError."""
    changes = ChangeReplay(replay.state, Authors(replay.state, ()), is_selected)
    end = end or replay.timeline.newest() or replay.mark
    with (
        explained_failures(None),
        suppress(MissingError),
        progress("Replaying the later changes", end.index - replay.index, in_bytes=False) as shown,
    ):
        for header, entries in replay.timeline.log.entries(replay.index, end.index):
            changes.apply(header, entries, on_change)
            shown.advance(len(entries))


class ChangeReplay:
    """Applies segments, and reads each revision's changes from the store in pages, to bound memory use."""

    def __init__(self, state: State, authors: Authors, is_selected: Callable[[bytes], bool]) -> None:
        self.store = state.store
        self._authors = authors
        self._is_selected = is_selected
        self._replayer = Replayer(state)
        self._revision = state.store.revision

    def apply(self, header: SegmentHeader, entries: list[Entry], on_change: OnChange) -> Mark:
        """Like `apply_segment`. After a DamagedError, the changes that it has reported may be wrong."""
        self._authors.marks = header.marks
        self._replayer.on_applied = partial(self._report, on_change)
        try:
            return apply_segment(self._replayer, header, entries)
        finally:
            self._replayer.on_applied = None

    def _report(self, on_change: OnChange, entry: Entry, kind: str, request: Any, user: AuthInfo) -> None:
        revision = self.store.revision
        author = None
        if revision > self._revision and (kind != "put" or self._is_selected(request.key)):
            for event in self.store.events_between(revision, revision):
                if self._is_selected(event.key):
                    author = author or self._authors.describe(entry, kind, request, user.username)
                    on_change(event, author)
        self._revision = revision
        self._authors.record(entry, kind, request)
