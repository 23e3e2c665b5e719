"""Pure functions that decide whether an unhealthy member requests a database, and from which peer.

No repair is possible if the only healthy member needs entries that the damaged leader's log no longer has.
The damaged members then serve as last copies.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from etcdpy.server.agreement.votes import Evidence, may_be_replaced_by
from etcdpy.server.interfaces.damage import Health
from etcdpy.server.repair import obstacles
from etcdpy.server.repair.repair_log import REPAIRS_MAX
lazy from etcdpy.server.repair.obstacles import Obstacle

# How long clients are sent away while the only healthy members are behind. Usually they catch up at once.
CATCH_UP_S: Final = 5.0


class Fallback(Enum):
    """Where the clients of an unhealthy member can be served."""

    UNDECIDED = auto()  # a healthy peer is catching up
    PEER = auto()
    SELF = auto()  # no peer is healthy, so this member serves what it can
    NOWHERE = auto()  # no peer is healthy, and contradicted data is never served


@dataclass(frozen=True, slots=True, kw_only=True)
class DamagedMember:
    """A member that has found damage. The first five fields come from its `Damage`.

    Attributes:
        is_scrubbed: the search for a cause of each difference has ended without a result.
        repairs: the number of repairs in the last day, which the file at `repairs_path` lists.
    """

    has_file: bool
    has_opponents: bool
    is_halted: bool
    is_outvoted: bool
    is_disputed: bool
    is_scrubbed: bool
    has_auto_maintenance: bool
    repairs: int
    repairs_path: str


@dataclass(frozen=True, slots=True)
class Pull:
    """Request the database of one of `sources`."""

    sources: list[int]


def decide_fallback(
    reported: Collection[Health], since: float, now: float, *, is_contradicted: bool
) -> Fallback:
    """Decide from the peers' health where clients are served. The wait for the peers began at `since`."""
    if Health.HEALTHY not in reported and Health.BEHIND in reported and now < since + CATCH_UP_S:
        return Fallback.UNDECIDED
    if any(state < Health.DAMAGED for state in reported):
        return Fallback.PEER
    return Fallback.NOWHERE if is_contradicted else Fallback.SELF


def decide_repair(own: DamagedMember, health: Mapping[int, Health], evidence: Evidence) -> Pull | Obstacle:
    """Return the peers whose database may replace a damaged one, or why none may."""
    healthy = [member_id for member_id, state in health.items() if state is Health.HEALTHY]
    sources = [member_id for member_id in healthy if may_be_replaced_by(evidence, member_id)]
    if own.has_opponents and not sources and (healthy or own.is_disputed):
        if own.is_outvoted and not own.has_file and not healthy:
            return obstacles.NO_MAJORITY
        return obstacles.UNEXPLAINED if own.is_scrubbed or own.is_halted else obstacles.BEING_CHECKED
    if not healthy and Health.DISPUTED in health.values():
        return obstacles.SOURCES_DIFFER
    if not healthy and Health.UNKNOWN not in health.values():
        return obstacles.no_healthy_member(is_halted=own.is_halted)
    if not own.has_auto_maintenance:
        return obstacles.MAINTENANCE_OFF
    if not sources:
        return obstacles.UNSUPPORTED
    if own.repairs >= REPAIRS_MAX:
        return obstacles.too_many_repairs(REPAIRS_MAX, own.repairs_path)
    return Pull(sources)


def explain_undamaged(*, is_outvoted: bool, has_seen_difference: bool, is_scrubbed: bool) -> Obstacle | None:
    """Return what a member without damage reports. Its database is never replaced by a repair."""
    if not is_outvoted:
        return None
    if not has_seen_difference:
        return obstacles.NOT_COMPARED
    return obstacles.UNEXPLAINED if is_scrubbed else None


def choose_source(sources: Sequence[int], failed: Sequence[int], leader_id: int) -> int:
    """Take turns with the sources that have failed. Otherwise prefer a follower, to spare the leader."""
    turns = {member_id: turn for turn, member_id in enumerate(failed)}
    return min(sources, key=lambda source_id: (turns.get(source_id, -1), source_id == leader_id))
