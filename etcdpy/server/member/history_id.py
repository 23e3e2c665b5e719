"""The history ID, which distinguishes clusters that were bootstrapped or restored with the same flags.

The cluster ID, the member IDs and the first log entries are all determined by the flags. The first normal
entry with data is unique, however, because its request ID contains a timestamp. The history ID is a digest of
that entry, computed when it is committed. A member that does not apply this entry itself gets the ID from the
sender of a snapshot. Members send the ID in a header (`peer.headers`), and reject each other if both have an
ID and the IDs differ. Until a restored member has an ID, its origin protects it (`server.member.origin`).

The ID is stored in the WAL directory, so it is moved, copied and deleted along with the WAL. Any failure here
leaves the member without an ID, never with a wrong one, because a wrong ID would isolate the member.

The file does go stale if etcd, or a release without history IDs, replaces the member's data. If the hashes
show equal data, the remedy is to stop the member and delete the file.
"""

import hashlib
from collections.abc import Callable, Collection, Iterable
lazy from pathlib import Path

from etcdpy.foundation.advice import REPLACE_OTHERS, fit_to_place
from etcdpy.raft.messages import Entry, EntryType
from etcdpy.server.member.origin import NO_ORIGIN, ORIGIN_NAME, UNKNOWN_LINEAGE, Lineage
from etcdpy.server.member.stored_id import StoredId
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.storage import wal

HISTORY_ID_NAME = "history"
NO_HISTORY_ID = 0
# Interval for retrying a failed write of the ID and for logging conflicts again.
REPEAT_S = 10.0

REFUSED = (
    "a majority of the voters has another history: their cluster was bootstrapped or restored separately, "
    "with the same flags"
)
REMEDY = f"nothing was deleted. Decide which data is right, {REPLACE_OTHERS}"
CAUSE = "their data is from two clusters that were bootstrapped or restored with the same flags"
RESTORED_HERE = (
    "this member was restored, and the peer has data from before that restore, or from another backup. "
    "A restore begins a new cluster; it cannot replace one member of a running cluster"
)
RESTORED_THERE = (
    "the peer was restored, and this member has data from before that restore, or from another backup"
)


class HistoryId:
    """A member's history ID and origin, and the peers that it refuses because of them.

    Args:
        snapshot_index: index of the Raft snapshot from which the member starts.

    Attributes:
        is_deriving: whether the member has yet to apply the first normal entry with data.
        foreign: the history IDs of the rejected peers, by member ID. A peer without one has `NO_HISTORY_ID`.
        on_learned: called when `lineage` changes.
    """

    def __init__(self, files: wal.Files, wal_dir: Path, log: Logger, snapshot_index: int) -> None:
        self._id = StoredId(files, wal_dir / HISTORY_ID_NAME, "history id", log, snapshot_index)
        self._origin = StoredId(files, wal_dir / ORIGIN_NAME, "origin", log, snapshot_index)
        self._log = log
        self.is_deriving = False
        self.foreign: dict[int, int] = {}
        self.on_learned: Callable[[], None] = lambda: None
        self._peers: dict[int, Lineage] = {}
        self._has_request = False  # whether the log had a request (a normal entry with data) at startup
        self._has_bootstrap = False  # whether the log began with the initial members at startup
        self._restored_voters = 0  # the size of the restored cluster, if the log starts at a restore
        self._has_own_origin = False  # whether the origin is the digest of this member's database
        self._predecessors: set[int] = set()  # see `_find_predecessors`
        self._repeat_at = 0.0

    @property
    def value(self) -> int:
        """The history ID, or `NO_HISTORY_ID` while it is unknown."""
        return self._id.value

    @property
    def lineage(self) -> Lineage:
        """What this member reports to its peers."""
        origin = self._origin.value
        is_strict = self._is_newly_restored or bool(self._predecessors)
        return Lineage(self.value, None if self._is_unused and not origin else origin, is_strict)

    @property
    def is_empty_founder(self) -> bool:
        """Whether the log starts at a bootstrap, and no request or snapshot has followed.

        A restore writes the same entries. So Raft would never send the restored data to such a member.
        """
        return self._has_bootstrap and self._is_unused and not self._origin.value

    @property
    def _is_unused(self) -> bool:
        return self.is_deriving and not self.value and not self._has_request

    @property
    def _is_newly_restored(self) -> bool:
        return self._has_own_origin and self.is_deriving and not self.value

    # Startup. A data directory that is copied over an older one keeps the older one's files. So the stored ID
    # and origin may belong to other data, and must be verified.

    def verify(self, log: Iterable[Entry]) -> None:
        """Discard the stored ID unless it matches `log`. The log must start at the bootstrap or restore."""
        first = next(filter(is_request, log), None)
        self._has_request = first is not None
        if first is None or _digest(first) != self.value:
            self._id.discard()

    def verify_origin(
        self, restored_voters: int, of_database: int | None, *, has_entries: bool = False
    ) -> None:
        """Correct the stored origin. Call this after `verify`.

        Args:
            restored_voters: the number of voters at the restore, or 0 if the log starts at a bootstrap.
            of_database: the origin that a restore has noted in the database, or `NO_ORIGIN`. None if the
                database cannot be read.
            has_entries: False for a member that joins, and has received nothing yet.
        """
        self._has_bootstrap = has_entries and not restored_voters
        self._restored_voters = restored_voters
        if of_database:
            self._origin.learn(of_database)
        # The database shows no origin, so the stored one may be stale. But after the first request, a repair
        # may have replaced the restored database. A restored member then keeps the stored origin.
        elif not restored_voters or (of_database is not None and not self._has_request):
            self._origin.discard()
        self._has_own_origin = bool(self._origin.value) and of_database != NO_ORIGIN

    # Learning the ID and the origin.

    def derive(self, committed: Iterable[Entry]) -> None:
        """Derive the ID from the first normal entry with data. Call this before applying the entries."""
        for entry in committed:
            if is_request(entry):
                before = self.lineage
                self.is_deriving = False
                self._id.learn(_digest(entry))
                self._announce_change(before)
                return

    def offer(self, snapshot_index: int, sender: Lineage) -> None:
        """Record the lineage of a snapshot's sender. It takes effect once the snapshot is installed."""
        self._id.offer(snapshot_index, sender.history_id)
        self._origin.offer(snapshot_index, sender.origin or NO_ORIGIN)

    def snapshot_installed(self, index: int) -> None:
        """Adopt the history ID and the origin that came with a snapshot. Keep those that it lacked."""
        before = self.lineage
        self.is_deriving = False
        self._id.snapshot_installed(index)
        self._origin.snapshot_installed(index)
        self._announce_change(before)

    def _announce_change(self, before: Lineage) -> None:
        if self.lineage != before:
            self.on_learned()

    # Peers.

    def refuses(self, peer: Lineage) -> bool:
        """Return whether a peer has a conflicting history ID or origin."""
        return self.lineage.conflicts_with(peer)

    def report_peer(self, member_id: int, peer: Lineage) -> None:
        """Record a peer's lineage, and log an error if this reveals a new conflict."""
        before = self.lineage
        previous = self._peers.pop(member_id, UNKNOWN_LINEAGE)
        if peer != UNKNOWN_LINEAGE:
            self._peers[member_id] = peer
        if peer != previous:
            self._predecessors.discard(member_id)
        if peer.is_strict and peer.origin and before.origin is None and self._restored_voters:
            # This member was restored by etcd or an earlier release, so it has no origin. If it applied the
            # first request before the peer does, the peer would refuse it. So adopt the peer's origin.
            self._origin.learn(peer.origin)
        if not self.refuses(peer):
            self.foreign.pop(member_id, None)
        elif member_id not in self.foreign or peer != previous:
            self.foreign[member_id] = peer.history_id
            self._log_conflict(member_id)
        self._find_predecessors()
        self._announce_change(before)

    def _find_predecessors(self) -> None:
        """Note the refused peers that have no history ID, and whose data provably predates the restore.

        While a majority is newly restored, their cluster has committed nothing, so a peer's data cannot come
        from it. This member stays strict until these peers are replaced. Otherwise it would accept them as
        soon as it has a history ID.
        """
        if self._is_newly_restored and self.foreign:
            restored = 1 + list(self._peers.values()).count(self.lineage)
            if 2 * restored > self._restored_voters:
                self._predecessors = {
                    member_id for member_id, history_id in self.foreign.items() if not history_id
                }

    def is_refused(self, voters: Collection[int]) -> bool:
        """Return whether so many voters are refused that the rest cannot form a quorum."""
        return bool(self.foreign) and 2 * len(self.foreign.keys() & voters) >= len(voters)

    def tick(self, now: float) -> None:
        """Retry failed writes, and log the current conflicts again."""
        if now < self._repeat_at:
            return
        self._repeat_at = now + REPEAT_S
        self._id.retry_write()
        self._origin.retry_write()
        for member_id in self.foreign:
            self._log_conflict(member_id)

    def _log_conflict(self, member_id: int) -> None:
        own = self.lineage
        peer = self._peers[member_id]
        fields = {
            "remote-peer-id": f"{member_id:x}",
            "local-history-id": f"{own.history_id:x}",
            "remote-history-id": f"{peer.history_id:x}",
        }
        cause = CAUSE
        if not (own.history_id and peer.history_id):
            fields["local-origin"] = f"{own.origin or NO_ORIGIN:x}"
            fields["remote-origin"] = f"{peer.origin or NO_ORIGIN:x}"
            cause = RESTORED_HERE if own.is_strict else RESTORED_THERE
        self._log.error(
            "history ID mismatch; this member and its peer refuse each other",
            **fields,
            cause=cause,
            remedy=fit_to_place(REMEDY),
        )


def is_request(entry: Entry) -> bool:
    """Return whether an entry is a normal entry with data."""
    return entry.type is EntryType.NORMAL and bool(entry.data)


def _digest(entry: Entry) -> int:
    return int.from_bytes(hashlib.sha256(entry.data).digest()[:8], "big") or 1
