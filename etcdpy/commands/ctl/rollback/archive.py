"""Reads the rollback target from a backup archive, after verifying that it belongs to this cluster."""

import sqlite3
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final
lazy from contextlib import AbstractContextManager

from etcdpy.commands.ctl.changes.history import net_events
from etcdpy.commands.ctl.rollback.evidence import SAMPLE_KEYS, OtherHistory, check_keys, check_position
from etcdpy.commands.ctl.rollback.request import Target
from etcdpy.foundation.systems.features import HAS_UNIX_FEATURES, needs_unix
from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.catalog import Catalog, time_text
from etcdpy.operations.backup.encryption import Identities
from etcdpy.operations.backup.errors import (
    BackupError,
    DamagedError,
    NotRestorableError,
    SettingError,
    WrongKeyError,
)
from etcdpy.operations.backup.lineage import Lineage
from etcdpy.operations.backup.moments import Moment, choose_files
from etcdpy.operations.backup.retrying_store import RetryingStore
from etcdpy.operations.backup.store import open_store
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, EXIT_ERROR, CommandError
from etcdpy.operations.invocation.progress import Progress
from etcdpy.operations.invocation.time_flags import certain_revision, read_time
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.kv_pb2 import Event, KeyValue
lazy from etcdpy.commands.ctl.changes.history import History
lazy from etcdpy.operations.backup.catalog import TimelineCatalog
lazy from etcdpy.operations.backup.change_replay import replay_rest  # requires Unix
lazy from etcdpy.operations.backup.format import Mark
lazy from etcdpy.operations.backup.replay import (
    Replay,
    continue_replay,  # requires Unix
    replayed,  # requires Unix
)
lazy from etcdpy.operations.invocation.options import Options
lazy from etcdpy.state.mvcc import Store, records

# How long to wait for the target to reach the archive: three upload intervals.
UPLOAD_WAIT_S: Final = 15.0
UPLOAD_POLL_S: Final = 1.0
UNCONFIRMED: Final = (
    "No key confirms that the archive is this cluster's, because the cluster has compacted its revisions and "
    "has none of its keys. The cluster id matches, but any cluster with the same flags has that id."
)


@contextmanager
def open_archive(history: History, options: Options, revision: int) -> Iterator[tuple[Target, ArchivedKeys]]:
    """Yield the target at `--to-time` or `revision`, and its keys. Raises CommandError or EtcdError."""
    with archive_errors():
        if "to-time" in options.given:
            moment = Moment(time_ns=read_time(options, "to-time"))
        else:
            moment = Moment(revision=revision)
        archive = connect_archive(options)
        current = history.header().revision
        moment = replace(moment, cluster_revision=current)
        lineage = _find_moment(history, archive, options.text("timeline").strip(), moment, current)
        timeline = lineage.own
        with refusing_other_history(timeline):
            target = certain_revision(choose_files(lineage.timeline_at(moment), moment), "to-rev")
            is_confirmed = _check_end(history, timeline, target)
            with closing(ArchivedKeys(history, lineage, moment)) as archived:
                replay = archived.replay
                read = partial(read_range, replay.store)
                is_confirmed |= check_keys(history, read, replay.revision)
                if not is_confirmed:
                    require_named(timeline, options)
                forks = (ancestor.describe() for ancestor in lineage.path_to(moment))
                notes = (*_notes(replay, moment, is_confirmed=is_confirmed), *forks)
                yield Target(replay.revision, timeline.id, notes), archived


class ArchivedKeys:
    """The selected keys in a replay that can move forward. Use it within `open_archive`."""

    def __init__(self, history: History, lineage: Lineage, moment: Moment) -> None:
        self._history = history
        self._lineage = lineage
        self._workspace = ExitStack()
        self._path = lineage.path_to(moment)  # ends with the timeline of the replay, unless that is the own
        self.replay = self._workspace.enter_context(_replayed(lineage.timeline_at(moment), moment))
        self._saved = sqlite3.connect("")  # a private file that is deleted with the process

    def close(self) -> None:
        with self._workspace:
            self._saved.close()

    def pairs(self) -> Iterator[KeyValue]:
        """Yield the keys at the replay's revision, in order."""
        return self._history.selection.read(partial(read_range, self.replay.store))

    def advance(self, revision: int) -> tuple[Iterator[KeyValue], Iterator[KeyValue]]:
        """Move to a later revision, once. Return the keys before the move, and those after it."""
        moment = Moment(revision=revision)
        self._path = self._lineage.path_to(moment)
        timeline = self._lineage.timeline_at(moment)
        # The log can contain a compaction, which removes the earlier state from the replay too.
        saved = self._save()
        if timeline is self.replay.timeline:
            try:
                continue_replay(self.replay, revision, Progress)
            except DamagedError:  # a later base may lead past the gap
                self._reopen(timeline, moment)
        else:
            self._reopen(timeline, moment)
        check_keys(self._history, partial(read_range, self.replay.store), revision, SAMPLE_KEYS)
        return saved, self.pairs()

    def replay_rest(self, record: Callable[[Event], object]) -> int:
        """Move as far as the log leads, and pass each write to `record`. Return the last revision."""

        def convert(event: records.Event, _author: object) -> None:
            record(Event(type=event.type.name, kv=KeyValue.FromString(event.kv)))

        is_selected = self._history.selection.contains
        while self._path:
            ancestor = self._path.pop()
            first = ancestor.child.bases[0]
            replay_rest(self.replay, is_selected, convert, Progress, ancestor.fork.last)
            if ancestor.has_gap or self.replay.revision < ancestor.fork.last.revision:
                sys.stderr.write(
                    f"Warning: the archive lacks revisions {self.replay.revision + 1} to {first.revision}. "
                    "A key that was created and deleted again in them counts as unchanged.\n"
                )
            saved = self._save()
            self._reopen(ancestor.child, Moment(index=first.index))
            for event in net_events(saved, self.pairs()):
                record(event)
        replay_rest(self.replay, is_selected, convert, Progress)
        return self.replay.revision

    def _save(self) -> Iterator[KeyValue]:
        """Return a copy of `pairs`, which lasts until the next call."""
        self._saved.executescript(
            "PRAGMA journal_mode = OFF; DROP TABLE IF EXISTS pairs; CREATE TABLE pairs (data)"
        )
        self._saved.executemany(
            "INSERT INTO pairs VALUES (?)", ((pair.SerializeToString(),) for pair in self.pairs())
        )
        saved = self._saved.execute("SELECT data FROM pairs ORDER BY rowid")
        return (KeyValue.FromString(data) for (data,) in saved)

    def _reopen(self, timeline: TimelineCatalog, moment: Moment) -> None:
        self._workspace.close()
        self.replay = self._workspace.enter_context(_replayed(timeline, moment))


@contextmanager
def archive_errors() -> Iterator[None]:
    """Convert a BackupError to a CommandError. Also raises that on a system that cannot replay archives."""
    if not HAS_UNIX_FEATURES:
        raise CommandError(needs_unix("--from-backup"))
    try:
        yield
    except BackupError as error:
        code = EXIT_BAD_ARGUMENTS if isinstance(error, SettingError) else EXIT_ERROR
        raise CommandError(str(error), code) from error


@contextmanager
def refusing_other_history(timeline: TimelineCatalog) -> Iterator[None]:
    """Convert OtherHistory to a CommandError that names the timeline."""
    try:
        yield
    except OtherHistory as error:
        raise CommandError(_refusal(timeline, error)) from None


def connect_archive(options: Options) -> Archive:
    """Return the archive of `--from-backup`, with the keys of `--identity`. Raises BackupError."""
    identities = Identities.from_files(map(Path, options.texts("identity")))
    return Archive(RetryingStore(open_store(options.text("from-backup").strip())), identities=identities)


def require_named(timeline: TimelineCatalog, options: Options) -> None:
    """Refuse a timeline that no key confirms, unless `--timeline` names it. Raises NotRestorableError."""
    if "timeline" not in options.given:
        raise NotRestorableError(f"{UNCONFIRMED} To use it anyway, pass --timeline={timeline.id}")


def _find_moment(
    history: History, archive: Archive, timeline_id: str, moment: Moment, current: int
) -> Lineage:
    """Return the lineage that contains `moment`.

    If the cluster is ahead of the archive, wait up to `UPLOAD_WAIT_S` for the archive to catch up. It needs
    to contain `moment`, and to end at a revision that the cluster still has, so that the two can be compared.
    """
    deadline = time.monotonic() + UPLOAD_WAIT_S
    with Progress("Reading the archive", in_bytes=False):
        while True:
            lineage = choose_lineage(history, Catalog(archive, Progress), timeline_id)
            timeline = lineage.own
            end = timeline.newest()
            if end is None or end.revision >= current:
                return lineage
            is_late = time.monotonic() >= deadline
            if _is_at_or_after(end, moment) and (is_late or history.has(end.revision)):
                return lineage
            if is_late:
                break
            time.sleep(UPLOAD_POLL_S)
    timeline.log.scan()  # an overlapping segment may end later
    end = timeline.newest() or end
    if end.revision < current and not _is_at_or_after(end, moment):
        raise NotRestorableError(
            f"the archive ends before that moment, and the cluster is at revision {current}; "
            f"`etcdpyctl doctor` shows whether the backup works\n{timeline.describe()}"
        )
    with refusing_other_history(timeline):
        check_position(history, timeline)
    return lineage


def _is_at_or_after(mark: Mark, moment: Moment) -> bool:
    return mark.revision >= (moment.revision or 0) and mark.time_ns >= (moment.time_ns or 0)


def choose_lineage(history: History, catalog: Catalog, timeline_id: str) -> Lineage:
    """Return the only timeline that fits the cluster, with its ancestors.

    Args:
        timeline_id: if not empty, that timeline or an ancestor, as in a command from before a recovery.
    """
    candidates = [Lineage(catalog, own, Progress) for own in catalog.timelines if not own.is_empty]
    named = None
    if timeline_id or not candidates:
        named = Lineage(catalog, catalog.choose_timeline(timeline_id or None), Progress)
        candidates = [named, *(lineage for lineage in candidates if named.own in lineage.timelines[1:])]
    possible = []
    refusals = []
    for lineage in candidates:
        try:
            check_position(history, lineage.own)
        except OtherHistory as error:
            refusals.append(_refusal(lineage.own, error))
        else:
            possible.append(lineage)
    if not possible:
        raise NotRestorableError("\n".join(refusals))
    current = [old for old in possible if not any(_has_replaced(new, old.own) for new in possible)]
    if named is not None and named in current:
        return named
    if len(current) != 1:
        problem = "several timelines can be this cluster's; choose one with --timeline"
        raise NotRestorableError("\n".join([problem, *(lineage.own.describe() for lineage in possible)]))
    return current[0]


def _has_replaced(lineage: Lineage, timeline: TimelineCatalog) -> bool:
    """Return whether a timeline had ended when its descendant began.

    A forced cluster keeps its id and its indexes, so its parent fits it too. But a parent that has gone on
    may be the cluster's own timeline, of which someone has forced a copy.
    """
    end = timeline.newest()
    return timeline in lineage.timelines[1:] and (
        end is None or end.time_ns <= lineage.own.timeline.created_ns
    )


def _check_end(history: History, timeline: TimelineCatalog, target: int) -> bool:
    """Compare the archive's latest state with the cluster. Return whether the keys confirm a match.

    The latest revision is the one that the cluster is least likely to have compacted.
    """
    end = timeline.newest()
    if end is None or end.revision == target:
        return False
    # Ignore later files that are unreadable or encrypted with another key. The target does not need them.
    with suppress(NotRestorableError, WrongKeyError), _replayed(timeline, Moment(index=end.index)) as replay:
        return check_keys(history, partial(read_range, replay.store), replay.revision)
    return False


def _replayed(timeline: TimelineCatalog, moment: Moment) -> AbstractContextManager[Replay]:
    return replayed(timeline, moment, progress=Progress)


def read_range(store: Store, request: pb.RangeRequest) -> pb.RangeResponse:
    """Read one page of keys from a replayed store."""
    found = store.range(request.key, request.range_end, limit=request.limit)
    return pb.RangeResponse(kvs=map(KeyValue.FromString, found.kvs), more=found.count > len(found.kvs))


def _notes(replay: Replay, moment: Moment, *, is_confirmed: bool) -> Iterator[str]:
    when = time_text(replay.mark.time_ns)
    yield f"The archive's timeline {replay.timeline.id} had revision {replay.revision} by {when}."
    if moment.time_ns is not None and replay.mark.is_approximate:
        yield "Times near this one are approximate: the member was catching up, so the writes were earlier."
    yield from (f"Warning: {warning}." for warning in replay.time_warnings)
    if not is_confirmed:
        yield UNCONFIRMED


def _refusal(timeline: TimelineCatalog, error: OtherHistory) -> str:
    return f"timeline {timeline.id} of the archive is not the history of this cluster: {error}"
