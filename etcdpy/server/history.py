"""The history ID, which distinguishes clusters that were bootstrapped or restored with the same flags.

The cluster ID, the member IDs and the first log entries are all determined by the flags. The first normal
entry with data is unique, however, because its request ID contains a timestamp. The history ID is a digest of
that entry, computed when it is committed. A member that does not apply this entry itself gets the ID from the
sender of a snapshot. Members send the ID in a header (`peer.headers`), and reject each other if both have an
ID and the IDs differ.

The ID is stored in the WAL directory, so it is moved, copied and deleted along with the WAL. Any failure here
leaves the member without an ID, never with a wrong one, because a wrong ID would isolate the member.
"""

from __future__ import annotations

import hashlib
import zlib
from typing import TYPE_CHECKING

from etcdpy.raft.messages import EntryType
from etcdpy.storage import wal

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable
    from pathlib import Path

    from etcdpy.config.logs.logger import Logger
    from etcdpy.raft.messages import Entry

HISTORY_NAME = "history"
NO_HISTORY = 0
# Interval for retrying a failed write of the ID and for logging conflicts again.
REPEAT_S = 10.0

REFUSED = (
    "a majority of the voters has another history: their cluster was bootstrapped or restored separately, "
    "with the same flags"
)
REMEDY = (
    "nothing was deleted. Decide which data is right, stop the members that have the other data, move their "
    "data directories away, and start them with --join"
)


class History:
    """A member's history ID, and the peers whose ID differs.

    Args:
        snapshot_index: index of the Raft snapshot from which the member starts.

    Attributes:
        is_deriving: whether the member has yet to apply the first normal entry with data.
        id: the history ID, or `NO_HISTORY` while it is unknown.
        foreign: the history IDs of the rejected peers, by member ID.
        on_learned: called when `id` changes.
    """

    def __init__(self, files: wal.Files, wal_dir: Path, log: Logger, snapshot_index: int) -> None:
        self._files = files
        self._path = wal_dir / HISTORY_NAME
        self._log = log
        self.is_deriving = False
        self.foreign: dict[int, int] = {}
        self.on_learned: Callable[[], None] = lambda: None
        self._offered: dict[int, int] = {}  # history IDs by the index of a pending snapshot
        self._is_unsaved = False
        self._repeat_at = 0.0
        self.id = NO_HISTORY
        stored_id, required_index = self._read()
        if not required_index:
            self.id = stored_id
        elif required_index == snapshot_index:
            self._learn(stored_id)

    # Learning the ID.

    def derive(self, committed: Iterable[Entry]) -> None:
        """Derive the ID from the first normal entry with data. Call this before applying the entries."""
        for entry in committed:
            if is_request(entry):
                self.is_deriving = False
                self._learn(_digest(entry))
                return

    def verify(self, log: Iterable[Entry]) -> None:
        """Discard the stored ID unless it matches `log`. The log must start at the bootstrap or restore.

        A stale ID file is left behind if a restored directory is copied over the old directory.
        """
        first = next(filter(is_request, log), None)
        if self.id and (first is None or _digest(first) != self.id):
            self._log.warn("discarded a history id that does not match the log", path=str(self._path))
            self.id = NO_HISTORY
            wal.remove_file(self._files, self._path)

    def offer(self, snapshot_index: int, history_id: int) -> None:
        """Record the history ID of a snapshot's sender. It takes effect once the snapshot is installed."""
        if history_id:
            self._offered[snapshot_index] = history_id
            if not self.id:
                self._write(history_id, snapshot_index)  # in case a restart completes the install

    def snapshot_installed(self, index: int) -> None:
        """Adopt the history ID that came with a snapshot. If the snapshot had none, keep the current ID."""
        self.is_deriving = False
        self._learn(self._offered.get(index, self.id))
        self._offered = {later: value for later, value in self._offered.items() if later > index}

    def _learn(self, history_id: int) -> None:
        if history_id == self.id:
            return
        self.id = history_id
        self._is_unsaved = not self._write(history_id)
        self._log.info("learned the history id", **{"history-id": f"{history_id:x}"})
        self.on_learned()

    # Peers.

    def report_peer(self, member_id: int, history_id: int) -> None:
        """Record a peer's history ID, and log an error if this reveals a new conflict."""
        if not is_foreign(self.id, history_id):
            self.foreign.pop(member_id, None)
        elif self.foreign.get(member_id) != history_id:
            self.foreign[member_id] = history_id
            self._log_conflict(member_id)

    def is_refused(self, voters: Collection[int]) -> bool:
        """Return whether so many voters have a different history that the rest cannot form a quorum."""
        return bool(self.foreign) and 2 * len(self.foreign.keys() & voters) >= len(voters)

    def tick(self, now: float) -> None:
        """Retry a failed write of the ID, and log the current conflicts again."""
        if now < self._repeat_at:
            return
        self._repeat_at = now + REPEAT_S
        if self._is_unsaved:
            self._is_unsaved = not self._write(self.id)
        for member_id in self.foreign:
            self._log_conflict(member_id)

    def _log_conflict(self, member_id: int) -> None:
        self._log.error(
            "history ID mismatch; this member and its peer refuse each other",
            **{
                "remote-peer-id": f"{member_id:x}",
                "local-history-id": f"{self.id:x}",
                "remote-history-id": f"{self.foreign[member_id]:x}",
            },
            cause="their data is from two clusters that were bootstrapped or restored with the same flags",
            remedy=REMEDY,
        )

    # File format: the ID, the index of the snapshot that it depends on (or 0), and a CRC-32, in hexadecimal.

    def _read(self) -> tuple[int, int]:
        try:
            content = self._files.read(self._path)
            history_id, index, _ = (int(field, 16) for field in content.split())
            if content != _encode(history_id, index):
                raise ValueError("wrong checksum")
        except FileNotFoundError:
            return NO_HISTORY, 0
        except (OSError, ValueError) as error:
            self._log.warn("ignored an unreadable history id", path=str(self._path), error=error)
            return NO_HISTORY, 0
        return history_id, index

    def _write(self, history_id: int, required_index: int = 0) -> bool:
        """Store an ID and return whether that succeeded. A full disk must not stop entries being applied."""
        try:
            wal.replace_file(self._files, self._path, _encode(history_id, required_index))
        except OSError as error:
            self._log.warn("failed to store the history id", path=str(self._path), error=error)
            return False
        return True


def is_foreign(own_id: int, other_id: int) -> bool:
    """Return whether two history IDs are both known and differ."""
    return own_id != other_id and NO_HISTORY not in (own_id, other_id)


def is_request(entry: Entry) -> bool:
    """Return whether an entry is a normal entry with data."""
    return entry.type is EntryType.NORMAL and bool(entry.data)


def _digest(entry: Entry) -> int:
    return int.from_bytes(hashlib.sha256(entry.data).digest()[:8], "big") or 1


def _encode(history_id: int, index: int) -> bytes:
    fields = b"%x %x" % (history_id, index)
    return b"%b %08x\n" % (fields, zlib.crc32(fields))
