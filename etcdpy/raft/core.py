"""State of one Raft member, and the rules that are common to all roles.

`Core.step` first checks the message's term, which may drop the message, trigger a response, or make this
member a follower. It then calls the current role's handler for the message type. The handlers are functions
in `follower`, `election` and `leader`. A role ignores message types for which it has no handler.

Output accumulates until `RawNode.ready` collects it: outgoing messages in `messages`, confirmed reads in
`read_states`, and unsaved or newly committed entries in the log.

Like any other vote, the member's own vote counts only once it is persisted; until then it waits in
`own_votes`. Likewise, its own copy of the log counts toward a quorum only up to `Log.stable`.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from . import early_election, election, follower, leader
from .errors import LogDiverged
from .log import Log
from .messages import (
    CAMPAIGN_TRANSFER,
    LEADER_TYPES,
    ConfState,
    Entry,
    HardState,
    Message,
    MessageType,
    ReadState,
    Role,
    Snapshot,
)
from .read_only import ReadQueue
from .tracker import ProgressTracker

if TYPE_CHECKING:
    from .config import Config

_VOTE_REQUESTS: Final = frozenset({MessageType.VOTE, MessageType.PRE_VOTE})
_WITHOUT_TERM: Final = frozenset({MessageType.PROP, MessageType.READ_INDEX})
_WITH_OWN_TERM: Final = frozenset(
    {MessageType.VOTE, MessageType.VOTE_RESP, MessageType.PRE_VOTE, MessageType.PRE_VOTE_RESP}
)

Handler = Callable[["Core", Message], None]

# The permitted role changes and their causes, enforced by `Core._enter`. A member starts as a follower. Only
# voters campaign, and some messages with a higher term cause no change (see `Core._check_term`).
ROLE_TRANSITIONS: Final[dict[Role, tuple[Role, ...]]] = {
    Role.FOLLOWER: (
        Role.FOLLOWER,  # a higher term
        Role.PRE_CANDIDATE,  # the election timeout
        Role.CANDIDATE,  # the election timeout without pre-vote, TIMEOUT_NOW, or a won early pre-vote
    ),
    Role.PRE_CANDIDATE: (
        Role.FOLLOWER,  # a higher term, a lost pre-vote, or a message from the term's leader
        Role.PRE_CANDIDATE,  # the election timeout
        Role.CANDIDATE,  # a quorum grants the pre-vote
    ),
    Role.CANDIDATE: (
        Role.FOLLOWER,  # a higher term, a lost vote, or a message from the term's leader
        Role.PRE_CANDIDATE,  # the election timeout
        Role.CANDIDATE,  # the election timeout without pre-vote
        Role.LEADER,  # a quorum grants the vote
    ),
    Role.LEADER: (
        Role.FOLLOWER,  # a higher term, or no quorum for an election timeout (CheckQuorum)
    ),
}


class Core:
    """State of one Raft member. The role modules access its attributes; other packages use `RawNode`."""

    def __init__(
        self,
        config: Config,
        hard_state: HardState,
        snapshot: Snapshot,
        conf_state: ConfState,
        entries: list[Entry],
    ) -> None:
        self.config = config
        self.id = config.id
        self.log = Log(snapshot.index, snapshot.term, entries)
        if hard_state.commit > self.log.last_index:
            raise LogDiverged(f"commit {hard_state.commit} is beyond the log's end {self.log.last_index}")
        self.log.committed = max(hard_state.commit, snapshot.index)
        self.snapshot = snapshot  # the newest snapshot, for followers that need compacted entries
        self.restore_configuration(conf_state)

        # A crash between saving entries and saving their term leaves a stale term on disk. The term must
        # never be lower than the last entry's term, and raising it is always safe.
        self.term = max(hard_state.term, self.log.last_term)
        self.vote = hard_state.vote if self.term == hard_state.term else 0

        self.role = Role.FOLLOWER
        self.leader = 0
        self.has_had_leader = False  # set by a leader's message or a won election, and never cleared
        self.abstains = False  # see `RawNode.abstain`
        self.election_elapsed = 0
        self.heartbeat_elapsed = 0
        self.election_timeout = 0  # randomized on each reset

        # Candidate state.
        self.votes: dict[int, bool] = {}
        self.own_votes: list[Message] = []
        self.early = early_election.EarlyElection()

        # Leader state.
        self.transferee = 0
        self.has_sent_timeout_now = False
        self.transfer_elapsed = 0  # a separate timer, so that transfers do not postpone CheckQuorum
        self.pending_conf_index = 0  # until this index is applied, configuration changes are refused
        self.lagging: list[int] = []  # followers that need compacted entries from the caller
        self.reads = ReadQueue()
        self.postponed_reads: list[Message] = []  # reads received before this term's first commit

        # Output.
        self.messages: list[Message] = []
        self.read_states: list[ReadState] = []

        self.become_follower(self.term, 0)

    # ---- time

    def tick(self) -> None:
        if self.early.guard_ticks:
            self.early.guard_ticks -= 1
        if self.role is Role.LEADER:
            leader.tick(self)
        else:
            election.tick(self)

    # ---- messages in

    def step(self, message: Message) -> None:
        is_vote_request = message.type in _VOTE_REQUESTS
        if is_vote_request and message.term >= self.term and early_election.ignores(self, message):
            return
        if message.term != 0 and not self._check_term(message):
            return
        if is_vote_request:
            election.handle_vote_request(self, message)
            return
        handler = _HANDLERS[self.role].get(message.type)
        if handler is not None:
            handler(self, message)

    def _check_term(self, message: Message) -> bool:
        """Apply the term rules (Raft paper 5.1). Return whether the message should be processed further.

        A message that passes has this member's term, except that a pre-vote request or grant may have a
        higher term.
        """
        if message.term > self.term:
            return self._handle_higher_term(message)
        if message.term < self.term:
            self._handle_lower_term(message)
            return False
        return True

    def _handle_higher_term(self, message: Message) -> bool:
        kind = message.type
        if (
            kind in _VOTE_REQUESTS
            and message.context != CAMPAIGN_TRANSFER
            and self._has_leader_lease()
            and not early_election.overrides_lease(self, message)
        ):
            # This member has a live leader, so the candidate was partitioned or removed (Raft thesis 4.2.3).
            self.trace("ignored_vote", candidate=message.from_, candidate_term=message.term)
            return False
        if kind is MessageType.PRE_VOTE or (kind is MessageType.PRE_VOTE_RESP and not message.reject):
            return True  # a pre-vote does not change the term
        self.become_follower(message.term, message.from_ if kind in LEADER_TYPES else 0)
        return True

    def _handle_lower_term(self, message: Message) -> None:
        kind = message.type
        if kind is MessageType.PRE_VOTE:
            # Send the current term to the candidate. Otherwise a candidate with a longer log but a lower term
            # could leave the cluster unable to elect any leader.
            self.send(Message(MessageType.PRE_VOTE_RESP, to=message.from_, term=self.term, reject=True))
        elif kind in (MessageType.APP, MessageType.HEARTBEAT) and (
            self.config.check_quorum or self.config.pre_vote
        ):
            # With pre-vote or CheckQuorum, this member does not campaign against a stale leader, so that
            # leader would never see the higher term. Send the term in a response.
            self.send(Message(MessageType.APP_RESP, to=message.from_))

    def _has_leader_lease(self) -> bool:
        return (
            self.config.check_quorum
            and self.leader != 0
            and self.election_elapsed < self.config.election_ticks
        )

    # ---- messages out

    def send(self, message: Message) -> None:
        message.from_ = message.from_ or self.id
        assert message.to not in (0, self.id), message
        if message.type in _WITH_OWN_TERM:
            assert message.term > 0, message
        elif message.type not in _WITHOUT_TERM:
            message.term = self.term
        self.messages.append(message)

    # ---- roles

    def become_follower(self, term: int, leader_id: int) -> None:
        self._enter(Role.FOLLOWER)
        self._reset(term)
        self.leader = leader_id
        self.trace("became_follower", leader=leader_id)

    def become_pre_candidate(self) -> None:
        """Start a pre-vote, which changes neither the term nor the vote (Raft thesis 9.6)."""
        self._enter(Role.PRE_CANDIDATE)
        self.early.reset()
        self.leader = 0
        self.votes = {}
        self.trace("became_pre_candidate")

    def become_candidate(self) -> None:
        self._enter(Role.CANDIDATE)
        self._reset(self.term + 1)
        self.vote = self.id
        self.trace("became_candidate")

    def become_leader(self) -> None:
        self._enter(Role.LEADER)
        is_early = self.early.is_candidate
        self._reset(self.term)
        self.early.is_candidate = is_early
        self.leader = self.id
        self.has_had_leader = True
        own = self.tracker.progress_by_id[self.id]
        own.become_replicate()
        own.is_active = True
        # Uncommitted entries from earlier leaders may include a configuration change, so treat the last entry
        # as a pending change.
        self.pending_conf_index = self.log.last_index
        self.log.append([Entry(self.term, self.log.last_index + 1)])
        self.trace("became_leader", last_index=self.log.last_index)

    def _enter(self, role: Role) -> None:
        assert role in ROLE_TRANSITIONS[self.role], f"a {self.role.name} cannot become {role.name}"
        self.role = role

    def _reset(self, term: int) -> None:
        assert term >= self.term, (term, self.term)
        if term != self.term:
            self.term = term
            self.vote = 0
        self.leader = 0
        self.election_elapsed = 0
        self.heartbeat_elapsed = 0
        self.election_timeout = self.config.election_ticks + self.config.randrange(self.config.election_ticks)
        self.votes = {}
        self.early.reset()
        self.transferee = 0
        self.has_sent_timeout_now = False
        self.pending_conf_index = 0
        self.lagging.clear()
        self.reads.clear()
        self.postponed_reads.clear()
        for progress in self.tracker.progress_by_id.values():
            progress.reset(self.log.last_index)
        own = self.tracker.progress_by_id.get(self.id)
        if own is not None:
            own.match = self.log.stable

    # ---- configuration

    @property
    def is_promotable(self) -> bool:
        """Whether this member may campaign: it is a voter and has no unsaved snapshot from a leader."""
        return self.id in self.tracker.voters and self.log.pending_snapshot is None

    def switch_configuration(self, tracker: ProgressTracker) -> None:
        """Install the configuration that results from an applied change."""
        self.tracker = tracker
        self.trace("changed_membership", conf_state=tracker.conf_state())
        if self.role is Role.LEADER:
            leader.configuration_changed(self)

    def restore_configuration(self, conf_state: ConfState) -> None:
        """Install a stored configuration, at startup or after a snapshot has replaced the log."""
        self.tracker = ProgressTracker(conf_state, self.log.last_index, self.config.inflight_messages_max)

    def trace(self, event: str, **facts: object) -> None:
        """Report an event to `Config.trace`."""
        if self.config.trace is not None:
            self.config.trace(event, {"id": self.id, "term": self.term, **facts})


_HANDLERS: Final[dict[Role, dict[MessageType, Handler]]] = {
    Role.FOLLOWER: {**follower.HANDLERS, **election.FOLLOWER_HANDLERS},
    Role.PRE_CANDIDATE: election.PRE_CANDIDATE_HANDLERS,
    Role.CANDIDATE: election.CANDIDATE_HANDLERS,
    Role.LEADER: leader.HANDLERS,
}
