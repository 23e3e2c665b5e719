"""Invariants of the Raft log and of the stores, checked during a simulation.

The first five invariants come from figure 3 of the Raft paper and its prerequisites. Each is checked at the
earliest point where it could be violated, so that the report contains the event that caused the violation:

- election safety and one vote per term: when a vote is sent, and when a member becomes leader;
- log matching: when Raft first returns an entry to be saved;
- leader completeness: when a member becomes leader;
- state machine safety: when Raft returns an entry to be applied; by then a quorum must have it on disk;
- no term, vote or acknowledgement leaves a member before it is on disk: when a message is sent;
- synced data survives a crash: when a member restarts;
- no request is in the log twice, even a harmless one: when Raft returns the second copy to be applied;
- a read index covers every entry committed before the request: when Raft returns the read index.

Three more invariants concern the stores: each revision has the same records on all members, members at the
same applied index have made the same writes, and each flush stores exactly the writes up to its index.
"""

from typing import TYPE_CHECKING

from etcdpy.raft.messages import MessageType, Role
from etcdpy.server.apply.requests import kind_of
from etcdpy.storage.backend import Bucket

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from etcdpy.raft.messages import Entry, HardState, Message, Ready
    from etcdpy.raft.raw_node import RawNode
    from tests.simulation.database import Database


# How many recent configurations can supply a quorum. A leader can have up to two committed configuration
# changes that it has not applied yet.
CONFIGURATIONS = 3
# These messages carry a term that nobody has entered yet.
_PRE_VOTES = (MessageType.PRE_VOTE, MessageType.PRE_VOTE_RESP)


class Violation(Exception):
    """An invariant was violated. The message names the invariant and the member."""


class DurableLog:
    """The synced part of a member's log: the term of each entry, and the hard state."""

    def __init__(self) -> None:
        self.terms: list[int] = [0]
        self.term = 0
        self.vote = 0

    def save(self, entries: Sequence[Entry], hard_state: HardState | None) -> None:
        """Record that these entries and the hard state have been synced to disk."""
        if entries:
            del self.terms[entries[0].index :]
            self.terms += [entry.term for entry in entries]
        if hard_state is not None:
            self.term = hard_state.term
            self.vote = hard_state.vote

    def has(self, index: int, term: int) -> bool:
        """Return whether the entry is on disk."""
        terms = self.terms
        return index < len(terms) and terms[index] == term


class RaftChecker:
    """Checks the invariants of the Raft log. Members are identified by their ids."""

    def __init__(self, ids: Sequence[int], founding: Sequence[Entry]) -> None:
        self.durable = {id_: DurableLog() for id_ in ids}
        for durable in self.durable.values():
            durable.save(founding, None)
        self.leader_by_term: dict[int, int] = {}
        self.committed: list[Entry | None] = [None, *founding]
        # The configuration history as `(first index, voters)`, oldest first.
        self._configurations = [(len(founding), frozenset(ids))]
        self._votes: dict[tuple[int, int], int] = {}
        self._entries: dict[tuple[int, int], tuple[Entry, int | None]] = {}
        # The term of the last entry of each append, by the leader's term and that entry's index.
        self._appended_terms: dict[tuple[int, int], int] = {}
        self._requests: set[bytes] = set()
        self._history_id = 0
        self._read_floors: dict[bytes, int] = {}
        # For each committed entry, an upper bound on the term in which it was committed.
        self._commit_terms = [0] * len(self.committed)

    def sent(self, sender: int, message: Message) -> None:
        """Check that a member has everything on disk that a message of its own promises."""
        kind = message.type
        if message.term > self.durable[sender].term and kind not in _PRE_VOTES:
            raise Violation(f"{sender:x} sends {kind.name} before term {message.term} is on disk")
        if kind is MessageType.VOTE:
            self._voted(sender, message.term, sender)
        elif kind is MessageType.VOTE_RESP and not message.reject:
            self._voted(sender, message.term, message.to)
        elif kind is MessageType.APP and message.entries:
            last = message.entries[-1]
            self._appended_terms[message.term, last.index] = last.term
        elif kind is MessageType.APP_RESP and not message.reject:
            self._acknowledged(sender, message.term, message.index)

    def _voted(self, voter: int, term: int, candidate: int) -> None:
        known = self._votes.setdefault((voter, term), candidate)
        if known != candidate:
            raise Violation(f"{voter:x} votes for {candidate:x} in term {term}, after {known:x}")
        durable = self.durable[voter]
        # A member that has saved a later term can never vote in this one again.
        if durable.term == term and durable.vote != candidate:
            raise Violation(f"{voter:x} votes for {candidate:x} in term {term} before that is on disk")

    def _acknowledged(self, follower: int, term: int, index: int) -> None:
        durable = self.durable[follower]
        if durable.term > term:
            return  # a later leader may have replaced the entry within the same save
        entry_term = self._appended_terms.get((term, index))
        is_saved = index < len(durable.terms) if entry_term is None else durable.has(index, entry_term)
        if not is_saved:
            raise Violation(f"{follower:x} acknowledges entry {index} in term {term} before it is on disk")

    def read_requested(self, context: bytes) -> None:
        """Record the commit index at the time when a member requests a read index."""
        self._read_floors[context] = len(self.committed) - 1

    def ready(self, node: RawNode, ready: Ready) -> None:
        """Check the entries to save, the entries to apply and the read indexes in a `Ready`."""
        for read in ready.read_states:
            if read.index < (floor := self._read_floors[read.context]):
                raise Violation(f"{node.id:x} gets read index {read.index}, requested after {floor}")
        for entry in ready.entries:
            self._check_matching(node, entry)
        for entry in ready.committed_entries:
            self._check_committed(node, entry)

    def _check_matching(self, node: RawNode, entry: Entry) -> None:
        before = node.term_at(entry.index - 1)
        known, known_before = self._entries.setdefault((entry.index, entry.term), (entry, before))
        if known is not entry and known != entry:
            raise Violation(f"{node.id:x} has {entry}, another member has {known}")
        if before != known_before and before is not None and known_before is not None:
            raise Violation(
                f"{node.id:x} has entry {entry.index} of term {entry.term} after one of term {before}, "
                f"another member after one of term {known_before}"
            )

    def _check_committed(self, node: RawNode, entry: Entry) -> None:
        committed = self.committed
        index = entry.index
        if index < len(committed):
            known = committed[index]
            if known is not entry and known != entry:
                raise Violation(f"{node.id:x} applies {entry}, another member applied {known}")
            return
        if index > len(committed):
            raise Violation(f"{node.id:x} applies entry {index}, but nobody has applied {len(committed)}")
        holders = {id_ for id_, durable in self.durable.items() if durable.has(index, entry.term)}
        # The leader may not have applied the latest configuration changes yet.
        if not any(
            len(holders & voters) > len(voters) // 2 for _, voters in self._configurations[-CONFIGURATIONS:]
        ):
            names = [f"{id_:x}" for id_ in holders]
            raise Violation(f"{node.id:x} applies {entry}, which only {names} have on disk")
        # The entry's data includes the request id, so equal data means a duplicate. Authenticate requests are
        # repeated on purpose.
        if entry.data and entry.data in self._requests and kind_of(entry.data) != "authenticate":
            raise Violation(f"{node.id:x} applies {entry}, whose request is in the log twice")
        self._requests.add(entry.data)
        committed.append(entry)
        self._commit_terms.append(node.term)

    def configured(self, index: int, voters: Iterable[int]) -> None:
        """Record a configuration change that a member has applied."""
        known_index, known = self._configurations[-1]
        new = frozenset(voters)
        if index > known_index and new != known:
            self._configurations.append((index, new))

    def check_history_id(self, member_id: int, history_id: int) -> None:
        """Check that all members report the same history id, ignoring members that have none yet."""
        self._history_id = self._history_id or history_id
        if history_id not in (0, self._history_id):
            raise Violation(f"{member_id:x} has history id {history_id:x}, another {self._history_id:x}")

    def check_flushed_term(self, id_: int, index: int, term: int) -> None:
        """Check that a database has the term of the entry at its consistent index."""
        entry = self.committed[index]
        if entry is not None and entry.term != term:
            raise Violation(f"{id_:x} has flushed index {index} with term {term}, not {entry.term}")

    def check_leader(self, node: RawNode) -> None:
        """Check election safety and leader completeness for a leader."""
        known = self.leader_by_term.get(node.term)
        if known == node.id:
            return
        if known is not None:
            raise Violation(f"{known:x} and {node.id:x} both lead term {node.term}")
        self.leader_by_term[node.term] = node.id
        for index in range(node.first_index, len(self.committed)):
            entry = self.committed[index]
            assert entry is not None, f"entry {index} of {len(self.committed)}"
            if self._commit_terms[index] < node.term and node.term_at(index) != entry.term:
                raise Violation(f"{node.id:x} leads term {node.term} without the committed {entry}")

    def saved_snapshot(self, id_: int, index: int) -> None:
        """Record a snapshot on disk, which replaces all entries up to its index."""
        self.durable[id_].terms = self._committed_terms(index)

    def _committed_terms(self, index: int) -> list[int]:
        return [0, *(entry.term for entry in self.committed[1 : index + 1] if entry is not None)]

    def restarted(self, node: RawNode) -> None:
        """Check that a restarted member still has its synced data."""
        before = self.durable.setdefault(node.id, DurableLog())
        if (node.term, before.vote) != (before.term, before.vote) and node.term < before.term:
            raise Violation(f"{node.id:x} comes back in term {node.term}, it had synced {before.term}")
        if node.term == before.term and before.vote not in (0, node.vote):
            raise Violation(f"{node.id:x} comes back without its vote for {before.vote:x} in {before.term}")
        for index in range(node.first_index, min(len(before.terms), len(self.committed))):
            entry = self.committed[index]
            assert entry is not None, f"entry {index} of {len(self.committed)}"
            if before.terms[index] == entry.term and node.term_at(index) != entry.term:
                raise Violation(f"{node.id:x} comes back without the committed {entry}, which it had synced")
        terms = self._committed_terms(node.first_index - 1)
        terms += [node.term_at(index) or 0 for index in range(node.first_index, node.last_index + 1)]
        before.terms = terms
        before.term = node.term
        before.vote = node.vote


class ProgressChecker:
    """Checks that the term and the commit index of a running member never decrease."""

    __slots__ = ("_checker", "_commit", "_node", "_term", "is_leader")

    def __init__(self, checker: RaftChecker, node: RawNode) -> None:
        self._checker = checker
        self._node = node
        self._term = node.term
        self._commit = node.commit
        self.is_leader = False

    def check_progress(self) -> None:
        """Compare the member's term, role and commit index with their values after its previous event."""
        node = self._node
        term = node.term
        commit = node.commit
        if node.role is Role.LEADER:
            if not self.is_leader or term != self._term:
                self.is_leader = True
                self._checker.check_leader(node)
            elif commit != self._commit and node.term_at(commit) != term:
                # Raft paper, section 5.4.2: an entry from an earlier term can still be overwritten.
                raise Violation(f"{node.id:x} commits {commit} of term {node.term_at(commit)} in term {term}")
        else:
            self.is_leader = False
        if term != self._term:
            if term < self._term:
                raise Violation(f"{node.id:x} goes back from term {self._term} to {term}")
            self._term = term
        if commit != self._commit:
            if commit < self._commit:
                raise Violation(f"{node.id:x} goes back from commit {self._commit} to {commit}")
            if commit > node.last_index:
                raise Violation(f"{node.id:x} has committed {commit} of {node.last_index} entries")
            self._commit = commit


class StoreChecker:
    """Checks that members at the same applied index have equal stores."""

    def __init__(self) -> None:
        self.records: dict[bytes, bytes] = {}
        self.records_of: dict[int, list[bytes]] = {}
        """Maps each revision to the keys of its records in the KEY bucket, in order."""
        self._states: dict[int, tuple[int, int]] = {}
        self._digests: dict[int, int] = {}  # by index, of both applied and flushed states

    def record(self, key: bytes, value: bytes) -> None:
        """Check that a record written to the KEY bucket matches what other members wrote."""
        known = self.records.setdefault(key, value)
        if known is value:
            names = self.records_of.setdefault(int.from_bytes(key[:8], "big"), [])
            if key not in names:
                names.append(key)
        if known is not value and known != value:
            raise Violation(f"revision {int.from_bytes(key[:8], 'big')} is {value!r}, elsewhere {known!r}")

    def revision_at(self, index: int) -> int | None:
        """Return the store's revision after entry `index`, or None if it was not recorded."""
        known = self._states.get(index)
        return None if known is None else known[0]

    def flushed(self, id_: int, database: Database) -> None:
        """Check that a flushed database has the writes up to its consistent index, and no others."""
        self._check_digest(id_, "has flushed", database.index, database.digest)
        known = self._states.get(database.index)
        revision = int.from_bytes(max(database.buckets[Bucket.KEY], default=b"")[:8], "big")
        if known is not None and revision > known[0]:
            raise Violation(
                f"{id_:x} has flushed revision {revision} with index {database.index} of {known[0]}"
            )

    def applied(self, id_: int, index: int, revision: int, digest: int) -> None:
        """Check the state of a member that has applied all entries up to `index`."""
        known = self._states.setdefault(index, (revision, digest))
        if known != (revision, digest):
            raise Violation(
                f"at index {index} {id_:x} is at revision {revision} with digest {digest:08x}, "
                f"elsewhere {known[0]} with {known[1]:08x}"
            )
        self._check_digest(id_, "has applied", index, digest)

    def _check_digest(self, id_: int, action: str, index: int, digest: int) -> None:
        known = self._digests.setdefault(index, digest)
        if known != digest:
            raise Violation(f"{id_:x} {action} index {index} with digest {digest:08x}, elsewhere {known:08x}")
