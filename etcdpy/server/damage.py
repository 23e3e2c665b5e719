"""What is known to be wrong with one database, and what the member may still do with it."""

from __future__ import annotations

from enum import IntEnum
from typing import Final

from etcdpy.state.mvcc.errors import FINDINGS_MAX, Finding

# The peer port's routes for a member's `Health`, and for requesting its database.
DAMAGE_PATH: Final = "/etcdpy/damage"
REPAIR_PATH: Final = "/etcdpy/repair"
# The `context` of a snapshot message that carries a database for a repair. Raft never sees such a message.
REPAIR_CONTEXT: Final = b"repair"


class Health(IntEnum):
    """The state of a member's database, best first.

    UNKNOWN is that of etcd and of earlier releases. BEHIND is a healthy database that lacks entries which the
    asking member had applied before it found its damage, such as that of a new learner.
    """

    HEALTHY = 0
    UNKNOWN = 1
    DAMAGED = 2
    HALTED = 3
    BEHIND = 4


class Damage:
    """The known damage of a database. It is a part of `State`, so replacing the database clears it.

    Attributes:
        findings: the first `FINDINGS_MAX` findings.
        is_halted: no more entries are applied. The state may hold a part of an entry, and must not be served.
        is_last_copy: no other reachable member is healthy, so this member serves whatever is intact.
    """

    def __init__(self) -> None:
        self.findings: list[Finding] = []
        self.is_found = self.is_halted = self.is_last_copy = False

    @property
    def is_aside(self) -> bool:
        """Whether clients should go to another member."""
        return self.is_found and not self.is_last_copy

    @property
    def health(self) -> Health:
        if self.is_halted:
            return Health.HALTED
        return Health.DAMAGED if self.is_found else Health.HEALTHY

    def add(self, finding: Finding) -> bool:
        """Record a finding. Return whether it is new."""
        self.is_found = True
        if len(self.findings) >= FINDINGS_MAX or finding in self.findings:
            return False
        self.findings.append(finding)
        return True

    def end_pass(self, findings: list[Finding]) -> None:
        """Replace the findings by those of a whole pass, because damaged records may have been compacted."""
        if not self.is_halted:
            self.findings = findings[:FINDINGS_MAX]
            self.is_found = bool(findings)
            self.is_last_copy &= self.is_found
