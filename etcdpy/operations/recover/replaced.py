"""Reads the data that `--in-place` replaces, and its earlier copies.

Clients may have seen the revisions of that data. So the new revision has to exceed them, even if the data is
not a source.
"""

import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from typing import Final

from google.protobuf.message import DecodeError

from etcdpy.foundation.escaping import printable
from etcdpy.foundation.read_errors import is_unreadable
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.offline.damage_check import is_bbolt
from etcdpy.operations.offline.data_directory import has_member_data
from etcdpy.operations.offline.lock import lock_for_reading
from etcdpy.operations.recover import member_log
from etcdpy.operations.recover.directory import DirectorySource, is_copy
from etcdpy.operations.recover.exchange import earlier_copies, find_own_data
from etcdpy.operations.recover.facts import Facts, SourceKind
from etcdpy.operations.recover.old_members import OldMembers
from etcdpy.operations.recover.snapshot import SnapshotSource
from etcdpy.state.mvcc import CorruptStore
from etcdpy.storage import bolt, wal
from etcdpy.storage.backend import BackendError
lazy from etcdpy.operations.fencing.records import Record
lazy from etcdpy.operations.recover.description import DescriptionSource
lazy from etcdpy.operations.recover.source import MemberSource
lazy from etcdpy.server.startup.bootstrap import Layout
lazy from etcdpy.state.cluster.member import MemberRecord

UNREADABLE: Final = (
    CommandError,
    OSError,
    DecodeError,
    CorruptStore,
    BackendError,
    bolt.BoltError,
    wal.WalError,
)


@dataclass(frozen=True, slots=True)
class OldData:
    """A member's data.

    Attributes:
        member: its own record, if it is known.
        record, has_written, in_use: see `MemberSource`.
    """

    facts: Facts
    members: OldMembers
    member: MemberRecord | None = None
    record: Record | None = None
    has_written: bool = True
    in_use: bool = False


class Replaced:
    """The data in the target directory, which stays locked until `stack` is closed.

    Attributes:
        current: None if the member has no data.
        source: the same data, unless etcd has written it.
        all: the current data and its earlier copies, newest first.
        others: the data and the copies of the other members that are known.
        other_data: of those, what each member uses, or has set aside and not yet replaced.
        other_sources: the same data, as far as it is readable.
    """

    def __init__(
        self, layout: Layout, listed: Sequence[DirectorySource], lock_timeout_s: float, stack: ExitStack
    ) -> None:
        self.current: OldData | None = None
        self.source = next((source for source in listed if is_same_place(source.layout, layout)), None)
        if is_bbolt(layout.backend):
            stack.enter_context(lock_for_reading(layout, lock_timeout_s))
            self.current = _read_etcd(layout)
        elif has_member_data(layout):
            self.source = self.source or DirectorySource(str(layout.data_dir), layout, lock_timeout_s, stack)
            self.current = summarize(self.source)
        self.all = [] if self.current is None else [self.current]
        self.all += read_copies(layout, lock_timeout_s).values()
        self._own = find_own_data(layout)
        self._is_in_use = self._own == layout
        self.others: list[OldData] = []
        self.other_data: list[OldData] = []
        self.other_sources: list[MemberSource] = []

    def add_directory(
        self, layout: Layout, listed: Sequence[DirectorySource], lock_timeout_s: float, stack: ExitStack
    ) -> None:
        """Add the data directory of another member."""
        own = find_own_data(layout)
        if own is not None:
            source = next((source for source in listed if is_same_place(source.layout, own)), None)
            if source is None and not is_bbolt(own.backend):
                with _skipping_damage(own):
                    source = DirectorySource(str(own.data_dir), own, lock_timeout_s, stack)
            self.other_data.append(read_copy(own, lock_timeout_s) if source is None else summarize(source))
            self.others.append(self.other_data[-1])
            self.other_sources += filter(None, [source])
        self.others += [read_copy(copy, lock_timeout_s) for copy in earlier_copies(layout) if copy != own]

    def add_description(self, source: DescriptionSource, *, is_other_member: bool) -> None:
        """Add the copies of a described member. Its data counts too, as a source's or as another member's."""
        if source.data is not None and is_other_member:
            self.others.append(source.data)
            self.other_data.append(source.data)
            self.other_sources.append(source)
        self.others += source.copies.values()

    @property
    def latest(self) -> list[OldData]:
        """What each member uses, or has set aside and not yet replaced. Its other copies are older."""
        waiting = "" if self._own is None else str(self._own.data_dir)
        own = [old for old in self.all if old is self.current or old.facts.name == waiting]
        return [*own, *self.other_data]

    @property
    def members(self) -> OldMembers:
        return OldMembers() if self.current is None else self.current.members

    def own_data(self, chosen: Facts) -> list[Facts]:
        """Return the data that the new member takes the place of.

        If the member has no data, the command or the operator has set it aside, and it is among the copies.
        """
        if self.current is not None and self._is_in_use:
            return [self.current.facts if self.source is None else self.source.facts]
        waiting = "" if self._own is None else str(self._own.data_dir)
        return [
            facts
            for facts in (old.facts for old in self.all)
            if facts.name == waiting
            or facts.cluster_id == chosen.cluster_id
            or facts.revision_max > chosen.revision_max
        ]


def read_copies(layout: Layout, lock_timeout_s: float) -> dict[str, OldData]:
    """Return what can be read of a member's earlier copies, by name and newest first."""
    return {copy.data_dir.name: read_copy(copy, lock_timeout_s) for copy in earlier_copies(layout)}


def read_current(layout: Layout, lock_timeout_s: float) -> OldData | None:
    """Return what can be read of a stopped member's data, however damaged. None if it has no data."""
    if not has_member_data(layout):
        return None
    with lock_for_reading(layout, lock_timeout_s):
        return read_copy(layout, lock_timeout_s)


def is_same_place(first: Layout, second: Layout) -> bool:
    return first.snap_dir.resolve() == second.snap_dir.resolve()


def summarize(source: DirectorySource) -> OldData:
    return OldData(
        source.facts,
        source.read_members(None),
        source.own_record,
        source.record,
        source.has_written,
        source.in_use,
    )


def read_copy(layout: Layout, lock_timeout_s: float) -> OldData:
    """Return what can be read of data that no member uses."""
    name = str(layout.data_dir)
    data = OldData(Facts(name, SourceKind.DIRECTORY), OldMembers())
    with _skipping_damage(layout), ExitStack() as stack:
        if is_bbolt(layout.backend):
            data = _read_etcd(layout)
        else:
            data = summarize(DirectorySource(name, layout, lock_timeout_s, stack))
    return data


@contextmanager
def _skipping_damage(layout: Layout) -> Iterator[None]:
    """Warn of damaged data, which must not block a recovery. Raise other errors, such as a lack of rights."""
    try:
        yield
    except UNREADABLE as error:
        is_misplaced = isinstance(error, FileNotFoundError | IsADirectoryError | NotADirectoryError)
        if isinstance(error, OSError) and not (is_misplaced or is_unreadable(error)):
            raise
        cause = str(error).partition(". ")[0]
        sys.stderr.write(printable(f"Warning: cannot read all of {layout.data_dir}: {cause}") + "\n")


def _read_etcd(layout: Layout) -> OldData:
    members = OldMembers()
    member = None
    facts = Facts(str(layout.data_dir), SourceKind.DIRECTORY)
    with _skipping_damage(layout):
        tail = member_log.read_intact_tail(layout)
        members = tail.old_members
        ids = tail.identity
        facts = replace(facts, cluster_id=ids.cluster_id, member_id=ids.member_id, committed=tail.committed)
        member = next((record for record in tail.members if record.id == tail.identity.member_id), None)
    with _skipping_damage(layout), ExitStack() as stack:
        database = SnapshotSource(str(layout.backend), layout.backend, None, stack, needs_digest=False)
        facts = replace(facts, revision=database.facts.revision, has_login=database.facts.has_login)
        stored = database.read_members(None)
        members = OldMembers(stored.ids | members.ids, stored.peer_urls | members.peer_urls)
    return OldData(facts, members, member, in_use=not is_copy(layout))
