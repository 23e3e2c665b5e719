"""Rebuilds the state of a cluster at a given moment from a base and the archived entries after it.

The archive has a full snapshot, a *base*, only now and then. For any other *moment* (a revision, an index or
a time), the entries after a base have to be applied again. Entries have no time, so each *segment* of the log
also has *marks*, which give the time and the revision at some of its indexes.
"""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING
lazy from pathlib import Path

from etcdpy.operations.backup.applying import NO_LIMIT, Replayer
from etcdpy.operations.backup.bases import opened_base
from etcdpy.operations.backup.errors import BackupError, DamagedError, NotRestorableError, WrongKeyError
from etcdpy.operations.backup.moments import Moment, choose_files
from etcdpy.operations.backup.progress import ShowProgress, no_progress
from etcdpy.operations.backup.workspace import workspace
from etcdpy.server.interfaces.errors import UnreadableEntry
from etcdpy.storage.backend import BackendError
lazy from etcdpy.operations.backup.decision import Choice
lazy from etcdpy.raft.messages import Entry
lazy from etcdpy.server.member.state import State
lazy from etcdpy.state.mvcc import Store

if TYPE_CHECKING:
    from etcdpy.operations.backup.catalog import TimelineCatalog
    from etcdpy.operations.backup.format import BaseManifest, Mark, SegmentHeader


@dataclass(frozen=True, slots=True)
class Replay:
    """The state at a moment. `timeline.problems` lists damaged files that the replay did not need.

    Attributes:
        directory: holds the database, and is removed with all its contents afterwards.
        mark: gives the time of the moment. Not every entry has a mark, so it may belong to a later entry.
        time_warnings: reasons why this may not be the requested state.
    """

    state: State
    timeline: TimelineCatalog
    directory: Path
    base: BaseManifest
    mark: Mark
    time_warnings: tuple[str, ...]

    @property
    def store(self) -> Store:
        return self.state.store

    @property
    def revision(self) -> int:
        return self.state.store.revision

    @property
    def index(self) -> int:
        return self.state.backend.consistent_index


@contextmanager
def replayed(
    timeline: TimelineCatalog,
    moment: Moment,
    *,
    parent: Path | None = None,
    progress: ShowProgress = no_progress,
) -> Iterator[Replay]:
    """Yield the state at a moment. If a base is damaged, start from an older one.

    Args:
        timeline: from `Catalog(archive).choose_timeline(...)`.
        parent: where the temporary directory is created; see `workspace`.

    Raises:
        BackupError: the moment cannot be restored. The message says why, and lists what is restorable.
    """
    choice = choose_files(timeline, moment)
    replay: Replay | None = None
    with ExitStack() as stack:
        with explained_failures(parent):
            directory = stack.enter_context(workspace(parent))
            while replay is None:
                try:
                    replay = stack.enter_context(_attempt(timeline, moment, choice, directory, progress))
                except WrongKeyError as error:
                    raise WrongKeyError(f"{error}\nwith the right keys, {timeline.describe()}") from error
                except DamagedError as error:
                    choice = _choose_without(error, timeline, moment, choice)
        yield replay


def continue_replay(replay: Replay, revision: int, progress: ShowProgress = no_progress) -> None:
    """Advance the state of a replay to a later revision. Its `mark` and `time_warnings` do not follow.

    Raises BackupError. The state is then unusable.
    """
    timeline = replay.timeline
    replayer = Replayer(replay.state)
    last_index = choose_files(timeline, Moment(revision=revision)).last_index
    with (
        explained_failures(None),
        progress("Replaying the log", last_index - replay.index, in_bytes=False) as shown,
    ):
        for header, entries in timeline.log.entries(replay.index, last_index):
            apply_segment(replayer, header, entries, revision)
            shown.advance(len(entries))
        replayer.finish()
    if replay.revision != revision:
        raise NotRestorableError(f"the log does not lead to revision {revision}\n{timeline.describe()}")


def apply_segment(
    replayer: Replayer, header: SegmentHeader, entries: list[Entry], revision_max: int = NO_LIMIT
) -> Mark:
    """Apply entries of a segment. Return the first mark at or after the last applied entry.

    A replay that differs from what the member did would silently restore wrong data. So the resulting
    revision is checked against the one that the member has recorded in the mark.

    Raises:
        DamagedError: an entry cannot be applied, or the resulting revision differs from the recorded one.
    """
    state = replayer.state
    state.lessor.ttl_min_s = header.lease_ttl_min_s
    origin = f"It was written by etcdpy {header.release}"
    try:
        replayer.apply(entries, revision_max=revision_max)
    except UnreadableEntry as error:
        raise DamagedError(header.name, f"has an entry that this release cannot read. {origin}") from error
    index = state.backend.consistent_index
    revision = state.store.revision
    mark = next(mark for mark in header.marks if mark.index >= index)
    if revision > mark.revision or (revision < mark.revision and mark.index == index):
        problem = f"gives revision {revision} in a replay, but the member had {mark.revision}. {origin}"
        raise DamagedError(header.name, problem)
    return mark


@contextmanager
def explained_failures(parent: Path | None) -> Iterator[None]:
    """Convert out-of-memory errors and failures to write temporary files in `parent` to BackupError."""
    try:
        yield
    except (OSError, BackendError) as error:
        reason = (error.strerror if isinstance(error, OSError) else None) or str(error)
        place = (
            f" in {parent}: {reason}" if parent else f": {reason}. Set TMPDIR to a directory with more space"
        )
        raise BackupError(f"cannot write the temporary files of the replay{place}") from error
    except MemoryError:
        raise BackupError("there is not enough memory to read the archive") from None


@contextmanager
def _attempt(
    timeline: TimelineCatalog, moment: Moment, choice: Choice, directory: Path, progress: ShowProgress
) -> Iterator[Replay]:
    base = choice.base
    mark = choice.base.mark
    revision_max = NO_LIMIT if moment.index or moment.revision is None else moment.revision
    with opened_base(timeline.archive, base, directory, progress) as state:
        with progress("Replaying the log", choice.last_index - base.index, in_bytes=False) as shown:
            replayer = Replayer(state)
            for header, entries in timeline.log.entries(base.index, choice.last_index):
                mark = apply_segment(replayer, header, entries, revision_max)
                shown.advance(len(entries))
            replayer.finish()
        if choice.revision and state.store.revision != choice.revision:
            raise NotRestorableError(
                f"the entry with index {choice.last_index} has revision {state.store.revision}, "
                f"not {choice.revision}\n{timeline.describe()}"
            )
        warnings = (*choice.time_warnings(), *timeline.mixing_warnings())
        yield Replay(state, timeline, directory, base, choice.mark or mark, warnings)


def _choose_without(error: DamagedError, timeline: TimelineCatalog, moment: Moment, failed: Choice) -> Choice:
    """Choose files for the same moment that avoid a damaged file, or raise NotRestorableError."""
    is_repeated = error.name in timeline.problems
    timeline.exclude(error)
    try:
        choice = choose_files(timeline, moment)
    except NotRestorableError:
        choice = None
    # Without the damaged file, a time can resolve to an earlier entry than before. That would silently
    # restore an earlier moment, so fail instead.
    if choice is None or is_repeated or (failed.mark is not None and choice.last_index != failed.last_index):
        raise NotRestorableError(f"{error}\n{timeline.describe()}") from error
    return choice
