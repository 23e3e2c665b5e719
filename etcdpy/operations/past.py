"""Finds the past of a running cluster in its archive, for `etcdpyctl history`, `rollback` and `kube`."""

import sqlite3
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from typing import Final, Protocol

from etcdpy.client.errors import PermissionDenied
from etcdpy.operations.backup.catalog import Catalog, TimelineCatalog
from etcdpy.operations.backup.errors import DamagedError, NotRestorableError
from etcdpy.operations.backup.lineage import Lineage
from etcdpy.operations.backup.moments import Moment
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.invocation.progress import Progress
from etcdpy.operations.offline.archives import ArchiveAccess, open_archive
from etcdpy.proto.kv_pb2 import Event, KeyValue
lazy from etcdpy.operations.backup.change_replay import replay_rest  # requires Unix
lazy from etcdpy.operations.backup.format import Mark
lazy from etcdpy.operations.backup.replay import Replay, continue_replay, replayed  # requires Unix
lazy from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.state.mvcc import Store, records

# How long to wait for the target to reach the archive: three upload intervals.
UPLOAD_WAIT_S: Final = 15.0
UPLOAD_POLL_S: Final = 1.0


class Cluster(Protocol):
    """The cluster whose past is read. Its methods raise EtcdError."""

    def header(self) -> pb.ResponseHeader: ...

    def status(self) -> pb.StatusResponse: ...

    def has(self, revision: int) -> bool: ...


@dataclass(frozen=True, slots=True)
class ClusterArchive:
    """Where the cluster's past is stored. `timeline_id` is empty unless the user has chosen a timeline."""

    url: str
    access: ArchiveAccess
    timeline_id: str


class OtherHistory(Exception):
    """The timeline is inconsistent with the cluster. The message gives the reason."""


def _check_position(cluster: Cluster, timeline: TimelineCatalog) -> None:
    """Check a timeline's cluster id, last revision and Raft index. Raises OtherHistory or EtcdError."""
    end = timeline.newest()
    header = cluster.header()
    if (archived_id := timeline.timeline.cluster_id) != header.cluster_id:
        raise OtherHistory(f"it is of cluster {archived_id:x}, and this is cluster {header.cluster_id:x}")
    if end is None:
        return
    if end.revision > header.revision:
        raise OtherHistory(f"it goes up to revision {end.revision}, and the cluster is at {header.revision}")
    with suppress(PermissionDenied):  # some etcd releases restrict Status to root
        status = cluster.status()
        index = max(status.raftIndex, status.raftAppliedIndex)
        revision = status.header.revision
        # Every revision needs at least one Raft entry, so too few entries point to a restore, which resets
        # the index and may bump the revision.
        if revision >= end.revision and index - end.index < revision - end.revision:
            raise OtherHistory(
                f"it has revision {end.revision} at raft index {end.index}, "
                f"which cannot lead to the cluster's revision {revision} at index {index}"
            )


@contextmanager
def refusing_other_history(timeline: TimelineCatalog) -> Iterator[None]:
    """Convert OtherHistory to a CommandError that names the timeline."""
    try:
        yield
    except OtherHistory as error:
        raise CommandError(_refusal(timeline, error)) from None


def find_lineage(
    cluster: Cluster,
    source: ClusterArchive,
    is_enough: Callable[[TimelineCatalog], bool],
    timeline_id: str = "",
) -> Lineage:
    """Return the cluster's lineage in the archive once its timeline is enough, or after `UPLOAD_WAIT_S`."""
    archive = open_archive(source.url, source.access)
    timeline_id = timeline_id or source.timeline_id
    deadline = time.monotonic() + UPLOAD_WAIT_S
    with Progress("Reading the archive", in_bytes=False):
        while True:
            lineage = _choose_lineage(cluster, Catalog(archive, Progress), timeline_id)
            if is_enough(lineage.own) or time.monotonic() >= deadline:
                return lineage
            time.sleep(UPLOAD_POLL_S)


def find_moment(cluster: Cluster, source: ClusterArchive, moment: Moment, current: int) -> Lineage:
    """Return the lineage that contains `moment`.

    If the cluster is ahead of the archive, wait for the archive to catch up. It needs to contain `moment`,
    and to end at a revision that the cluster still has, so that the two can be compared.
    """

    def is_enough(timeline: TimelineCatalog) -> bool:
        end = timeline.newest()
        if end is None or end.revision >= current:
            return True
        return _is_at_or_after(end, moment) and cluster.has(end.revision)

    lineage = find_lineage(cluster, source, is_enough)
    timeline = lineage.own
    end = timeline.newest()
    if end is None or end.revision >= current or _is_at_or_after(end, moment):
        return lineage
    timeline.log.scan()  # an overlapping segment may end later
    end = timeline.newest() or end
    if end.revision < current and not _is_at_or_after(end, moment):
        raise NotRestorableError(
            f"the archive ends before that moment, and the cluster is at revision {current}; "
            f"`etcdpyctl doctor` shows whether the backup works\n{timeline.describe()}"
        )
    with refusing_other_history(timeline):
        _check_position(cluster, timeline)
    return lineage


def _is_at_or_after(mark: Mark, moment: Moment) -> bool:
    return mark.revision >= (moment.revision or 0) and mark.time_ns >= (moment.time_ns or 0)


def _choose_lineage(cluster: Cluster, catalog: Catalog, timeline_id: str) -> Lineage:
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
            _check_position(cluster, lineage.own)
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


def _refusal(timeline: TimelineCatalog, error: OtherHistory) -> str:
    return f"timeline {timeline.id} of the archive is not the history of this cluster: {error}"


class ArchivedKeys:
    """Some keys in a replay that can move forward. It must be closed.

    Args:
        select: yields those keys in order from the replay; `is_selected` recognizes them.
        verify: raises OtherHistory if the replay has moved to a state that the cluster did not have.
    """

    def __init__(
        self,
        lineage: Lineage,
        moment: Moment,
        select: Callable[[Store], Iterator[KeyValue]],
        is_selected: Callable[[bytes], bool],
        verify: Callable[[Store], object],
    ) -> None:
        self._select = select
        self._is_selected = is_selected
        self._verify = verify
        self._lineage = lineage
        self._workspace = ExitStack()
        # The ancestor timelines, back to the one that is replayed. Empty if the cluster's own is replayed.
        self._path = lineage.path_to(moment)
        self._reopen(lineage.timeline_at(moment), moment)
        self._saved = sqlite3.connect("")  # a private file that is deleted with the process

    def close(self) -> None:
        with self._workspace:
            self._saved.close()

    def pairs(self) -> Iterator[KeyValue]:
        """Yield the keys at the replay's revision, in order."""
        return self._select(self.replay.store)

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
            # The log has a gap, but a later base snapshot may begin after it.
            except DamagedError:
                self._reopen(timeline, moment)
        else:
            self._reopen(timeline, moment)
        self._verify(self.replay.store)
        return saved, self.pairs()

    def replay_rest(
        self,
        record: Callable[[Event], object],
        record_jump: Callable[[Iterator[KeyValue], Iterator[KeyValue]], None],
    ) -> int:
        """Move as far as the log leads, and pass each write to `record`. Return the last revision.

        At a fork, `record_jump` receives the keys before and after the step to the next timeline.
        """

        def convert(event: records.Event, _author: object) -> None:
            record(Event(type=event.type.name, kv=KeyValue.FromString(event.kv)))

        while self._path:
            ancestor = self._path.pop()
            first = ancestor.child.bases[0]
            replay_rest(self.replay, self._is_selected, convert, Progress, ancestor.fork.last)
            if ancestor.has_gap or self.replay.revision < ancestor.fork.last.revision:
                sys.stderr.write(
                    f"Warning: the archive lacks revisions {self.replay.revision + 1} to {first.revision}. "
                    "A key that was created and deleted again in them counts as unchanged.\n"
                )
            saved = self._save()
            self._reopen(ancestor.child, Moment(index=first.index))
            record_jump(saved, self.pairs())
        replay_rest(self.replay, self._is_selected, convert, Progress)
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
        self.replay: Replay = self._workspace.enter_context(replayed(timeline, moment, progress=Progress))
