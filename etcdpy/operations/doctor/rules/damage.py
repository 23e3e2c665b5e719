"""Rules about damaged databases, their repairs and the scrubber. Only etcdpy members report these."""

from collections.abc import Iterator
from typing import Final

from etcdpy.foundation.durations import duration_text
from etcdpy.operations.doctor.report import Finding, Severity
from etcdpy.operations.doctor.rules.timing import DAY_S
lazy from etcdpy.operations.doctor.observations import Integrity, Observations, SeenMember

# A pass is overdue this long after the scrubber's period. A pass over a large database can take hours.
OVERDUE_S: Final = 2 * DAY_S
_HARDWARE: Final = "Check its disk and its memory."


def check_damage(seen: Observations) -> Iterator[Finding]:
    """Report databases that are damaged, were repaired within a day, or have not been checked for long."""
    for member in seen.members:
        metrics = member.metrics
        integrity = member.integrity
        if integrity.is_outvoted:  # its finding includes the damage
            continue
        if metrics is None:
            if integrity.is_damaged:
                text = f"The database of {member.label} is damaged."
                remedy = f"Its log says whether it is being repaired. {_HARDWARE}"
                yield Finding(Severity.WARNING, "damaged-database", text, remedy, (member.id,))
            continue
        if integrity.is_damaged:
            yield _damaged(member, integrity)
        elif integrity.repairs:
            times = "once" if integrity.repairs == 1 else f"{integrity.repairs} times"
            text = f"The database of {member.label} was damaged and repaired {times} within the last day."
            yield Finding(Severity.WARNING, "repaired-database", text, _HARDWARE, (member.id,))
        since = integrity.scrubbed_at or metrics.started_at or seen.now
        if integrity.scrub_period_s and seen.now - since > integrity.scrub_period_s + OVERDUE_S:
            text = f"The database of {member.label} has not been checked for {_age(since, seen)}."
            remedy = "Check whether its disk is slow, or its CPU overloaded."
            yield Finding(Severity.WARNING, "scrub-overdue", text, remedy, (member.id,))


def describe_scrubs(seen: Observations) -> Iterator[str]:
    """Yield a note on when the members' last checks of their databases ended, and on what they found."""
    passes = [
        f"{member.label} {_age(integrity.scrubbed_at, seen)} ago, {_count_findings(integrity.scrub_findings)}"
        for member in seen.members
        if member.metrics is not None and (integrity := member.metrics.integrity).scrubbed_at
    ]
    if passes:
        yield f"The last checks of the databases: {'; '.join(passes)}."


def _count_findings(count: int) -> str:
    return "1 finding" if count == 1 else f"{count or 'no'} findings"


def is_halted(member: SeenMember) -> bool:
    """Return whether damage or a stalled flush stops a member's entries. Its linearizable reads then fail."""
    return member.integrity.is_halted or member.integrity.is_flush_stalled


def _damaged(member: SeenMember, integrity: Integrity) -> Finding:
    if integrity.is_last_copy and not integrity.is_halted:
        effect = "It serves what is intact."
    else:
        effect = "It serves no keys."
    obstacle = integrity.obstacle
    remedy = f"It is not being repaired, because {obstacle}." if obstacle else "Wait: it is being repaired."
    level = Severity.FAILING if integrity.is_last_copy else Severity.WARNING
    text = f"The database of {member.label} is damaged. {effect} Its log has the details."
    return Finding(level, "damaged-database", text, f"{remedy} {_HARDWARE}", (member.id,))


def _age(time: float, seen: Observations) -> str:
    return duration_text(max(round(seen.now - time), 0))
