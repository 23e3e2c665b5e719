"""`RawNode`, the interface of the raft package. Input is method calls; output is one `Ready` at a time.

The package does no I/O and reads no clock, so that tests can reproduce every sequence of events. A `Ready`
lists the I/O that the caller has to do instead.

The caller calls `ready()`, saves, sends and applies the result, and then calls `advance(ready)`. In between
it may call `step`, `propose` and `tick`, so messages do not wait for the disk. Their effects appear in the
next `Ready`.

The member's own vote and its own copy of entries count only after `advance` confirms that they are saved. A
single-voter cluster therefore needs no special case.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from . import codec, early_election, election, leader
from .confchange import change_configuration
from .config import Config
from .core import Core
from .errors import MalformedMessage, ProposalDropped
from .messages import (
    FORWARDED_TYPES,
    LOCAL_TYPES,
    RESPONSE_TYPES,
    ConfChange,
    ConfChangeType,
    ConfState,
    Entry,
    EntryType,
    HardState,
    Message,
    MessageType,
    Ready,
    Role,
    Snapshot,
    SoftState,
)
from .tracker import ProgressState

__all__ = ["Config", "FollowerStatus", "RawNode", "Status"]


@dataclass(slots=True, frozen=True)
class FollowerStatus:
    """Progress of one member, as its leader sees it."""

    match: int
    next: int
    state: ProgressState
    is_learner: bool
    is_active: bool
    silent_ticks: int
    is_paused: bool
    pending_snapshot: int
    inflight_messages: int


@dataclass(slots=True, frozen=True)
class Status:
    """State of a member. `progress_by_id` is empty unless the member is the leader."""

    id: int
    term: int
    vote: int
    leader: int
    role: Role
    commit: int
    applied: int
    transferee: int
    conf_state: ConfState
    progress_by_id: Mapping[int, FollowerStatus] = field(default_factory=dict)


class RawNode:
    """One Raft member. Not thread-safe."""

    def __init__(
        self,
        config: Config,
        *,
        hard_state: HardState | None = None,
        snapshot: Snapshot | None = None,
        entries: Iterable[Entry] = (),
        applied: int = 0,
        conf_state: ConfState | None = None,
    ) -> None:
        """Start a member from its saved state. With no state, it waits for a leader to send a configuration.

        Args:
            snapshot: the newest snapshot. Its data may be missing.
            entries: the entries after the snapshot.
            applied: index of the last entry in the store. Entries up to it are normally not returned again.
                However, the saved commit index is not fsynced and may be lower. Entries after that index are
                returned again once a quorum has confirmed them.
            conf_state: the configuration as of `applied`. Required if `applied` is after the snapshot.
        """
        hard_state = hard_state or HardState()
        snapshot = snapshot or Snapshot(0, 0, ConfState())
        self._core = Core(config, hard_state, snapshot, conf_state or snapshot.conf_state, list(entries))
        self.lagging_followers = self._core.lagging
        """Followers that need compacted entries (see `Config.has_compacted_entries`). Read-only."""
        log = self._core.log
        log.applied = max(min(applied, log.committed), snapshot.index)
        log.applying = log.applied
        self._outstanding: Ready | None = None
        """The `Ready` that the caller is processing. There is at most one, from `ready` until `advance`."""
        self._outstanding_votes: list[Message] = []
        """This member's votes for itself in that `Ready`. They count only once they are saved."""
        # The soft and hard state as last returned in a `Ready`. The next one has them only if they differ.
        self._soft_state = SoftState(self._core.leader, self._core.role)
        self._hard_state = HardState(hard_state.term, hard_state.vote, hard_state.commit)

    # ---- input

    def tick(self) -> None:
        """Advance the time by one tick."""
        self._core.tick()

    def abstain(self, abstains: bool) -> None:
        """Neither campaign nor vote. This has no effect once the member has had a leader since its start."""
        self._core.abstains = abstains

    def campaign(self) -> None:
        """Campaign now instead of after the election timeout."""
        election.campaign(self._core)

    def step(self, message: Message) -> None:
        """Process a message from another member. It must have passed `codec.check_message`."""
        core = self._core
        if message.type in LOCAL_TYPES or message.from_ == 0:
            return
        if message.from_ == core.id and message.type not in FORWARDED_TYPES:
            return
        if message.type in RESPONSE_TYPES and message.from_ not in core.tracker.progress_by_id:
            return
        try:
            core.step(message)
        except (ProposalDropped, MalformedMessage) as reason:
            core.trace("dropped_proposal", from_=message.from_, reason=str(reason))

    def propose(self, datas: Sequence[bytes]) -> int:
        """Propose entries, and return the current term. Either all are accepted or none are.

        Raises:
            ProposalDropped: no leader can accept them now.
        """
        assert datas, "nothing proposed"
        if self._core.role is Role.LEADER:
            leader.propose(self._core, datas)
        else:
            self._propose([Entry(0, 0, EntryType.NORMAL, data) for data in datas])
        return self._core.term

    def propose_conf_change(self, change: ConfChange) -> None:
        """Propose a configuration change. A leader that rejects it appends a no-op entry instead."""
        self._propose([Entry(0, 0, EntryType.CONF_CHANGE, codec.encode_conf_change(change))])

    def _propose(self, entries: list[Entry]) -> None:
        core = self._core
        if core.leader == 0 or core.role in (Role.CANDIDATE, Role.PRE_CANDIDATE):
            raise ProposalDropped(f"no leader in term {core.term}")
        core.step(Message(MessageType.PROP, from_=core.id, entries=entries))

    def apply_conf_change(self, change: ConfChange) -> ConfState:
        """Apply a committed configuration change and return the new configuration.

        Call this when its entry is applied. A change with node ID 0 has no effect.
        """
        core = self._core
        core.switch_configuration(change_configuration(core.tracker, change, core.log.last_index))
        return core.tracker.conf_state()

    def adopt_configuration(self, conf_state: ConfState) -> None:
        """Switch to the configuration of a later committed entry, as a restart with that state would.

        A repair installs a peer's database without changing the log. That database may already contain
        configuration changes that this member has not applied.
        """
        core = self._core
        changes = [ConfChange(ConfChangeType.ADD_NODE, id_) for id_ in conf_state.voters]
        changes += [ConfChange(ConfChangeType.ADD_LEARNER_NODE, id_) for id_ in conf_state.learners]
        removed = set(core.tracker.progress_by_id).difference(conf_state.voters, conf_state.learners)
        tracker = core.tracker
        for change in changes + [ConfChange(ConfChangeType.REMOVE_NODE, id_) for id_ in sorted(removed)]:
            tracker = change_configuration(tracker, change, core.log.last_index)
        core.switch_configuration(tracker)

    def read_index(self, context: bytes) -> None:
        """Request the index that a linearizable read must wait for. The result arrives as a `ReadState`.

        The request may be lost, so the caller has to retry.
        """
        self._core.step(Message(MessageType.READ_INDEX, entries=[Entry(0, 0, EntryType.NORMAL, context)]))

    def read_index_alone(self) -> int:
        """Return the read index if this leader is the only voter. If this returns 0, use `read_index`.

        A leader normally asks a quorum whether it still leads, but an only voter cannot have been replaced.
        It must still have committed an entry in its own term, because its commit index may be outdated until
        then.
        """
        core = self._core
        log = self._core.log
        if core.role is not Role.LEADER or not core.tracker.is_only_voter(core.id):
            return 0
        return log.committed if log.term_at(log.committed) == core.term else 0

    def transfer_leader(self, id_: int) -> None:
        """Try to make another voter the leader."""
        self._core.step(Message(MessageType.TRANSFER_LEADER, from_=id_))

    def forget_leader(self) -> None:
        """Forget the leader without campaigning, so that others can win a pre-vote at once."""
        self._core.step(Message(MessageType.FORGET_LEADER))

    def forget_silent_leader(self) -> None:
        """Forget a leader that has sent nothing for an election timeout.

        A voter forgets its leader when it campaigns. A learner never campaigns, so it would report the old
        leader for as long as it is cut off.
        """
        if self._core.election_elapsed >= self._core.config.election_ticks:
            self.forget_leader()

    def report_leader_gone(self, is_gone: bool) -> None:
        """Report whether the leader's process is gone. Call this before each tick and early vote request."""
        early_election.report(self._core, is_gone)

    def report_unreachable(self, id_: int) -> None:
        """Report that the transport lost messages to a member."""
        if self._core.role is Role.LEADER:
            leader.report_unreachable(self._core, id_)

    def report_snapshot(self, id_: int, ok: bool) -> None:
        """Report the result of sending a snapshot. Replication to the member is paused until then."""
        if self._core.role is Role.LEADER:
            leader.report_snapshot(self._core, id_, ok=ok)

    # ---- output

    def has_ready(self) -> bool:
        """Whether `ready()` would return anything. False while a `Ready` is outstanding."""
        if self._outstanding is not None:
            return False
        core = self._core
        log = self._core.log
        hard_state = self._hard_state
        return (
            bool(core.messages or core.own_votes or core.read_states)
            or log.stable < log.last_index
            or log.applying < log.committed  # also true while a received snapshot is unsaved
            or log.committed != hard_state.commit
            or core.term != hard_state.term
            or core.vote != hard_state.vote
            or core.leader != self._soft_state.leader
            or core.role is not self._soft_state.role
        )

    def ready(self) -> Ready:
        """Return everything that has to be saved, sent and applied now."""
        assert self._outstanding is None, "advance() comes before the next ready()"
        core = self._core
        log = self._core.log
        ready = Ready(messages=core.messages, read_states=core.read_states, snapshot=log.pending_snapshot)
        core.messages = []
        core.read_states = []
        self._outstanding_votes, core.own_votes = core.own_votes, []
        if log.stable < log.last_index:
            ready.entries = log.unstable_entries()
        if ready.snapshot is not None:
            log.applying = ready.snapshot.index
        elif log.applying < log.committed:
            ready.committed_entries = log.entries_from(
                log.applying + 1, log.committed, core.config.committed_bytes_max
            )
            log.applying = ready.committed_entries[-1].index
        if core.leader != self._soft_state.leader or core.role is not self._soft_state.role:
            ready.soft_state = SoftState(core.leader, core.role)
            self._soft_state = ready.soft_state
        ready.must_sync = bool(ready.entries) or ready.snapshot is not None
        old = self._hard_state
        if log.committed != old.commit or core.term != old.term or core.vote != old.vote:
            assert log.committed >= old.commit, f"the commit index fell from {old.commit} to {log.committed}"
            assert core.vote == old.vote or not old.vote or core.term > old.term, f"two votes in {core.term}"
            # Outgoing messages rely on the term and vote, so changes to them need an fsync. The commit index
            # needs none, as the next leader resends it. The exception is the commit of a configuration
            # change: if it were lost, then after two more changes the old and new majorities might not
            # overlap.
            ready.must_sync = (
                ready.must_sync
                or core.term != old.term
                or core.vote != old.vote
                or log.has_conf_change(old.commit + 1, log.committed)
            )
            ready.hard_state = HardState(core.term, core.vote, log.committed)
            self._hard_state = ready.hard_state
        self._outstanding = ready
        return ready

    def advance(self, ready: Ready, applied: int | None = None) -> None:
        """Report that everything in `ready` was saved and sent.

        Args:
            applied: the last applied index. Defaults to the last committed entry in `ready`. Use `applied_to`
                to report entries that are applied later.
        """
        assert ready is self._outstanding, "advance() takes the Ready that is outstanding"
        self._outstanding = None
        core = self._core
        log = self._core.log
        if ready.snapshot is not None:
            log.snapshot_saved(ready.snapshot)
            log.applied_to(ready.snapshot.index)
        if ready.entries:
            log.stable_to(ready.entries[-1].index, ready.entries[-1].term)
        if applied is None:
            applied = ready.committed_entries[-1].index if ready.committed_entries else 0
        if applied > log.applied:
            log.applied_to(applied)
        for vote in self._outstanding_votes:
            core.step(vote)
        self._outstanding_votes = []
        if core.role is Role.LEADER:
            own = core.tracker.progress_by_id.get(core.id)
            has_saved = own is not None and own.match < log.stable and own.maybe_update(log.stable)
            if has_saved and leader.maybe_commit(core):
                leader.broadcast_append(core)

    def applied_to(self, index: int) -> None:
        """Report that the committed entries up to `index` were applied."""
        self._core.log.applied_to(index)

    # ---- snapshots and compaction

    @property
    def has_unsaved_snapshot(self) -> bool:
        """Whether a snapshot from the leader has replaced the log but is not yet reported as saved."""
        return self._core.log.pending_snapshot is not None

    @property
    def has_compacted_entries(self) -> bool:
        """Whether the leader tries sending compacted entries before it falls back to a snapshot."""
        return self._core.config.has_compacted_entries

    def create_snapshot(self, index: int, conf_state: ConfState) -> Snapshot:
        """Register a snapshot of the state up to `index`, for followers that need compacted entries."""
        core = self._core
        if index <= core.snapshot.index:
            return core.snapshot
        term = core.log.term_at(index)
        assert index <= core.log.applied, (index, core.log.applied)
        assert term is not None, (index, core.log.first_index, core.log.last_index)
        core.snapshot = Snapshot(index, term, conf_state)
        return core.snapshot

    def compact(self, index: int) -> None:
        """Remove the entries up to `index`, which the newest snapshot must cover."""
        core = self._core
        assert index <= core.snapshot.index, (index, core.snapshot.index)
        if index >= core.log.first_index:
            core.log.compact_to(index)

    def next_lagging_follower(self) -> tuple[int, int] | None:
        """Return the ID of a follower that needs compacted entries, and the index just before those entries.

        The caller may follow up with `send_compacted_entries` or `send_snapshot`, but must do so before
        passing any other input to the node.
        """
        return leader.next_lagging(self._core)

    def send_compacted_entries(self, id_: int, previous_term: int, entries: list[Entry]) -> None:
        """Send a lagging follower its next entries. `previous_term` is the term of the preceding entry."""
        leader.send_compacted(self._core, id_, previous_term, entries)

    def send_snapshot(self, id_: int) -> None:
        """Send a lagging follower a snapshot, because its next entries are not available."""
        leader.maybe_send_snapshot(self._core, id_, self._core.tracker.progress_by_id[id_])

    # ---- state

    @property
    def id(self) -> int:
        return self._core.id

    @property
    def term(self) -> int:
        return self._core.term

    @property
    def vote(self) -> int:
        return self._core.vote

    @property
    def leader(self) -> int:
        return self._core.leader

    @property
    def role(self) -> Role:
        return self._core.role

    @property
    def is_elected_early(self) -> bool:
        """Whether this member is the leader and was elected before the election timeout expired."""
        return self._core.role is Role.LEADER and self._core.early.is_candidate

    @property
    def has_had_leader(self) -> bool:
        """Whether this member has known a leader since its start, even one that no `Ready` has reported."""
        return self._core.has_had_leader

    @property
    def has_recent_leader(self) -> bool:
        """Whether a leader was active within the election timeout. A learner keeps `leader` after that."""
        return self.leader != 0 and self._core.election_elapsed < self._core.config.election_ticks

    @property
    def is_leader_without_transfer(self) -> bool:
        """Whether this member is the leader, and has sent no TIMEOUT_NOW in this term.

        TIMEOUT_NOW tells the target of a transfer to campaign at once, so it may take over at any time.
        """
        return self._core.role is Role.LEADER and not self._core.has_sent_timeout_now

    @property
    def sent_round(self) -> int:
        """The number of the latest heartbeat round that this member has started, in any term."""
        return self._core.reads.sent_round

    @property
    def confirmed_round(self) -> int:
        """The latest heartbeat round that a quorum has echoed. No newer leader existed when it began."""
        return self._core.reads.confirmed_round

    @property
    def takes_proposals(self) -> bool:
        """Whether a proposal would be accepted: there is a leader, and no transfer."""
        core = self._core
        return core.leader != 0 and core.transferee == 0

    @property
    def commit(self) -> int:
        return self._core.log.committed

    @property
    def applied(self) -> int:
        return self._core.log.applied

    @property
    def first_index(self) -> int:
        return self._core.log.first_index

    @property
    def last_index(self) -> int:
        return self._core.log.last_index

    @property
    def saved_index(self) -> int:
        return self._core.log.stable

    @property
    def log_bytes(self) -> int:
        """Size of the entries in memory."""
        return self._core.log.size_bytes

    def find_compaction_index(self, bytes_max: int, index_max: int | None = None) -> int:
        """Return the lowest compaction index that leaves at most `bytes_max` bytes, or else `index_max`."""
        return self._core.log.find_compaction_index(bytes_max, index_max)

    @property
    def conf_state(self) -> ConfState:
        return self._core.tracker.conf_state()

    @property
    def snapshot(self) -> Snapshot:
        """The newest snapshot, with index 0 if there is none."""
        return self._core.snapshot

    @property
    def is_alone(self) -> bool:
        """Whether this member is the only voter."""
        return self._core.tracker.is_only_voter(self._core.id)

    def entries(self, low: int, high: int) -> list[Entry]:
        """Return the entries `low` to `high`, which must be in the log."""
        return self._core.log.entries(low, high)

    def term_at(self, index: int) -> int | None:
        """Return the term of an entry, or None if it is compacted or does not exist yet."""
        return self._core.log.term_at(index)

    def status(self) -> Status:
        core = self._core
        tracker = self._core.tracker
        followers = tracker.progress_by_id.items() if core.role is Role.LEADER else ()
        return Status(
            id=core.id,
            term=core.term,
            vote=core.vote,
            leader=core.leader,
            role=core.role,
            commit=core.log.committed,
            applied=core.log.applied,
            transferee=core.transferee,
            conf_state=tracker.conf_state(),
            progress_by_id={
                id_: FollowerStatus(
                    match=progress.match,
                    next=progress.next,
                    state=progress.state,
                    is_learner=id_ in tracker.learners,
                    is_active=progress.is_active,
                    silent_ticks=progress.silent_ticks,
                    is_paused=progress.is_paused,
                    pending_snapshot=progress.pending_snapshot,
                    inflight_messages=len(progress.inflights),
                )
                for id_, progress in followers
            },
        )
