"""What is wrong with one database, and what the member may still do with it.

One state machine covers damage that the member has found, data that its peers contradict, and a flush that
hangs. `TRANSITIONS` has every permitted change. Damage takes precedence over the other two, and being
outvoted over a stall.

    phase             reads           writes          entries
    ----------------  --------------  --------------  -----------------------------------
    HEALTHY           served          served          applied
    STALLED           served          wait            applied, as far as memory allows
    READ_ONLY         served          refused         the same
    OUTVOTED          refused         refused         applied
    DAMAGED           refused         refused         applied
    PULLING           refused         refused         wait for the requested database
    LAST_COPY         what is intact  what is intact  applied
    HALTED            refused         refused         never applied to this database
    HALTED_PULLING    refused         refused         the same
    HALTED_LAST_COPY  fail            fail            the same

`server.repair.damage_guard` turns the phase into answers for clients, and `server.repair` acts on it.
"""

from enum import Enum, IntEnum, auto
from typing import Final

from etcdpy.state.mvcc.errors import FINDINGS_MAX, Finding

# The peer port's routes for a member's `Health`, and for requesting its database.
DAMAGE_PATH: Final = "/etcdpy/damage"
REPAIR_PATH: Final = "/etcdpy/repair"
# The `context` of a snapshot message that carries a database for a repair. Raft never sees such a message.
REPAIR_CONTEXT: Final = b"repair"


class Health(IntEnum):
    """What a member tells its peers about its database, best first. Only the names are sent.

    UNKNOWN is that of etcd. DISPUTED data differs from a peer's, and it is not known which is right. BEHIND
    is a healthy database that lacks entries which the asking member had applied before it found its damage,
    such as that of a new learner.
    """

    HEALTHY = auto()
    UNKNOWN = auto()
    DAMAGED = auto()
    DISPUTED = auto()
    STALLED = auto()
    OUTVOTED = auto()
    HALTED = auto()
    BEHIND = auto()


class Phase(Enum):
    """The states of the machine. The module's docstring says what each one allows."""

    HEALTHY = auto()
    STALLED = auto()  # a flush hangs and holds back writes
    READ_ONLY = auto()  # stalled, and a healthy member can take the writes
    OUTVOTED = auto()  # other voters have other data, and either are a majority or none can form
    DAMAGED = auto()  # only records are damaged, which every read of them notices
    PULLING = auto()  # a database has been requested; it must not be older than what this member has applied
    LAST_COPY = auto()  # no reachable member is healthy
    HALTED = auto()  # the outcome of an entry could depend on the damage; a part of it may be applied
    HALTED_PULLING = auto()
    HALTED_LAST_COPY = auto()


class PhaseTrigger(Enum):
    """The reason for a change of the phase."""

    FINDING = auto()
    HALT = auto()
    CLEAN_PASS = auto()  # the scrubber has read everything, and found nothing
    HEALTHY_PEER = auto()
    NO_HEALTHY_PEER = auto()
    PULL = auto()
    STOP_PULLING = auto()
    OUTVOTED = auto()
    NOT_OUTVOTED = auto()
    STALL = auto()
    FLUSHED = auto()


# Every permitted transition: phase -> cause -> next phase. `Damage.move` enforces it. Nothing leads out of
# the halted phases, because a replacement database gets a new `Damage` object.
TRANSITIONS: Final[dict[Phase, dict[PhaseTrigger, Phase]]] = {
    Phase.HEALTHY: {
        PhaseTrigger.FINDING: Phase.DAMAGED,
        PhaseTrigger.OUTVOTED: Phase.OUTVOTED,
        PhaseTrigger.STALL: Phase.STALLED,
    },
    Phase.STALLED: {
        PhaseTrigger.FINDING: Phase.DAMAGED,
        PhaseTrigger.OUTVOTED: Phase.OUTVOTED,
        PhaseTrigger.HEALTHY_PEER: Phase.READ_ONLY,
        PhaseTrigger.NO_HEALTHY_PEER: Phase.STALLED,
        PhaseTrigger.FLUSHED: Phase.HEALTHY,
    },
    Phase.READ_ONLY: {
        PhaseTrigger.FINDING: Phase.DAMAGED,
        PhaseTrigger.OUTVOTED: Phase.OUTVOTED,
        PhaseTrigger.HEALTHY_PEER: Phase.READ_ONLY,
        PhaseTrigger.NO_HEALTHY_PEER: Phase.STALLED,
        PhaseTrigger.FLUSHED: Phase.HEALTHY,
    },
    Phase.OUTVOTED: {
        PhaseTrigger.FINDING: Phase.DAMAGED,
        PhaseTrigger.NOT_OUTVOTED: Phase.HEALTHY,
    },
    Phase.DAMAGED: {
        PhaseTrigger.HALT: Phase.HALTED,
        PhaseTrigger.CLEAN_PASS: Phase.HEALTHY,
        PhaseTrigger.HEALTHY_PEER: Phase.DAMAGED,
        PhaseTrigger.NO_HEALTHY_PEER: Phase.LAST_COPY,
        PhaseTrigger.PULL: Phase.PULLING,
    },
    Phase.PULLING: {
        PhaseTrigger.HALT: Phase.HALTED_PULLING,
        PhaseTrigger.HEALTHY_PEER: Phase.PULLING,
        PhaseTrigger.STOP_PULLING: Phase.DAMAGED,
    },
    Phase.LAST_COPY: {
        PhaseTrigger.HALT: Phase.HALTED_LAST_COPY,
        PhaseTrigger.CLEAN_PASS: Phase.HEALTHY,
        PhaseTrigger.HEALTHY_PEER: Phase.DAMAGED,
        PhaseTrigger.NO_HEALTHY_PEER: Phase.LAST_COPY,
        PhaseTrigger.OUTVOTED: Phase.DAMAGED,
    },
    Phase.HALTED: {
        PhaseTrigger.HEALTHY_PEER: Phase.HALTED,
        PhaseTrigger.NO_HEALTHY_PEER: Phase.HALTED_LAST_COPY,
        PhaseTrigger.PULL: Phase.HALTED_PULLING,
    },
    Phase.HALTED_PULLING: {
        PhaseTrigger.HEALTHY_PEER: Phase.HALTED_PULLING,
        PhaseTrigger.STOP_PULLING: Phase.HALTED,
    },
    Phase.HALTED_LAST_COPY: {
        PhaseTrigger.HEALTHY_PEER: Phase.HALTED,
        PhaseTrigger.NO_HEALTHY_PEER: Phase.HALTED_LAST_COPY,
        PhaseTrigger.OUTVOTED: Phase.HALTED,
    },
}

_STALLED: Final = (Phase.STALLED, Phase.READ_ONLY)
_PULLING: Final = (Phase.PULLING, Phase.HALTED_PULLING)
_LAST_COPY: Final = (Phase.LAST_COPY, Phase.HALTED_LAST_COPY)
_HALTED: Final = (Phase.HALTED, Phase.HALTED_PULLING, Phase.HALTED_LAST_COPY)
_ASIDE: Final = (Phase.OUTVOTED, Phase.DAMAGED, Phase.PULLING, Phase.HALTED, Phase.HALTED_PULLING)


class Damage:
    """The phase of a database and its evidence. It is a part of `State`, so replacing the database clears it.

    Attributes:
        is_healthy: whether the phase is HEALTHY. Every request reads this.
        findings: the first `FINDINGS_MAX` findings.
        has_file: False for the empty database of a member that cannot open its own, or has given it up.
        opponents: the members whose data is known to differ (see `server.agreement`).
        is_outvoted: whether a majority is among them. It stays true while damage decides the phase.
        is_undecided: whether keys differ, and no majority can form. The phase is that of an outvoted member.
        is_disputed: whether it is open, or decided against this member, whose data is right.
    """

    def __init__(self) -> None:
        self.phase = Phase.HEALTHY
        self.is_healthy = True
        self.findings: list[Finding] = []
        self.has_file = True
        self.opponents: list[int] = []
        self.is_outvoted = False
        self.is_undecided = False
        self.is_disputed = False

    @property
    def is_found(self) -> bool:
        """Whether this member has found damage in its own database."""
        return bool(self.findings)

    @property
    def is_contradicted(self) -> bool:
        """Whether the comparisons forbid serving this database, even as the last copy."""
        return self.is_outvoted or self.is_undecided

    @property
    def is_aside(self) -> bool:
        """Whether all clients should go to another member."""
        return self.phase in _ASIDE

    @property
    def is_halted(self) -> bool:
        return self.phase in _HALTED

    @property
    def is_last_copy(self) -> bool:
        return self.phase in _LAST_COPY

    @property
    def is_pulling(self) -> bool:
        return self.phase in _PULLING

    @property
    def is_stalled(self) -> bool:
        return self.phase in _STALLED

    @property
    def applies_entries(self) -> bool:
        return not (self.is_halted or self.is_pulling)

    @property
    def health(self) -> Health:
        if self.is_halted:
            return Health.HALTED
        if self.is_outvoted and self.is_disputed:
            return Health.OUTVOTED
        if self.is_stalled:
            return Health.STALLED
        if self.is_disputed:
            return Health.DISPUTED
        return Health.DAMAGED if self.is_found else Health.HEALTHY

    def move(self, cause: PhaseTrigger) -> None:
        """Change to the phase that `TRANSITIONS` specifies for `cause`."""
        phase = TRANSITIONS[self.phase].get(cause)
        assert phase is not None, f"{self.phase.name} has no transition for {cause.name}"
        self.phase = phase
        self.is_healthy = phase is Phase.HEALTHY

    def maybe_move(self, cause: PhaseTrigger) -> bool:
        """Like `move`, for a cause that a graver phase ignores. Return whether it has a transition."""
        has_transition = cause in TRANSITIONS[self.phase]
        if has_transition:
            self.move(cause)
        return has_transition

    def add(self, finding: Finding) -> bool:
        """Record a finding. Return whether it is new."""
        if len(self.findings) >= FINDINGS_MAX or finding in self.findings:
            return False
        if not self.findings:
            self.move(PhaseTrigger.FINDING)
        self.findings.append(finding)
        return True

    def halt(self) -> None:
        """Enter a halted phase. There must be a finding."""
        if not self.is_halted:
            self.move(PhaseTrigger.HALT)

    def lose_file(self) -> None:
        """Record that the database is an empty stand-in. There must be a finding."""
        self.halt()
        self.has_file = False

    def end_pass(self, findings: list[Finding]) -> None:
        """Replace the findings by those of a whole pass, because damaged records may have been compacted."""
        if not self.is_found or not self.applies_entries:
            return
        self.findings = findings[:FINDINGS_MAX]
        if not findings:
            self.move(PhaseTrigger.CLEAN_PASS)
            self.set_opponents(self.opponents, self.is_outvoted, self.is_undecided)

    def set_opponents(self, opponents: list[int], is_outvoted: bool, is_undecided: bool = False) -> None:
        """Record the result of the comparisons with the other members."""
        self.opponents = opponents
        self.is_outvoted = is_outvoted
        self.is_undecided = is_undecided
        self.maybe_move(PhaseTrigger.OUTVOTED if self.is_contradicted else PhaseTrigger.NOT_OUTVOTED)
