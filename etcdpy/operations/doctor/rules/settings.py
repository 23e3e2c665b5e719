"""The rule about flags that should be equal on all members."""

from __future__ import annotations

from collections import defaultdict
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from etcdpy.foundation.durations import duration_text, parse_duration
from etcdpy.operations.doctor.metrics import SHARED_FLAGS
from etcdpy.operations.doctor.report import Finding, Severity, Unchecked
from etcdpy.operations.doctor.rules.backup import is_backup_learner
from etcdpy.operations.doctor.rules.volumes import quota_bytes

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.operations.doctor.observations import Observations, SeenMember

_QUOTA: Final = "quota-backend-bytes"
_RETENTION: Final = "auto-compaction-retention"
_BOOLEANS: Final = {"1": "true", "t": "true", "0": "false", "f": "false"}


def check_flags(seen: Observations) -> Iterator[Finding | Unchecked]:
    """Report each flag whose value differs between members. Unreported values are not guessed."""
    members = [one for one in seen.members if one.status and not is_backup_learner(one, seen)]
    if len(members) < 2:
        return
    values: defaultdict[str, defaultdict[str, list[SeenMember]]] = defaultdict(lambda: defaultdict(list))
    for member in members:
        flags = _shared_flags(member)
        for name, value in flags.items():
            values[name][value].append(member)
        if member.metrics is not None and not flags.keys() >= set(SHARED_FLAGS):
            yield Unchecked("some flags", "etcd and earlier releases do not report all", member.label)
    for name, by_value in values.items():
        if len(by_value) > 1:
            groups = sorted(by_value.items(), key=lambda pair: -len(pair[1]))
            shown = "; ".join(f"{value} on {', '.join(one.label for one in same)}" for value, same in groups)
            effect = " Reaching the smallest quota stops all writes." if name == _QUOTA else ""
            yield Finding(
                Severity.WARNING,
                "different-flags",
                f"--{name} is {shown}.{effect}",
                "Give all members the same value; for quotas, use the largest. Restart one member at a time, "
                "and only while doctor says that one more may fail.",
                tuple(member.id for _, same in groups[1:] for member in same),
            )


def _shared_flags(member: SeenMember) -> dict[str, str]:
    """Return the member's reported values of the shared flags, normalised for comparison."""
    known = member.metrics.flags if member.metrics else {}
    flags = {name: known[name].lower() for name in SHARED_FLAGS if name in known}
    for name in flags.keys() & {"pre-vote", "strict-reconfig-check"}:
        flags[name] = _BOOLEANS.get(flags[name], flags[name])
    if _RETENTION in flags:
        flags[_RETENTION] = _retention(flags[_RETENTION] or "0")
    if quota := quota_bytes(member):
        flags[_QUOTA] = str(max(quota, -1))
    return flags


def _retention(text: str) -> str:
    """Normalise a retention. Whole hours become a bare number, which means hours in periodic mode."""
    with suppress(ValueError):
        seconds = parse_duration(text)
        return duration_text(seconds) if seconds % 3600 else f"{seconds / 3600:.0f}"
    return text
