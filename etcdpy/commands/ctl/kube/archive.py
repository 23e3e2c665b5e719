"""Reads deletions and old objects from a backup archive."""

from collections.abc import Callable, Generator
from functools import partial

from etcdpy.commands.commandline.archive_flags import read_cluster_archive, read_time
from etcdpy.commands.ctl.history.archive import ArchiveSearch
from etcdpy.commands.ctl.rollback.archive import archive_errors, read_selected
from etcdpy.operations.backup.moments import Moment
from etcdpy.operations.backup.store_reader import StoreReader
from etcdpy.operations.invocation.progress import Progress
from etcdpy.operations.past import find_lineage
from etcdpy.proto.kv_pb2 import KeyValue
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.commands.ctl.kube.search import DeletionSearch
lazy from etcdpy.operations.backup.authors import Author
lazy from etcdpy.operations.backup.change_replay import ChangeReplay
lazy from etcdpy.operations.backup.format import SegmentHeader
lazy from etcdpy.operations.backup.replay import replayed  # requires Unix
lazy from etcdpy.raft.messages import Entry
lazy from etcdpy.state.mvcc.records import Event
lazy from etcdpy.tools.history.changes import Change, Findings
lazy from etcdpy.tools.history.keys import History
lazy from etcdpy.tools.kube.deletions import Deletion, Step


def search_deletions(
    history: History[CommandClient], search: DeletionSearch, is_enough: Callable[[list[Deletion]], bool]
) -> Findings:
    """Verify that the archive is this cluster's, and add its steps to `search`. Raises CommandError."""
    with archive_errors():
        return _StepSearch(history, search, is_enough).run()


def read_archived(history: History[CommandClient], timeline_id: str, revision: int) -> Generator[KeyValue]:
    """Yield the selected keys at a revision of a timeline that `search_deletions` has verified."""
    with archive_errors():
        lineage = find_lineage(
            history, read_cluster_archive(history.client.options), lambda _: True, timeline_id
        )
        timeline = lineage.timeline_at(Moment(revision=revision))
        with (
            replayed(timeline, Moment(revision=revision), progress=Progress) as replay,
            Progress("Reading the old objects", in_bytes=False),
        ):
            yield from read_selected(history.selection, replay.store)


class _StepSearch(ArchiveSearch):
    def __init__(
        self,
        history: History[CommandClient],
        search: DeletionSearch,
        is_enough: Callable[[list[Deletion]], bool],
    ) -> None:
        options = history.client.options
        search.since_ns = read_time(options, "since") if "since" in options.given else 0
        super().__init__(history, search, options, 1, search.since_ns)
        self._search = search
        self._is_enough = is_enough
        self._current_reader: StoreReader | None = None

    @property
    def _is_complete(self) -> bool:
        return self._is_enough(self._search.deletions())

    def _apply(self, replay: ChangeReplay, header: SegmentHeader, entries: list[Entry]) -> list[Change]:
        steps: list[Step] = []
        if self._current_reader is None or self._current_reader.store is not replay.store:
            self._current_reader = StoreReader(replay.store)
        read_previous = self._current_reader.read_previous

        def collect(event: Event, author: Author) -> None:
            written = KeyValue.FromString(event.kv)
            written.mod_revision = event.mod_revision  # a stored deletion has only its key
            if step := self._search.find_step(written, partial(read_previous, event)):
                steps.append(step._replace(time_ns=author.time_ns))

        replay.apply(header, entries, collect)
        self._search.add(steps)  # add them only now, because the replay may find the segment damaged
        return []
