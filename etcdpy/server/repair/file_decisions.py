"""Pure functions that decide whether a repair installs, keeps or deletes a database file."""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from etcdpy.server.agreement.votes import Evidence, are_agreeing_quorum

# The old file is kept while this much is free besides the room for a copy of the database.
FREE_BYTES_MIN: Final = 1 << 30
# How long a received database waits for this member's log to reach it.
LOG_WAIT_S: Final = 30.0
# While a database arrives and is converted, it takes about this multiple of its size.
TRANSFER_FACTOR: Final = 1.5


@dataclass(frozen=True, slots=True)
class Use:
    """Continue the repair with the file."""


@dataclass(frozen=True, slots=True)
class Keep:
    """Leave the file as it is."""

    reason: str


@dataclass(frozen=True, slots=True)
class Delete:
    """Delete the file."""

    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """The state of a member's request for a database.

    Attributes:
        asked: the members that were asked, and have reported no fault since.
        has_received: a database has arrived, and is not installed yet.
        refused_index: the index of the latest database from any other member.
    """

    is_pulling: bool
    asked: Collection[int]
    has_received: bool
    refused_index: int

    def is_waiting_for(self, member_id: int) -> bool:
        return self.is_pulling and not self.has_received and member_id in self.asked


@dataclass(frozen=True, slots=True, kw_only=True)
class ReceivedFile:
    """A received database, which ends with the entry of `index` and `term`, and this member's log.

    Attributes:
        oldest_index: the lowest index that a new database may have.
        saved_index: the index of the last entry in the log on disk.
        term_in_log: the term of the log's entry at `index`, or None if it has none.
    """

    index: int
    term: int
    waited_s: float
    oldest_index: int
    saved_index: int
    term_in_log: int | None
    has_unsaved_snapshot: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class DamagedFile:
    """A damaged database beside which its replacement did not fit.

    Attributes:
        is_in_doubt: this member or a peer knows of a difference between the two.
        sources: the peers that `decide_repair` has chosen.
    """

    exists: bool
    size_bytes: int
    in_use_bytes: int
    available_bytes: int
    is_in_doubt: bool
    sources: Collection[int]


def decide_arrival(
    request: Request, sender: int, index: int, *, has_unsaved_snapshot: bool
) -> Use | Keep | Delete:
    """Decide whether a database that has just been stored becomes the candidate for `decide_install`."""
    is_wanted = request.is_waiting_for(sender)
    if is_wanted and index != request.refused_index:
        return Use()
    if request.has_received or has_unsaved_snapshot:
        return Keep("a deletion could also remove the database that is about to be installed")
    # Files are named by their index, so a wanted transfer may have found a refused file and kept it.
    return Delete("it may be the refused file of another member" if is_wanted else "it was not requested")


def decide_install(file: ReceivedFile) -> Use | Keep | Delete:
    """Decide whether a received database replaces this member's."""
    if file.has_unsaved_snapshot:
        return Keep("a Raft snapshot will replace the database")
    if file.index < file.oldest_index:
        return Delete("it is older than what this member has applied")
    # An equal term proves that the database was built from the same entries that this member has saved.
    if file.index <= file.saved_index and file.term_in_log == file.term:
        return Use()
    if file.waited_s > LOG_WAIT_S:
        return Delete("the log has not received its last entry in time")
    return Keep("the log may still receive its last entry")


def decide_damaged_file(file: DamagedFile, evidence: Evidence) -> Keep | Delete:
    """Decide whether the damaged file is deleted before its replacement arrives. That must lose nothing."""
    if not file.exists:
        return Keep("there is no file to delete")
    if file.available_bytes + file.size_bytes <= TRANSFER_FACTOR * file.in_use_bytes:
        return Keep("the replacement would still not fit")
    if file.is_in_doubt:
        return Keep("its data differs from a peer's, and may be right")
    if not are_agreeing_quorum(evidence, file.sources):
        return Keep("no quorum of healthy members is known to have the same data")
    return Delete("its replacement needs the space")


def decide_old_file(available_bytes: int | None, database_bytes: int, *, is_full: bool) -> Keep | Delete:
    """Decide whether the file that the last repair kept is deleted. `available_bytes` is None if unknown."""
    if is_full:
        return Delete("a flush is waiting for space")
    if available_bytes is not None and available_bytes < database_bytes + FREE_BYTES_MIN:
        return Delete("writes or a copy of the database may need its space")
    return Keep("its space is not needed")
