"""Corruption checks: compare the members' data hashes, and raise the CORRUPT alarm if they differ.

There are three checks, as in etcd:

- `--corrupt-check-time`: the leader periodically hashes all keys at a revision and compares the result with
  its peers' hashes at the same revision.
- Feature gate CompactHashCheck: the leader compares compaction hashes, since all members compact at the same
  revisions. Each member computes such a hash once, when it is first requested.
- Feature gate InitialCorruptCheck: a member with existing data compares its hash with its peers' at startup,
  and refuses to start if they differ.

Members that do not respond, or that have a different compact revision, are ignored. A member that knows
of damage in its database gives no hash and raises no alarm, because the alarm would stop the healthy members.
"""

from collections.abc import Callable, Mapping

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.apply.alarms import CORRUPT
lazy from etcdpy.server.interfaces.peers import PeerHash, PeerRequests
lazy from etcdpy.server.member.member import Member
lazy from etcdpy.server.tasks.hashing import Hashing
lazy from etcdpy.state.mvcc import HashKV

type PeerHashes = Mapping[int, PeerHash | None]


class DataInconsistent(Exception):
    """This member's data differs from its peers' at the same revision. The message matches etcd's."""


def check_before_start(
    member: Member, peers: PeerRequests, hashing: Hashing, done: Callable[[Exception | None], None]
) -> None:
    """Compare this member's hash with its peers' hashes. Call `done` with the error, or None."""

    def hashed(ours: HashKV | None, error: Exception | None) -> None:
        if ours is None:
            done(None if member.state.damage.is_found else error)
        else:
            peers.fetch_hashes(ours.revision, lambda hashes: compare(ours, hashes))

    def compare(ours: HashKV, hashes: PeerHashes) -> None:
        differing = []
        for member_id, theirs in sorted(hashes.items()):
            peer = {"remote-peer-id": f"{member_id:x}", "revision": ours.revision}
            if theirs is None:
                member.log.warn("failed to get hash values from remote peer", **peer)
            elif theirs.hash != ours.hash and theirs.compact_revision != ours.compact_revision:
                member.log.warn("found different compact revision values from remote peer", **peer)
            elif theirs.hash != ours.hash:
                member.log.warn("found different hash values from remote peer", **peer)
                differing.append(member_id)
        reason = f"{member.member_id:x} found data inconsistency with peers"
        done(DataInconsistent(reason) if differing else None)

    hashing.hash_kv(0, hashed)


class CorruptionMonitor:
    """Runs the periodic checks while this member is the leader."""

    def __init__(self, member: Member, peers: PeerRequests, hashing: Hashing) -> None:
        config = member.config
        self._member = member
        self._peers = peers
        self._hashing = hashing
        self._interval_s = config.corrupt_check_time_s
        self._compact_interval_s = (
            config.compact_hash_check_time_s if config.features["CompactHashCheck"] else 0.0
        )
        self._due_at = 0.0
        self._compact_due_at = 0.0
        self._is_checking = False
        self._checked_revision = 0  # revision of the newest compaction whose check was conclusive

    def tick(self, now: float) -> None:
        """Start a check if one is due. Called at each housekeeping."""
        if self._is_checking or not self._member.is_leader:
            return
        if self._interval_s:
            self._due_at = self._due_at or now + self._interval_s
            if now >= self._due_at:
                self._due_at = now + self._interval_s
                self._check_all()
                return
        if self._compact_interval_s:
            self._compact_due_at = self._compact_due_at or now + self._compact_interval_s
            if now >= self._compact_due_at:
                self._compact_due_at = now + self._compact_interval_s
                self._check_compactions()

    def _fetch_hashes(self, revision: int, done: Callable[[HashKV, PeerHashes], None]) -> None:
        """Call `done` with this member's hash and its peers' hashes. On an error, end the check instead."""

        def hashed(ours: HashKV | None, error: Exception | None) -> None:
            if ours is None:
                self._is_checking = False
                self._member.log.warn("failed to hash the keys", error=error)
            else:
                self._peers.fetch_hashes(ours.revision, lambda hashes: done(ours, hashes))

        self._hashing.hash_kv(revision, hashed)

    # Periodic check of all keys.

    def _check_all(self) -> None:
        self._is_checking = True
        self._fetch_hashes(0, self._confirm)

    def _confirm(self, ours: HashKV, hashes: PeerHashes) -> None:
        def confirmed(error: Exception | None) -> None:
            self._is_checking = False
            if error is None and self._member.is_leader:
                self._compare(ours, hashes)

        # Wait until this member has applied every entry that its peers may have applied.
        self._member.confirm_read(confirmed)

    def _compare(self, ours: HashKV, hashes: PeerHashes) -> None:
        store = self._member.state.store
        for member_id, theirs in sorted(hashes.items()):
            if theirs is None:
                continue
            ahead = theirs.revision > store.revision or theirs.compact_revision > store.compact_revision
            differs = theirs.compact_revision == ours.compact_revision and theirs.hash != ours.hash
            if ahead or differs:
                self._raise_alarm(member_id, ours.revision)
                return

    # Compaction hash check.

    def _check_compactions(self) -> None:
        revisions = self._member.state.store.compactor.hashes.comparable_revisions
        self._check_newest([revision for revision in revisions if revision > self._checked_revision])

    def _check_newest(self, revisions: list[int]) -> None:
        """Compare hashes at the newest of `revisions`, or at an older revision if a peer lacks that hash."""
        self._is_checking = bool(revisions) and self._member.is_leader
        if not self._is_checking:
            return

        def answered(ours: HashKV, hashes: PeerHashes) -> None:
            self._check_newest([] if self._compare_compaction(ours, hashes) else revisions[:-1])

        self._fetch_hashes(revisions[-1], answered)

    def _compare_compaction(self, ours: HashKV, hashes: PeerHashes) -> bool:
        """Raise alarms for mismatching members. Return True on a mismatch or if all peers were compared."""
        comparable = {
            member_id: theirs.hash
            for member_id, theirs in hashes.items()
            if theirs is not None and theirs.compact_revision == ours.compact_revision
        }
        by_hash: dict[int, list[int]] = {ours.hash: [self._member.member_id]}
        for member_id, digest in sorted(comparable.items()):
            by_hash.setdefault(digest, []).append(member_id)
        if len(by_hash) > 1:
            self._raise_alarms(by_hash, len(hashes) + 1, ours.revision)
            self._checked_revision = ours.revision
            return True
        log = self._member.log
        fields = {"number-of-peers-checked": len(comparable), "revision": ours.revision}
        if len(comparable) < len(hashes):
            log.warn("skipped revision in compaction hash check; was not able to check all peers", **fields)
            return False
        log.info("successfully checked hash on whole cluster", **fields)
        self._checked_revision = ours.revision
        return True

    def _raise_alarms(self, by_hash: Mapping[int, list[int]], members: int, revision: int) -> None:
        """Raise an alarm for each member whose hash differs from the majority's."""
        quorum = members // 2 + 1
        majority = next((digest for digest, ids in by_hash.items() if len(ids) >= quorum), None)
        if majority is None:
            # Without a majority, there is no way to tell which members are corrupt.
            self._raise_alarm(0, revision)
            return
        for digest, ids in by_hash.items():
            for member_id in ids if digest != majority else ():
                self._raise_alarm(member_id, revision)

    def _raise_alarm(self, member_id: int, revision: int) -> None:
        if self._member.state.damage.is_found:
            return
        self._member.log.error("found hash mismatch", **{"peer-id": f"{member_id:x}", "revision": revision})
        if (CORRUPT, member_id) in self._member.state.alarms.active:
            return
        alarm = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=member_id, alarm=CORRUPT)
        self._member.propose_as_leader("alarm", alarm)
