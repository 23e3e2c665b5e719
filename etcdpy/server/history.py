"""The history id, which distinguishes clusters that were bootstrapped or restored with the same flags.

Cluster id and member ids follow from the flags, and so do the first entries of the log. The first normal
entry with data contains a request id, which has the time of its proposal. The history id is a digest of that
entry, taken when it is committed. A member that does not apply this entry itself has no id until the sender
of an installed snapshot supplies one. Members send the id in a header (`peer.headers`), and refuse each other
if both have one and the two differ.

The id is stored in the directory of the log, so it is moved, copied and deleted together with the log. Every
failure here leaves the member without an id, never with a wrong one, because that would cut it off.
"""

from __future__ import annotations

import hashlib
import zlib
from typing import TYPE_CHECKING

from etcdpy import wal
from etcdpy.raft.messages import EntryType

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable
    from pathlib import Path

    from etcdpy.logs.logger import Logger
    from etcdpy.raft.messages import Entry

HISTORY_NAME = "history"
NO_HISTORY = 0
# A failed write is repeated, and a refusal is logged again, after this time.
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
    """The history id of one member, and the peers that have another one.

    Args:
        snapshot_index: index of the raft snapshot from which the member starts.

    Attributes:
        is_deriving: whether the member has yet to apply the first normal entry with data.
        id: `NO_HISTORY` while it is unknown.
        foreign: the history ids of the peers that are refused, by member id.
        on_learned: called when `id` has changed.
    """

    def __init__(self, files: wal.Files, wal_dir: Path, log: Logger, snapshot_index: int) -> None:
        self._files = files
        self._path = wal_dir / HISTORY_NAME
        self._log = log
        self.is_deriving = False
        self.foreign: dict[int, int] = {}
        self.on_learned: Callable[[], None] = lambda: None
        self._offered: dict[int, int] = {}  # by the index of a snapshot that is not installed yet
        self._is_unsaved = False
        self._repeat_at = 0.0
        self.id = NO_HISTORY
        stored_id, required_index = self._read()
        if not required_index:
            self.id = stored_id
        elif required_index == snapshot_index:
            self._learn(stored_id)

    # Learning the id.

    def derive(self, committed: Iterable[Entry]) -> None:
        """Take the id from the first normal entry with data. Call it before these entries are applied."""
        for entry in committed:
            if is_request(entry):
                self.is_deriving = False
                self._learn(_digest(entry))
                return

    def verify(self, log: Iterable[Entry]) -> None:
        """Discard the stored id unless it is that of a log which begins at its bootstrap or restore.

        The file of an earlier cluster stays if a restored directory is copied over the old one.
        """
        first = next(filter(is_request, log), None)
        if self.id and (first is None or _digest(first) != self.id):
            self._log.warn("discarded a history id that does not match the log", path=str(self._path))
            self.id = NO_HISTORY
            wal.remove_file(self._files, self._path)

    def offer(self, snapshot_index: int, history_id: int) -> None:
        """Record the id of a snapshot's sender. It only counts once that snapshot is installed."""
        if history_id:
            self._offered[snapshot_index] = history_id
            if not self.id:
                self._write(history_id, snapshot_index)  # the next start may complete the installation

    def snapshot_installed(self, index: int) -> None:
        """Take the id that came with a snapshot. If there was none, the member keeps its own."""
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
        """Record the history id of a peer, and log a new conflict."""
        if not is_foreign(self.id, history_id):
            self.foreign.pop(member_id, None)
        elif self.foreign.get(member_id) != history_id:
            self.foreign[member_id] = history_id
            self._log_conflict(member_id)

    def is_refused(self, voters: Collection[int]) -> bool:
        """Return whether the voters that do not have another history are too few for a quorum."""
        return bool(self.foreign) and 2 * len(self.foreign.keys() & voters) >= len(voters)

    def tick(self, now: float) -> None:
        """Repeat a failed write, and the log lines about conflicts."""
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

    # The file: the id, the index of the snapshot that it requires or 0, and a CRC-32, in hexadecimal.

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
        """Store an id and return whether that succeeded. A full disk must not stop entries being applied."""
        try:
            wal.replace_file(self._files, self._path, _encode(history_id, required_index))
        except OSError as error:
            self._log.warn("failed to store the history id", path=str(self._path), error=error)
            return False
        return True


def is_foreign(own_id: int, other_id: int) -> bool:
    """Return whether two history ids are both known and differ."""
    return own_id != other_id and NO_HISTORY not in (own_id, other_id)


def is_request(entry: Entry) -> bool:
    """Return whether an entry is a normal one with data."""
    return entry.type is EntryType.NORMAL and bool(entry.data)


def _digest(entry: Entry) -> int:
    return int.from_bytes(hashlib.sha256(entry.data).digest()[:8], "big") or 1


def _encode(history_id: int, index: int) -> bytes:
    fields = b"%x %x" % (history_id, index)
    return b"%b %08x\n" % (fields, zlib.crc32(fields))
