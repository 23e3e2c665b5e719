"""Rules about continuous backup, including a learner that runs the backup on behalf of the voters."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from etcdpy.foundation.durations import duration_text, parse_duration
from etcdpy.operations.doctor.report import Finding, Severity, labels_of
from etcdpy.operations.doctor.rules.quorum import MemberState, state_of
from etcdpy.operations.doctor.rules.remedies import START_RESULT
lazy from etcdpy.operations.doctor.observations import Backup, Observations, SeenMember

# The threshold of the EtcdBackupLags alert. Another member takes over from a failed uploader sooner.
UNARCHIVED_AGE_S_MAX: Final = 60
# With a long --backup-interval, the threshold is this many intervals, as for the log line `backup is behind`.
UNARCHIVED_INTERVALS_MAX: Final = 3
# How long gaps and lost files are reported. They cannot be repaired, so the finding has to expire.
GAP_REPORTED_S: Final = 24 * 3600
# A cluster may have begun empty on purpose. Once it is in use, that is reported only for this long.
EMPTY_BOOTSTRAP_REPORTED_S: Final = 7 * 24 * 3600
# The threshold of the EtcdBackupNotPruned alert. Pruning runs hourly, and may fail during a short outage.
PRUNING_FAILURES_MAX: Final = 2
# The threshold of the EtcdBackupFails alert. Members check the archive hourly.
UNCHECKED_S_MAX: Final = 3 * 3600
_UP_TO_DATE: Final = (MemberState.WORKS, MemberState.UNREACHABLE)
_CHECK_THE_STORE: Final = (
    "Check the store of --backup-url: its network, its free space and the credentials. The log line "
    "`backup failed` has the error. The members then upload what is missing."
)
# For each backup flag that has gone missing: the consequence, and how to confirm that this is intended.
LOST_FLAGS: Final = {
    "backup-url": ("it makes no backup", "--backup-url=none"),
    "backup-recipient": (
        "its backup is paused, unless that has always been plain text",
        "--backup-recipient=none",
    ),
    "backup-retention": ("it uses its earlier value, or else the default", "the shorter retention"),
}


def is_read_replica(member: SeenMember) -> bool:
    """Return whether a member is a learner that serves clients. Other learners refuse linearizable reads."""
    has_read = member.contact is not None and member.contact.read_s is not None
    has_lag = member.metrics is not None and member.metrics.replica_lag_s is not None  # needs no login
    return member.is_learner and (has_read or has_lag)


def is_backup_learner(member: SeenMember, seen: Observations) -> bool:
    """Return whether a member is a learner that runs the backup, in a cluster where no voter runs it.

    If the learner's metrics are missing, it counts if its name contains "backup".
    """
    if not member.is_learner or any(other.backup for other in seen.members if not other.is_learner):
        return False
    return "backup" in member.name.lower() if member.metrics is None else member.backup is not None


def unarchived_age_s(seen: Observations) -> int | None:
    """Return the age of the oldest unarchived change; None if no up-to-date member has a backup."""
    return min((round(backup.unarchived_age_s) for _, backup in _current_backups(seen)), default=None)


def check_backup(seen: Observations) -> Iterator[Finding]:
    """Report a backup that is damaged, lags, has stopped, has a gap or is not pruned."""
    yield from _check_bootstrap(seen)
    yield from _check_files(seen)
    yield from _check_flags(seen)
    current = _current_backups(seen)
    age_s = unarchived_age_s(seen)
    if age_s is not None and _is_lagging(age_s, current):
        yield Finding(
            Severity.WARNING,
            "backup-lags",
            f"The changes of the last {duration_text(age_s)} are not in the backup.",
            _CHECK_THE_STORE,
            tuple(member.id for member, _ in current),
        )
    elif failing := _failing_uploaders(current):
        text = f"Uploads fail on {labels_of(failing)}, and no other member makes them."
        ids = tuple(member.id for member in failing)
        yield Finding(Severity.WARNING, "backup-failing", text, _CHECK_THE_STORE, ids)
    archivers = [member for member in seen.members if member.backup or is_backup_learner(member, seen)]
    if archivers and not any(state_of(member, seen) in _UP_TO_DATE for member in archivers):
        yield Finding(
            Severity.WARNING,
            "backup-stopped",
            f"New changes are not archived, because they do not reach {labels_of(archivers)}.",
            "Bring the member back. The archive then continues, with a gap if the outage was long.",
            tuple(member.id for member in archivers),
        )
    for member in seen.members:
        if member.backup is not None and _is_younger(member.backup.gap_closed_at, GAP_REPORTED_S, seen):
            yield Finding(
                Severity.WARNING,
                "backup-gap",
                f"Within the last day, {member.label} has closed a gap in the backup.",
                "Moments in a gap cannot be restored; all others can. `etcdpyutl backup list URL` shows the "
                "gaps and their causes.",
                (member.id,),
            )
        if member.backup is not None and member.backup.pruning_failures > PRUNING_FAILURES_MAX:
            yield Finding(
                Severity.WARNING,
                "backup-not-pruned",
                f"{member.label} keeps failing to remove old files of the backup, so the archive grows.",
                "The log line `backup failed` has the error. Check that the credentials may delete files, "
                "and run `etcdpyutl backup verify URL`: a damaged base also stops the removal.",
                (member.id,),
            )


def describe_backup(seen: Observations) -> Iterator[str]:
    """Yield notes on the state of the archive, and on the drawbacks of a backup learner."""
    current = _current_backups(seen)
    age_s = unarchived_age_s(seen)
    if age_s is not None:
        revision = max(backup.archived_revision for _, backup in current)
        reach = f"The backup reaches revision {revision}" if revision else "The backup has no base yet"
        if any(backup.is_damaged for _, backup in current):
            state = "The backup is damaged."
        elif any(backup.unarchived_age_s == 0 for _, backup in current):
            state = f"{reach}; no change is waiting."
        else:
            state = f"{reach}; the oldest change that is not archived is {duration_text(age_s)} old."
        checks = _describe_checks([backup for _, backup in current], seen.now)
        yield " ".join([state, checks, *_describe_uploads(age_s, current)])
    for member in seen.members:
        if is_backup_learner(member, seen) and not is_read_replica(member):
            yield (
                f"{member.label} is a learner for the backup, and should stay one. It counts towards "
                "--max-learners, which is 1 by default, so no other member can join as a learner. Commands "
                "with --cluster that learners refuse, such as `endpoint health` and `defrag`, fail on it."
            )


def _check_bootstrap(seen: Observations) -> Iterator[Finding]:
    backups = [member.backup for member in seen.members if member.backup is not None]
    began_at = max((backup.began_empty_at or 0 for backup in backups), default=0)
    has_keys = any(member.metrics.keys for member in seen.members if member.metrics)
    if began_at and (not has_keys or _is_younger(began_at, EMPTY_BOOTSTRAP_REPORTED_S, seen)):
        yield Finding(
            Severity.WARNING,
            "empty-bootstrap",
            "The cluster began without the data of an earlier timeline in its backup. Its members may have "
            "lost their volumes.",
            "`etcdpyutl backup list URL` shows the timelines. If the new start was intended, choose another "
            "--backup-url. Otherwise save any new keys with `etcdpyctl dump ''`, stop all members, and check "
            "that their volumes are mounted. If those are lost, run `etcdpyutl recover URL --data-dir=DIR "
            f"--in-place` for one member. {START_RESULT}",
        )


def _check_files(seen: Observations) -> Iterator[Finding]:
    """Report the results of the members' archive checks. Damage counts even if only one member found it."""
    backups = [(member, member.backup) for member in seen.members if member.backup is not None]
    if damaged := [member for member, backup in backups if backup.is_damaged]:
        yield Finding(
            Severity.WARNING,
            "backup-damaged",
            f"A file of the backup is missing or damaged (found by {labels_of(damaged)}), so the newest "
            "state may not be restorable.",
            "The members upload a new base. If this persists, fix the error in the log line `backup failed`, "
            "and save a snapshot meanwhile. Delete nothing from the archive.",
            tuple(member.id for member in damaged),
        )
    elif found := [
        member for member, backup in backups if _is_younger(backup.damage_found_at, GAP_REPORTED_S, seen)
    ]:
        yield Finding(
            Severity.WARNING,
            "backup-lost-files",
            f"Within the last day, files of the backup or the whole archive were missing or damaged "
            f"(reported by {labels_of(found)}). Earlier moments may be lost.",
            "Check that the archive's volume is mounted on each member: otherwise the new files are on the "
            "member's own disk. `etcdpyutl backup list URL` shows what can be restored.",
            tuple(member.id for member in found),
        )
    checked_at = max((backup.checked_at or 0 for _, backup in backups), default=0)
    if checked_at and not _is_younger(checked_at, UNCHECKED_S_MAX, seen):
        yield Finding(
            Severity.WARNING,
            "backup-unchecked",
            f"No member has been able to check the backup for {duration_text(round(seen.now - checked_at))}.",
            "Check the store of --backup-url. The log line `backup failed` has the error, unless it hangs.",
            tuple(member.id for member, _ in backups),
        )


def _check_flags(seen: Observations) -> Iterator[Finding]:
    for flag, (consequence, confirmation) in LOST_FLAGS.items():
        for member in seen.members:
            if member.metrics is not None and flag in member.metrics.lost_backup_flags:
                yield Finding(
                    Severity.WARNING,
                    "backup-protection-lost",
                    f"--{flag} of {member.label} was forgotten or is empty, so {consequence}.",
                    f"Set --{flag} again, or {confirmation} if that is intended. Restart members one by one.",
                    (member.id,),
                )


def _is_younger(time: float | None, age_s: float, seen: Observations) -> bool:
    return time is not None and seen.now - time < age_s


def _describe_checks(backups: list[Backup], now: float) -> str:
    def ago(time: float) -> str:
        return f"{duration_text(max(round(now - time), 0))} ago"

    checked_at = max(backup.checked_at or 0 for backup in backups)
    read_at = max(backup.read_at or 0 for backup in backups)
    if not checked_at:
        return "No member has checked its files."
    contents = ago(read_at) if read_at else "not yet completely"
    return f"The sizes of its newest files were checked {ago(checked_at)}, their contents {contents}."


def _describe_uploads(age_s: int, current: list[tuple[SeenMember, Backup]]) -> Iterator[str]:
    """Name the members that upload, and those that fail to. A member is an uploader as soon as it tries."""
    working = [member for member, backup in current if backup.is_uploader and not backup.is_upload_failing]
    if working and not _is_lagging(age_s, current):  # an upload that hangs has not failed yet
        yield f"Uploads come from {labels_of(working)}."
    if failing := [member for member, backup in current if backup.is_upload_failing]:
        yield f"Uploads fail on {labels_of(failing)}; the log line `backup failed` has the error."


def _failing_uploaders(current: list[tuple[SeenMember, Backup]]) -> list[SeenMember]:
    """Return the members whose uploads fail, unless another member has taken over."""
    if any(backup.is_uploader and not backup.is_upload_failing for _, backup in current):
        return []
    return [member for member, backup in current if backup.is_upload_failing]


def _is_lagging(age_s: int, current: list[tuple[SeenMember, Backup]]) -> bool:
    return age_s > min(_age_limit_s(member) for member, _ in current)


def _age_limit_s(member: SeenMember) -> float:
    interval_s = 0.0
    if member.metrics is not None:
        with suppress(ValueError):
            interval_s = parse_duration(member.metrics.flags.get("backup-interval", ""))
    return max(UNARCHIVED_AGE_S_MAX, UNARCHIVED_INTERVALS_MAX * interval_s)


def _current_backups(seen: Observations) -> list[tuple[SeenMember, Backup]]:
    """Return the up-to-date members that run a backup. A lagging member would wrongly report no backlog."""
    return [
        (member, member.backup)
        for member in seen.members
        if member.backup is not None and state_of(member, seen) in _UP_TO_DATE
    ]
