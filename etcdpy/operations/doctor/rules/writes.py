"""Rules about writes that do not commit although reads succeed."""

from collections.abc import Iterator
from typing import Final

from etcdpy.operations.doctor.report import Finding, Severity
from etcdpy.operations.doctor.rules.quorum import MemberState, are_writes_stuck, state_of
from etcdpy.operations.doctor.rules.volumes import has_full_volume
lazy from etcdpy.operations.doctor.observations import Observations

_CAUSES: Final = (
    "Look in the logs for a disk that hangs. Check whether the network between the members drops large "
    "packets, as with a wrong MTU: heartbeats and reads then still pass."
)


def check_writes(seen: Observations) -> Iterator[Finding]:
    """Report that doctor's test write has committed through no member, or not through some."""
    writes = [
        (member, member.contact.write) for member in seen.members if member.contact and member.contact.write
    ]
    # A full volume and a lag have their own findings, which explain a failed write.
    failed = [
        (member, write)
        for member, write in writes
        if write.error and not has_full_volume(member) and state_of(member, seen) is MemberState.WORKS
    ]
    if are_writes_stuck(seen):
        error = next(write.error for _, write in writes if write.is_stuck)
        yield Finding(
            Severity.FAILING, "no-writes", f"Reads succeed, but no write commits: {error}.", _CAUSES
        )
        return
    for member, write in failed:
        if write.is_stuck:
            text = f"A write through {member.label} does not commit: {write.error}."
            yield Finding(Severity.WARNING, "member-without-writes", text, _CAUSES, (member.id,))
    if failed and all(write.error for _, write in writes):
        text = f"Whether writes commit was not examined: {failed[0][1].error}."
        yield Finding(Severity.WARNING, "not-examined", text, "Try again as a user with the role root.")


def check_flushes(seen: Observations) -> Iterator[Finding]:
    """Report members whose flush of the database hangs."""
    has_others = any(
        member.status and not member.is_learner and not member.integrity.is_out_of_service
        for member in seen.members
    )
    for member in seen.members:
        if member.integrity.is_flush_stalled:
            yield Finding(
                Severity.WARNING if has_others else Severity.FAILING,
                "flush-stalled",
                f"A flush of the database of {member.label} hangs. It serves reads, but refuses writes.",
                "Check its disk and the kernel's log. It resumes by itself when the flush ends.",
                (member.id,),
            )
