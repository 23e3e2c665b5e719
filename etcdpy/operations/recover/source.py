"""The base class of a recovery's sources, and the data that they load."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import IO, TYPE_CHECKING
lazy from contextlib import AbstractContextManager
lazy from pathlib import Path

lazy from etcdpy.operations.backup.archiver.notes import Place
lazy from etcdpy.operations.fencing.records import Record
lazy from etcdpy.operations.recover.facts import Facts, Fingerprint
lazy from etcdpy.operations.recover.old_members import OldMembers
lazy from etcdpy.operations.recover.requests import Build
lazy from etcdpy.raft.messages import Entry
lazy from etcdpy.server.member.state import State
lazy from etcdpy.state.mvcc.key_index import Row

if TYPE_CHECKING:
    from etcdpy.operations.offline.new_member import MemberData


@dataclass(frozen=True, slots=True)
class Loaded:
    """The data for the new member.

    Attributes:
        revision: the highest revision that the old cluster is known to have reached with this data.
        describe: receives a file and the new revision, and writes lines or one JSON value about the data.
        losses: what a salvage gives up. The operator has to accept that with `--choose`.
    """

    data: MemberData
    revision: int
    describe: Callable[[IO[str], int], None]
    losses: Sequence[str] = ()


class Source(ABC):
    """An open source. Temporary files go into the `scratch_dir` of each call."""

    facts: Facts

    def highest_revision(self) -> int:
        """Return the highest revision that the source's clients are known to have seen."""
        return self.facts.revision_max

    def read_entries(self, windows: Sequence[range]) -> Mapping[int, Fingerprint]:
        """Return the source's entries at these indexes. Those in `facts` may be left out."""
        return {}

    def verified(self) -> Facts:
        """Search the data for damage, if that is much faster than `load`, and return the new facts."""
        return self.facts

    @abstractmethod
    def read_members(self, scratch_dir: Path | None) -> OldMembers:
        """Return the members that may still have data of this source's cluster."""

    @abstractmethod
    def load(self, scratch_dir: Path, request: Build) -> AbstractContextManager[Loaded]:
        """Yield this source's data, without using another source."""

    @abstractmethod
    def open_base(self, scratch_dir: Path) -> AbstractContextManager[State]:
        """Yield a temporary copy of an intact source's state. It includes only committed entries."""

    def entries_after(self, index: int) -> Iterator[Entry]:
        """Yield the rest of the log."""
        return iter(())

    def backup_notes(self) -> list[Row]:
        """See `MemberData`. Call this after `open_base`, if the source is the base."""
        return []

    def v2_rows(self) -> list[Row]:
        """Return the v2 store at the end of the log, for a base that lacks it."""
        return []


class MemberSource(Source):
    """The data directory of a member, or its description.

    Attributes:
        place: the timeline of the continuous backup that it has last used.
        record: the note of the recovery that has created its cluster, if any.
        is_fenced: whether its member has met a cluster that replaces its own.
        is_restored: whether a restore may have raised its revision.
        has_written: whether a client may have written since its cluster began.
        in_use: False for a copy that was set aside.
    """

    place: Place | None
    record: Record | None
    is_fenced: bool
    is_restored: bool
    has_written: bool
    in_use: bool
