"""The rule about flags that should be equal on all members. `config.shared_flags` has their table."""

from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from etcdpy.config.shared_flags import SHARED_FLAGS
from etcdpy.operations.doctor.report import Finding, Severity, Unchecked, labels_of
from etcdpy.operations.doctor.rules.backup import is_backup_learner
from etcdpy.operations.doctor.rules.volumes import quota_bytes
lazy from etcdpy.operations.doctor.observations import Observations, SeenMember

_QUOTA: Final = "quota-backend-bytes"
_QUOTA_EFFECT: Final = "Reaching the smallest quota stops all writes."
_ADVICE: Final = "Give all members the same value; for quotas, use the largest."
_SPECIAL_ADVICE: Final = {
    "backup-url": "Give all members the same URL, or --backup-url=none if one should make no backup. The log "
    "line `backup is enabled` has each member's URL.",
    "backup-recipient": "Give all members the same recipients, and keep all private keys: each file needs "
    "one that it was written for. The log line `backup is enabled` has each member's recipients.",
}


def check_flags(seen: Observations) -> Iterator[Finding | Unchecked]:
    """Report each flag whose value differs between members. Unreported values are not guessed."""
    members = [member for member in seen.members if member.status]
    yield from _compare([member for member in members if not is_backup_learner(member, seen)])
    yield from _compare([member for member in members if is_backup_learner(member, seen)])


def _compare(members: list[SeenMember]) -> Iterator[Finding | Unchecked]:
    if len(members) < 2:
        return
    values: defaultdict[str, defaultdict[str, list[SeenMember]]] = defaultdict(lambda: defaultdict(list))
    for member in members:
        for name, value in _shared_flags(member).items():
            values[name][value].append(member)
        if member.metrics is not None and not member.metrics.flags.keys() >= SHARED_FLAGS.keys():
            yield Unchecked("some flags", "etcd and other releases do not report all", member.label)
    for name, by_value in values.items():
        if len(by_value) > 1:
            groups = sorted(by_value.items(), key=lambda pair: -len(pair[1]))
            shown = "; ".join(f"{value} on {labels_of(same)}" for value, same in groups)
            yield Finding(
                Severity.WARNING,
                "different-flags",
                f"--{name} is {shown}. {_QUOTA_EFFECT if name == _QUOTA else SHARED_FLAGS[name].effect}",
                f"{_SPECIAL_ADVICE.get(name, _ADVICE)} Restart one member at a time, and only while doctor "
                "says that one more may fail.",
                tuple(member.id for _, same in groups[1:] for member in same),
            )


def _shared_flags(member: SeenMember) -> dict[str, str]:
    """Return the member's reported values of the shared flags that apply to it, normalised for comparison."""
    known = member.metrics.flags if member.metrics else {}
    flags = {name: flag.normalise(known[name]) for name, flag in SHARED_FLAGS.items() if name in known}
    if member.backup is None:  # the metric has always had this label, even without a backup
        flags.pop("backup-interval", None)
    if quota := quota_bytes(member):
        flags[_QUOTA] = str(max(quota, -1))
    return {name: value for name, value in flags.items() if value}
