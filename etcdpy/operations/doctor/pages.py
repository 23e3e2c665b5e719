"""Maps each finding to its manual page, as a path in etcdpy's repository."""

from typing import Final

from etcdpy.operations.doctor.causes import FailureCause

MANUAL: Final = "The pages in docs/ are not installed. They are in etcdpy's repository and source archive."
PAGES: Final = {
    **dict.fromkeys(map(str, FailureCause), "doctor.md#if-there-is-no-connection"),
    FailureCause.LOGIN_REFUSED.value: "root-password.md",
    "no-quorum": "disaster-recovery.md",
    "no-leader": "alerts.md#etcdnoleader",
    "no-writes": "doctor.md#writes-that-do-not-commit",
    "member-without-writes": "doctor.md#writes-that-do-not-commit",
    "flush-stalled": "alerts.md#etcdflushstalled",
    "dead-member": "alerts.md#etcdmemberdown",
    "waiting-member": "doctor.md#a-member-that-serves-no-clients",
    "unreachable-member": "doctor.md#a-member-that-serves-no-clients",
    "cut-off-member": "alerts.md#etcdnoleader",
    "broken-link": "doctor.md#how-many-may-fail",
    "wrong-peer-url": "doctor.md#a-wrong-peer-url",
    "ignored-peer-url": "doctor.md#a-wrong-peer-url",
    "lagging-member": "alerts.md#etcdbacklogpersists",
    "unstarted-member": "membership.md#by-hand",
    "learner": "membership.md#by-hand",
    "join-login-refused": "membership.md#replace-a-member",
    "even-size": "membership.md#add-a-member",
    "mixed-versions": "upgrade.md",
    "different-flags": "doctor.md#flags-that-should-be-equal",
    "partial-audit": "undo.md#turn-the-audit-log-on",
    "audit-lines-dropped": "alerts.md#etcdauditlinesdropped",
    "different-clusters": "corruption.md#split-brain",
    "split-brain": "corruption.md#split-brain",
    "other-cluster": "corruption.md#split-brain",
    "left-out-writes": "corruption.md#split-brain",
    "split-cluster": "corruption.md#split-brain",
    "duplicate-member": "corruption.md#split-brain",
    "removed-member": "corruption.md#split-brain",
    "different-members": "corruption.md#if-users-or-member-lists-differ",
    "different-users": "corruption.md#if-users-or-member-lists-differ",
    "withheld-snapshot": "corruption.md#if-there-is-no-majority",
    "different-histories": "corruption.md#split-brain",
    "different-data": "corruption.md#divergence",
    "outvoted-member": "corruption.md#divergence",
    "damaged-database": "corruption.md#a-corrupt-database",
    "repaired-database": "alerts.md#etcddatabaserepaired",
    "scrub-overdue": "alerts.md#etcdscruboverdue",
    "force-flag": "disaster-recovery.md#etcds-procedures",
    "alarm-nospace": "full-disk.md",
    "alarm-corrupt": "corruption.md#divergence",
    "volume-low": "full-disk.md",
    "volume-full": "full-disk.md",
    "quota": "full-disk.md",
    "fragmented": "full-disk.md#prevent-it",
    "never-compacted": "full-disk.md#prevent-it",
    "slowed-client": "doctor.md#a-client-that-is-slowed-down",
    "slow-disk": "alerts.md#etcdslowfsync",
    "slow-network": "alerts.md#etcdslowpeer",
    "frequent-elections": "alerts.md#etcdleaderchangesoften",
    "certificate-expires": "tls.md#renew",
    "certificate-expired": "tls.md#renew",
    "open-client-port": "tls.md#authentication",
    "open-peer-port": "tls.md",
    "empty-bootstrap": "disaster-recovery.md",
    "backup-lags": "alerts.md#etcdbackuplags",
    "backup-failing": "alerts.md#etcdbackupfails",
    "backup-damaged": "alerts.md#etcdbackupdamaged",
    "backup-lost-files": "alerts.md#etcdbackuplostfiles",
    "backup-unchecked": "alerts.md#etcdbackupfails",
    "backup-protection-lost": "backup.md#if-a-flag-is-forgotten",
    "backup-gap": "alerts.md#etcdbackupfails",
    "backup-not-pruned": "alerts.md#etcdbackupnotpruned",
}


def page_of(code: str) -> str:
    """Return the manual page that explains a finding, or a general page if the finding has none."""
    usual = "backup.md" if code.startswith("backup-") else "doctor.md#findings"
    return f"docs/operate/{PAGES.get(code, usual)}"
