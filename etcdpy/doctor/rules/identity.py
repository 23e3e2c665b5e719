"""Rules about members whose data is, or may become, that of another cluster with the same ids."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from etcdpy.doctor.report import Finding, Level
from etcdpy.doctor.rules.quorum import State, find_quorum, state_of

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.doctor.observations import Observations

# The texts that Go accepts for a true flag.
_TRUE: Final = frozenset({"1", "t", "true"})


def refused_members(seen: Observations) -> set[int]:
    """Return the members whose history differs from that of a working member. Without a quorum, all work."""
    working = [one.metrics for one in seen.members if one.metrics and state_of(one, seen) is State.WORKS]
    return {member_id for metrics in working for member_id in metrics.foreign_peers}


def check_histories(seen: Observations) -> Iterator[Finding]:
    """Report the members that are refused because of their history id."""
    ids = refused_members(seen)
    refused = [one for one in seen.members if one.id in ids]
    if not refused:
        return
    is_serving = any(one.metrics and one.metrics.has_leader for one in refused)
    yield Finding(
        Level.WARNING if find_quorum(seen).is_confirmed and not is_serving else Level.FAILING,
        "different-histories",
        f"Other members refuse {', '.join(one.label for one in refused)}: their data is from different "
        "clusters that were bootstrapped or restored with the same flags.",
        "Decide which data is right; none was deleted. Stop the members that have the other data, move their "
        "data directories away, and start them with --join.",
        tuple(one.id for one in refused),
    )


def check_force_flag(seen: Observations) -> Iterator[Finding]:
    """Report each member that runs with `--force-new-cluster` and has other members."""
    for member in seen.members if len(seen.members) > 1 else ():
        if member.metrics and member.metrics.flags.get("force-new-cluster", "").lower() in _TRUE:
            yield Finding(
                Level.WARNING,
                "force-flag",
                f"{member.label} still runs with --force-new-cluster. Its next start with the flag can "
                "remove the other members and discard their newer writes.",
                "Remove the flag from its service, config file or environment, then restart it.",
                (member.id,),
            )
