"""Rules about continuous backup, and about the learner that archives a cluster whose voters do not."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

from etcdpy.doctor.report import Finding, Level
from etcdpy.doctor.rules.quorum import State, state_of
from etcdpy.durations import duration_text, parse_duration

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.doctor.observations import Backup, Member, Observations

# The limit of the alert EtcdBackupLags. Another member has taken over by then.
UNARCHIVED_AGE_S_MAX: Final = 60
# With a long --backup-interval, the limit is so many of them, as for the log line `backup is behind`.
UNARCHIVED_INTERVALS_MAX: Final = 3
# A gap cannot be repaired, so it is reported only for this time.
GAP_REPORTED_S: Final = 24 * 3600
# The limit of the alert EtcdBackupNotPruned. Pruning is tried each hour, and may meet a short outage.
PRUNING_FAILURES_MAX: Final = 2


def is_backup_learner(member: Member, seen: Observations) -> bool:
    """Return whether a learner archives for voters that do not. Without its metrics, its name decides."""
    if not member.is_learner or any(one.backup for one in seen.members if not one.is_learner):
        return False
    return "backup" in member.name.lower() if member.metrics is None else member.backup is not None


def unarchived_age_s(seen: Observations) -> int | None:
    """Return the age of the oldest change that is not archived; None if no member that keeps up archives."""
    return min((round(backup.unarchived_age_s) for _, backup in _current_backups(seen)), default=None)


def check_backup(seen: Observations) -> Iterator[Finding]:
    """Report an archive that is behind, that no member continues, that has a gap or is not pruned."""
    current, age_s = _current_backups(seen), unarchived_age_s(seen)
    if age_s is not None and age_s > min(_age_limit_s(member) for member, _ in current):
        yield Finding(
            Level.WARNING,
            "backup-lags",
            f"The changes of the last {duration_text(age_s)} are not in the backup.",
            "Check the store of --backup-url: its network, its free space and the credentials. The log line "
            "`backup failed` has the error. The members then upload what is missing.",
            tuple(member.id for member, _ in current),
        )
    archivers = [one for one in seen.members if one.backup or is_backup_learner(one, seen)]
    if archivers and not any(state_of(one, seen) in (State.WORKS, State.UNREACHABLE) for one in archivers):
        yield Finding(
            Level.WARNING,
            "backup-stopped",
            f"New changes are not archived, because they do not reach {_labels(archivers)}.",
            "Bring the member back. The archive then continues, after a long absence behind a gap.",
            tuple(member.id for member in archivers),
        )
    for member in seen.members:
        closed_at = None if member.backup is None else member.backup.gap_closed_at
        if closed_at is not None and seen.now - closed_at < GAP_REPORTED_S:
            yield Finding(
                Level.WARNING,
                "backup-gap",
                f"Within the last day, {member.label} has closed a gap in the backup.",
                "Moments in a gap cannot be restored; all others can. `etcdpyutl backup list URL` shows the "
                "gaps and their causes.",
                (member.id,),
            )
        if member.backup is not None and member.backup.pruning_failures > PRUNING_FAILURES_MAX:
            yield Finding(
                Level.WARNING,
                "backup-not-pruned",
                f"{member.label} keeps failing to remove old files of the backup, so the archive grows.",
                "The log line `backup failed` has the error. Check that the credentials may delete files, "
                "and run `etcdpyutl backup verify URL`: a damaged base also stops the removal.",
                (member.id,),
            )


def describe_backup(seen: Observations) -> Iterator[str]:
    """Yield sentences about the state of the archive, and about what a learner for it costs."""
    current, age_s = _current_backups(seen), unarchived_age_s(seen)
    if age_s is not None:
        revision = max(backup.archived_revision for _, backup in current)
        reach = f"The backup reaches revision {revision}" if revision else "The backup has no base yet"
        if any(backup.unarchived_age_s == 0 for _, backup in current):
            state = f"{reach}; no change is waiting."
        else:
            state = f"{reach}; the oldest change that is not archived is {duration_text(age_s)} old."
        uploaders = [member for member, backup in current if backup.is_uploader]
        yield f"{state} Uploads come from {_labels(uploaders)}." if uploaders else state
    for member in seen.members:
        if is_backup_learner(member, seen):
            yield (
                f"{member.label} is a learner for the backup, and should stay one. It counts towards "
                "--max-learners, which is 1 by default, so no other member can join as a learner. Commands "
                "with --cluster that learners refuse, such as `endpoint health` and `defrag`, fail on it."
            )


def _age_limit_s(member: Member) -> float:
    interval_s = 0.0
    if member.metrics is not None:
        with suppress(ValueError):
            interval_s = parse_duration(member.metrics.flags.get("backup-interval", ""))
    return max(UNARCHIVED_AGE_S_MAX, UNARCHIVED_INTERVALS_MAX * interval_s)


def _current_backups(seen: Observations) -> list[tuple[Member, Backup]]:
    """Return the archiving members that receive the changes. The others see nothing to archive."""
    return [
        (member, member.backup)
        for member in seen.members
        if member.backup is not None and state_of(member, seen) in (State.WORKS, State.UNREACHABLE)
    ]


def _labels(members: list[Member]) -> str:
    return ", ".join(member.label for member in members)
