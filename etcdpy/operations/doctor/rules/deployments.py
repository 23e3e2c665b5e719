"""Adapts the remedies, which the rules write for hosts, to members in Compose or in a StatefulSet."""

import re
from dataclasses import asdict, replace
from typing import Final

from etcdpy.config.flags import FLAGS
from etcdpy.foundation.deployment import before_host_steps, find_deployment, split_sentences
lazy from etcdpy.foundation.deployment import Deployment
lazy from etcdpy.operations.doctor.observations import Observations
lazy from etcdpy.operations.doctor.report import Finding

_KEEP_RIGHT_DATA: Final = (
    "Save a snapshot of each side. If a majority has the right data, replace each other member in turn, "
    "which deletes its data: `{replace}`. Otherwise build a new cluster from a member that has it: "
    "`{recover_from}`."
)
# What takes the place of the steps for hosts, by the code of the finding.
_STEPS: Final = {
    "no-quorum": "Only if the data of a majority is lost for good, run `{recover}`.",
    "empty-bootstrap": "If those are lost, run `{restore_backup}`.",
    "dead-member": "Only if its data is lost, not just unmounted, run `{replace}`.",
    "damaged-database": "If the other members are healthy, replace this one, which deletes its data: "
    "`{replace}`. If none has intact data, run `{recover_from}`.",
    "removed-member": "To use it again after that, run `{replace}`, which deletes its data.",
    "even-size": "Otherwise make their number odd.",
    **dict.fromkeys(
        (
            *("different-data", "different-users", "different-members", "outvoted-member", "alarm-corrupt"),
            *("split-brain", "split-cluster", "different-clusters", "different-histories", "other-cluster"),
        ),
        _KEEP_RIGHT_DATA,
    ),
}
# The commands for these findings concern the finding's member. For the others, the operator has to choose.
_ABOUT_ONE_MEMBER: Final = ("dead-member", "damaged-database")
# The remedies of these findings change a flag of the members.
_CHANGE_A_SETTING: Final = ("quota", "never-compacted", "different-flags", "backup-protection-lost")
_VARIABLES: Final = {f"--{flag.name}": flag.variable for flag in FLAGS.values()}


def deployment_of(seen: Observations) -> Deployment | None:
    """Return where the members run. If none has sent its metrics, assume that doctor runs beside them."""
    labels = [member.metrics.deployment for member in seen.members if member.metrics is not None]
    return next(filter(None, map(find_deployment, labels or [seen.deployment])), None)


def adapt(finding: Finding, seen: Observations) -> Finding:
    deployment = deployment_of(seen)
    members = [member for member in seen.members if member.id in finding.member_ids]
    # A learner is usually a read replica or a backup, which runs somewhere else.
    if deployment is None or any(member.is_learner for member in members):
        return finding
    sentences = split_sentences(finding.remedy)
    command = [sentences.pop()] if finding.advice != finding.remedy else []
    kept = before_host_steps(sentences)
    if finding.code == "dead-member":
        has_more = kept != sentences
        kept += [f"`{deployment.show_log}` shows its log.", deployment.how_to_start]
        sentences = kept + [_STEPS[finding.code].format(**asdict(deployment))] * has_more
    elif finding.code in _STEPS and kept != sentences:
        sentences = [*kept, _STEPS[finding.code].format(**asdict(deployment))]
    remedy = " ".join(sentences + command)
    if finding.code in _CHANGE_A_SETTING:
        remedy = re.sub(r"--[a-z-]+", lambda flag: _VARIABLES.get(flag[0], flag[0]), remedy)
        remedy += f" {deployment.how_to_set}"
    if finding.code in _ABOUT_ONE_MEMBER and len(members) == 1:
        remedy = deployment.named(remedy, members[0].name)
    running = next((member.name for member in seen.members if member.status), "")
    run_in = deployment.named(deployment.run_in, running)
    return replace(finding, remedy=remedy.replace("`etcdpyutl backup ", f"`{run_in} etcdpyutl backup "))
