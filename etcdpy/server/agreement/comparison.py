"""Compares this member's data with that of its peers.

While entries are applied, the member with the lower id asks the other once a second for its mark at a common
index. The other asks rarely, unless it hears of a difference. The first marks of two epochs only show how far
apart the running digests are. What was applied before them is covered by one *whole* comparison, which the
member that has started or received a database begins. After that, equal marks prove that all records are
still equal. The digests of accounts and leases cover all of them, so the first marks already compare those.

Marks cover what a member has applied, not what has reached its file. So the same question also compares the
stored checksums of the new revisions. Under load that waits for a quieter time.

Under light but steady writes, and while nothing is in doubt, every second one of these questions is left out.
"""

import math
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final
lazy from pathlib import Path

from etcdpy.server.agreement import ACCOUNTS, KEYS, LEASES
from etcdpy.server.agreement.disagreement import Difference, Disagreement
from etcdpy.server.agreement.hashes import ComputeHash, HashRound
from etcdpy.server.agreement.peer import Gathering, Peer
from etcdpy.server.agreement.standing import Standing
from etcdpy.server.agreement.sum_scans import SumScans
from etcdpy.server.agreement.trail import Trail
from etcdpy.server.interfaces.comparison_messages import Answer, DataReport, Found, Mark, Question, Span, Sums
lazy from etcdpy.server.interfaces.peers import Peers
lazy from etcdpy.server.interfaces.platform import Platform
lazy from etcdpy.server.member.member import Member

type Done = Callable[[], None]

INTERVAL_S: Final = 1.0
RARE_INTERVAL_S: Final = 30.0
# Repeated whole comparisons read a large database no faster than this, on average.
WHOLE_BYTES_PER_S: Final = 10 << 20
# Stored checksums are compared only in intervals with few new entries, and for a limited number of revisions.
# Keeping up with a full load would cost a follower several percent of its CPU time.
QUIET_ENTRIES_MAX: Final = 100
STORED_REVISIONS_MAX: Final = 2000
# A connected peer may be unable to vote, for example because it needs a snapshot. Its vote is awaited for
# this long after a new difference, and after any sign that it is catching up or being compared.
VOTE_S_MAX: Final = 10.0


class Comparison:
    """The comparison task of one member. `CommittedEntries` adds to its `trail`."""

    def __init__(
        self,
        member: Member,
        peers: Peers,
        platform: Platform,
        snap_dir: Path,
        hash_kv: ComputeHash,
        scrub: Callable[[Done], None],
    ) -> None:
        self._member = member
        self._connections = peers.transport
        self._calls = peers.calls
        self._platform = platform
        self._hash_kv = hash_kv
        self._scans = SumScans(member, platform.loop)
        self.trail = Trail(platform.unix_ns(), member.state.backend.consistent_index, member.state)
        stored = Disagreement(platform.files, snap_dir, member.log)
        self._peers: dict[int, Peer] = {}
        self.standing = Standing(member, stored, scrub, lambda: self.trail.applied, self._awaited)
        self._gatherings: list[Gathering] = []
        self._poll_at = 0.0
        self._polled_index = 0
        self._has_just_polled = False  # whether the last interval has compared new entries
        self._is_comparing_whole = False
        self._had_sums = False

    def begin_epoch(self) -> Trail:
        """Continue with a new database, before any entry is applied to it. Return its trail."""
        state = self._member.state
        epoch = max(self._platform.unix_ns(), self.trail.epoch + 1)
        self.trail = Trail(epoch, state.backend.consistent_index, state)
        self._peers = {}
        self.standing.state_replaced()
        return self.trail

    def tick(self, now: float) -> None:
        """Begin the comparisons that are due. Called once per heartbeat interval."""
        if self._member.state.damage.opponents:
            self.standing.update()  # so that a finding is stored at once
        if now < self._poll_at:
            return
        self._poll_at = now + INTERVAL_S
        peers = self.connected_peers()
        self._give_up_lost(peers)
        had_sums, self._had_sums = self._had_sums, self._scans.is_possible
        if self._had_sums and not had_sums:
            for peer in peers:
                peer.forget_lack_of_sums()
        if self._is_comparing_whole:
            self._await_votes(peers)
        is_in_doubt = self.standing.is_in_doubt
        due = [peer for peer in peers if now >= peer.whole_at and self._needs_whole(peer, is_in_doubt)]
        if due and not self._is_comparing_whole:
            self._is_comparing_whole = True
            self.compare_whole(due, partial(self._pause_whole, due), uses_hashes=is_in_doubt)
        new_entries = self.trail.applied - self._polled_index
        is_quiet = new_entries <= QUIET_ENTRIES_MAX
        self._polled_index = self.trail.applied
        is_settled = not is_in_doubt and not self._member.state.damage.opponents
        is_routine = new_entries > 0 and is_quiet and is_settled
        # At a quiet pace, a question in each second would take a twentieth of the members' CPU time.
        is_left_out = is_routine and self._has_just_polled
        self._has_just_polled = is_routine and not is_left_out
        if is_left_out:
            return
        for peer in peers:
            if not peer.is_foreign and self._member.state.damage.has_file:
                self._poll(peer, now, is_in_doubt=is_in_doubt, is_quiet=is_quiet)

    def _poll(self, peer: Peer, now: float, *, is_in_doubt: bool, is_quiet: bool) -> None:
        is_lower = self._member.member_id < peer.id
        is_due = is_lower or peer.answer is None or now >= peer.asked_at + RARE_INTERVAL_S
        has_news = is_in_doubt or (is_due and peer.compared_index < self.trail.applied)

        def ask_for_mark() -> None:
            if has_news and not peer.is_asked:
                self.compare_marks([peer], lambda: None)

        span = self._next_stored_span(peer) if is_lower and is_quiet and not is_in_doubt else None
        if span is None:
            ask_for_mark()
        else:
            self._compare_stored(peer, span, ask_for_mark)

    def connected_peers(self) -> list[Peer]:
        """Return the other members that have a connection to this one."""
        member = self._member
        connected = []
        records = member.state.membership.members
        self._peers = {record.id: self._peers.get(record.id) or Peer(record.id) for record in records}
        for peer in self._peers.values():
            since = self._connections.active_since(peer.id)
            if since != peer.connected_at:
                peer.answer = None
                peer.connected_at = since
            if since is not None:
                connected.append(peer)
        return connected

    def _await_votes(self, peers: Iterable[Peer]) -> None:
        for peer in peers:
            peer.awaited_until = self._member.clock() + VOTE_S_MAX

    def _awaited(self) -> list[int]:
        return [
            peer.id
            for peer in self._peers.values()
            if self._member.clock() < peer.awaited_until
            and self._connections.active_since(peer.id) is not None
        ]

    def _needs_whole(self, peer: Peer, is_in_doubt: bool) -> bool:
        if self.standing.differs_from(peer.id):
            return True
        if is_in_doubt:
            return not peer.is_proven and self.standing.needs_vote_of(peer.id)
        # A member that lacks checksums begins the comparison itself when it has them.
        return peer.needs_whole and peer.has_sums and self._scans.is_possible

    def _pause_whole(self, peers: list[Peer]) -> None:
        now = self._member.clock()
        reading_s = self._member.state.backend.live_bytes / WHOLE_BYTES_PER_S
        self._is_comparing_whole = False
        for peer in peers:
            peer.pause_whole(now, reading_s)

    def _gather(self, peers: list[Peer], begin: Callable[[Peer, Done], None], done: Done) -> None:
        if not peers:
            done()
            return
        gathering = Gathering(peers, done)
        self._gatherings.append(gathering)
        for peer in peers:
            begin(peer, partial(gathering.end, peer))

    def _give_up_lost(self, connected: list[Peer]) -> None:
        """Stop waiting for peers that have gone. A scan has a long timeout, because it may be large."""
        gatherings, self._gatherings = self._gatherings, []
        for gathering in gatherings:
            for peer in [awaited for awaited in gathering.left if awaited not in connected]:
                gathering.end(peer)
        self._gatherings += [gathering for gathering in gatherings if gathering.left]

    def _is_current(self, peer: Peer) -> bool:
        """Return False if a result is late: the database was replaced, or the peer was removed."""
        return self._peers.get(peer.id) is peer and not self._member.is_stopped

    # Answering.

    def answer(self, question: Question, done: Callable[[Answer], None]) -> None:
        """Answer a peer's question."""
        self._hear(question.report)
        trail = self.trail

        def scanned(sums: Sums | None) -> None:
            has_marks = self._member.state.damage.has_file
            mark = trail.mark(min(question.report.applied, trail.applied)) if has_marks else None
            known = self.standing.difference(question.report.member_id)
            is_wrong = known is not None and known.is_confirmed and known.subject != KEYS
            report = self.standing.own_report()
            done(Answer(report, trail.epoch, mark, sums, self._scans.is_possible, is_wrong))

        if question.span is None:
            scanned(None)
            return
        if (peer := self._peers.get(question.report.member_id)) is not None:
            peer.forget_lack_of_sums()
        self._scans.scan(question.span, scanned)

    def _hear(self, report: DataReport) -> None:
        differed = self.standing.differs_from(report.member_id)
        peer = self._peers.get(report.member_id)
        if peer is not None and peer.applied != report.applied:
            peer.applied = report.applied
            self._await_votes([peer])
        self.standing.heard(report)
        if peer is not None and self.standing.differs_from(peer.id) and not differed:
            peer.hurry_whole()
            self._poll_at = 0.0

    # Marks.

    def compare_marks(self, peers: list[Peer], done: Done) -> None:
        """Compare the latest marks that this member has in common with some peers."""
        self._gather(peers, self._ask_for_mark, done)

    def _ask_for_mark(self, peer: Peer, done: Done) -> None:
        def answered(answer: Answer | None) -> None:
            peer.is_asked = False
            peer.answer = answer
            if answer is not None and self._is_current(peer):
                self._compare_mark(peer, answer)
            done()

        peer.is_asked = True
        peer.asked_at = self._member.clock()
        self._calls.compare(peer.id, Question(self.standing.own_report()), answered)

    def _compare_mark(self, peer: Peer, answer: Answer) -> None:
        if answer.epoch != peer.epoch:
            peer.epoch = answer.epoch
            peer.mark = None
            peer.subject = KEYS
            peer.proven_at = -math.inf
            peer.hurry_whole()
        if answer.report is not None:
            self._hear(answer.report)
        theirs = answer.mark if self._member.state.damage.has_file else None
        ours = None if theirs is None else self.trail.mark(theirs.applied)
        if theirs is None or ours is None or ours.applied < peer.compared_index:
            return
        offset = ours.digest - theirs.digest
        has_equal_records = peer.mark is None or offset == peer.offset
        peer.mark = ours
        peer.offset = offset
        peer.subject = _differing_subject(ours, theirs, self.standing.difference(peer.id))
        if subject := peer.subject if has_equal_records else KEYS:
            found = Difference(ours.applied, ours.revision, subject=subject, has_equal_keys=subject != KEYS)
            self._differs(peer, found, is_in_marks=True)
        elif peer.is_proven:
            self.standing.equals(peer.id, ours.applied)

    def _differs(self, peer: Peer, difference: Difference, *, is_in_marks: bool = False) -> None:
        peer.proven_at = -math.inf
        peer.needs_whole = False
        if not difference.has_equal_keys:
            peer.keys_differed_at = max(difference.applied, peer.keys_differed_at)
        known = self.standing.difference(peer.id)
        is_new = known is None or known.gives_way_to(difference)
        if is_new:
            self._poll_at = 0.0  # tell the peer, and ask the others
            self._await_votes(self._peers.values())
            for other in self._peers.values():
                other.hurry_whole()
        if is_new and not is_in_marks:
            # Marks have missed it, so they cannot tell on which side the other members are.
            self.standing.forget_agreements(difference.applied)
            for other in self._peers.values():
                other.proven_at = -math.inf
        self.standing.differs(peer.id, difference)

    def _equals(self, peer: Peer, index: int, revision: int, epoch: int) -> None:
        """Record equal records. Marks go on from there only if they have been compared since before."""
        if not peer.is_foreign:  # equal keys say nothing about accounts and leases, which only marks cover
            index = min(index, peer.compared_index)
            if peer.subject:
                if peer.subject != KEYS and index >= peer.keys_differed_at:
                    self.standing.differs_only_in(peer.id, peer.subject, index)
                return
        if self.standing.equals(peer.id, index):
            peer.needs_whole = False
            peer.stored_revision = revision
            if peer.mark is not None and peer.epoch == epoch:
                peer.proven_at = self._member.clock()

    # Whole comparisons.

    def compare_whole(self, peers: list[Peer], done: Done, *, uses_hashes: bool, spared: int = 0) -> None:
        """Compare all records with some peers.

        Args:
            uses_hashes: whether to read all records if the checksums give no result.
            spared: a member for which that is of no use, because it is far behind.
        """
        undecided: list[Peer] = []
        suspect: dict[Peer, Difference] = {}

        def compare_sums() -> None:
            answered = [peer for peer in peers if peer.answer is not None]
            undecided.extend(answered)
            level = [peer for peer in answered if peer.subject != KEYS and peer.has_sums]
            self._gather(level, partial(self._compare_all_sums, undecided, suspect), compare_hashes)

        def compare_hashes() -> None:
            wanted = [peer for peer in undecided if peer in suspect or (uses_hashes and peer.id != spared)]
            self._compare_hashes(list(filter(_may_have_hash, wanted)), blame_suspects)

        def blame_suspects() -> None:
            # Only HashKV can tell a difference from records that a compaction of etcd has left behind.
            # A damaged member has none, and must not be repaired unless that is safe.
            for peer, difference in suspect.items():
                is_damaged = self._member.state.damage.is_found or not _may_have_hash(peer)
                if is_damaged and peer.answer is not None and self._is_current(peer):
                    self._differs(peer, difference)
            done()

        self.compare_marks(peers, compare_sums)

    def _compare_all_sums(
        self, undecided: list[Peer], suspect: dict[Peer, Difference], peer: Peer, done: Done
    ) -> None:
        mark = peer.mark
        epoch = peer.epoch
        assert mark is not None, "no common revision"

        def compared(ours: Sums | None, theirs: Sums | None) -> None:
            if ours is None or theirs is None:
                pass
            elif ours.recent != theirs.recent:
                undecided.remove(peer)
            elif ours == theirs and ours.compacted is not None:
                undecided.remove(peer)
                self._equals(peer, mark.applied, mark.revision, epoch)
            elif None not in (ours.compacted, theirs.compacted):
                suspect[peer] = Difference(mark.applied, mark.revision, is_in_checksums=True)
            done()

        span = Span(max(self._member.state.store.compact_revision, 0), mark.revision)
        self._compare_sums(peer, mark, span, compared)

    def _next_stored_span(self, peer: Peer) -> Span | None:
        if peer.mark is None or not peer.has_sums or peer.is_summing:
            return None
        compacted = self._member.state.store.compact_revision
        if peer.stored_revision < compacted:  # the records that the compaction has left were not compared
            peer.stored_revision = compacted
            peer.needs_whole = True
        floor = peer.stored_revision
        if peer.wanted_revision <= floor:
            peer.wanted_revision = peer.mark.revision
        end = min(peer.wanted_revision, peer.mark.revision, floor + STORED_REVISIONS_MAX)
        return Span(floor, end, is_whole=False) if floor < end else None

    def _compare_stored(self, peer: Peer, span: Span, otherwise: Done) -> None:
        """Compare a span and the latest marks. Call `otherwise` if this member cannot scan the span yet."""

        def compared(ours: Sums | None, theirs: Sums | None) -> None:
            peer.is_summing = False
            if theirs is not None:
                peer.stored_revision = max(peer.stored_revision, span.revision)
            elif ours is None and self._is_current(peer):
                otherwise()

        assert peer.mark is not None, "no common revision"
        peer.is_summing = True
        self._compare_sums(peer, peer.mark, span, compared)

    def _compare_sums(
        self, peer: Peer, mark: Mark, span: Span, done: Callable[[Sums | None, Sums | None], None]
    ) -> None:
        """Compare the part of a span after its floor. Call `done` with the digests of both members."""
        epoch = peer.epoch

        def scanned(ours: Sums | None) -> None:
            if ours is None or not self._is_current(peer):
                done(None, None)
            else:
                question = Question(self.standing.own_report(), span)
                self._calls.compare(peer.id, question, partial(answered, ours))

        def answered(ours: Sums, answer: Answer | None) -> None:
            is_valid = answer is not None and answer.epoch == epoch and self._is_current(peer)
            theirs = answer.sums if answer is not None and is_valid else None
            if answer is not None and self._is_current(peer):
                peer.answer = answer
                self._compare_mark(peer, answer)
            if theirs is not None and ours.recent != theirs.recent:
                self._differs(peer, Difference(mark.applied, mark.revision, is_in_checksums=True))
            done(ours, theirs)

        self._scans.scan(span, scanned)

    def _compare_hashes(self, peers: list[Peer], done: Done) -> None:
        if not peers:
            done()
            return
        index = self.trail.applied
        epochs = {peer.id: peer.epoch if peer.mark else 0 for peer in peers}

        def ended(hashed: HashRound) -> None:
            for peer in peers:
                theirs = hashed.hashes.get(peer.id)
                if not self._is_current(peer):
                    continue
                if theirs not in (None, hashed.own) or peer.id in hashed.ahead:
                    self._differs(peer, Difference(index, hashed.revision))
                elif theirs is not None and hashed.is_current:
                    self._equals(peer, index, hashed.revision, epochs[peer.id])
                if theirs is not None and peer.is_foreign:
                    self.standing.heard(_foreign_report(peer.id, index, hashed.hashes))
            done()

        member_ids = [peer.id for peer in peers]
        HashRound(self._member, self._hash_kv, self._calls, self._platform.loop, member_ids, ended).start()


def _differing_subject(ours: Mark, theirs: Mark, known: Difference | None) -> str:
    """Return what differs in two marks of one entry, or "". Without a digest, accounts stay as known."""
    if ours.revision != theirs.revision:
        return KEYS
    did_differ = known is not None and known.subject == ACCOUNTS
    if did_differ if theirs.accounts is None else theirs.accounts != ours.accounts:
        return ACCOUNTS
    return "" if theirs.leases in (None, ours.leases) else LEASES


def _may_have_hash(peer: Peer) -> bool:
    """Return whether HashKV is worth asking for: the peer is not damaged, and its revision may be equal."""
    report = None if peer.answer is None else peer.answer.report
    if report is None:
        return peer.is_foreign
    return report.found is Found.NOTHING and (peer.mark is None or peer.subject != KEYS)


def _foreign_report(member_id: int, index: int, hashes: dict[int, int]) -> DataReport:
    """Return the report that a member of etcd would give if it had seen the hashes of a round."""
    same = [
        other
        for other, other_hash in hashes.items()
        if other_hash == hashes[member_id] and other != member_id
    ]
    return DataReport(member_id, index, agreed=dict.fromkeys(same, index))
