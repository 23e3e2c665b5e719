"""Derive advice on freeing space from a usage report, and list the report's limitations."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from etcdpy.foundation.deployment import find_deployment
from etcdpy.proto.sizes import human_bytes
from etcdpy.state.usage.labels import key_label
lazy from etcdpy.proto.usage_pb2 import DatabaseUsage, PrefixUsage, UsageReport

GIB: Final = 1 << 30
# The quota to assume for etcd before 3.6, which does not report its quota.
QUOTA_BYTES_DEFAULT: Final = 2 * GIB
# Storage overhead per record: its revision and its entry in the page.
RECORD_OVERHEAD_BYTES: Final = 33
# A database that uses this fraction of its quota is considered nearly full.
FULL_SHARE: Final = 0.8
# If the database is nearly full, a step is recommended if it frees at least this fraction of the database.
URGENT_SHARE: Final = 0.05
# If there is enough space, a step is recommended only if it frees both this fraction and this many bytes.
WORTHWHILE_SHARE: Final = 0.3
WORTHWHILE_BYTES: Final = 1 << 20
# The default command timeout of five seconds is too short for a large database.
LONG_TIMEOUT: Final = "--command-timeout=1h"


@dataclass(frozen=True, slots=True)
class Step:
    """One recommended action.

    Attributes:
        action: a machine-readable name.
        arguments: the `etcdpyctl` arguments that perform the step, or empty if there is no such command.
        frees_bytes: the estimated space freed, or 0 if unknown.
    """

    action: str
    text: str
    arguments: tuple[str, ...] = ()
    frees_bytes: int = 0


def advise(report: UsageReport) -> list[Step]:
    """Return the recommended steps, in the order in which they should be taken."""
    database = report.database
    if not has_sizes(database):
        return []
    alarms = [alarm.member_id for alarm in database.alarms if alarm.name == "NOSPACE"]
    quota = database.quota_bytes
    if not database.HasField("quota_bytes"):
        quota = database.size_bytes if database.member_id in alarms else QUOTA_BYTES_DEFAULT
    is_short = 0 < FULL_SHARE * quota <= database.size_bytes
    if is_short or database.is_volume_full:
        least_bytes = URGENT_SHARE * database.size_bytes
    else:
        least_bytes = max(WORTHWHILE_SHARE * database.size_bytes, WORTHWHILE_BYTES)
    steps = []
    needed_bytes = database.in_use_bytes
    history_bytes = _history_bytes(report)
    if history_bytes > least_bytes or (is_short and _may_have_history(report)):
        steps.append(_compaction(report, history_bytes))
        needed_bytes -= history_bytes
    elif not report.has_history and not report.prefixes[0].prefix:
        # etcd counts a page as in use even if a compaction has left it only a quarter full.
        needed_bytes = min(needed_bytes, 3 * _live_bytes(report) + WORTHWHILE_BYTES)
    needs_defragmentation = bool(steps) or database.size_bytes - needed_bytes > least_bytes
    if database.is_volume_full or (needs_defragmentation and not _has_room_for_copy(database, needed_bytes)):
        text = "Free space on the member's volume, or enlarge it. Writes and defragmentation both need it."
        steps.append(Step("enlarge-volume", text))
    # If the members do not follow a compaction by themselves, the next scan advises the manual steps.
    is_automatic = database.has_auto_maintenance and [step.action for step in steps] == ["compact"]
    if needs_defragmentation and not is_automatic:
        steps.append(_defragmentation(report, needed_bytes))
    if is_short and needed_bytes >= FULL_SHARE * quota:
        steps.append(_more_space(report, quota))
    if is_automatic:
        work = "defragment, and clear the alarm," if alarms else "defragment"
        text = f"The members then {work} by themselves. After a minute, scan again to see what is left to do."
        steps.append(Step("scan-again", text, ("usage",)))
    elif alarms:
        steps += _disarming(database, alarms)
    return steps


def limitations(report: UsageReport) -> list[str]:
    """Return caveats about the figures in a report."""
    database = report.database
    notes = []
    if not report.has_history:
        notes.append(
            "This server reports only current values. History, stored versions and deleted keys are not "
            "counted; they are part of the bytes in use."
        )
    if has_sizes(database) and not database.HasField("quota_bytes"):
        notes.append("This server does not report its quota. Without an alarm, the advice assumes 2 GiB.")
    if database.is_compacting:
        notes.append("A compaction ran during the scan, so the history is inexact. Run the scan again.")
    if not has_sizes(database):
        notes.append("The size of the whole database and the advice need the role root.")
    elif report.prefixes[0].prefix:
        notes.append("Keys outside the prefix are not counted, so the advice ignores their history.")
    return notes


def has_sizes(database: DatabaseUsage) -> bool:
    """Return whether the caller was allowed to see the figures of the whole database."""
    return database.size_bytes > 0


def _live_bytes(report: UsageReport) -> int:
    return report.prefixes[0].live_bytes + RECORD_OVERHEAD_BYTES * report.prefixes[0].keys


def _history_bytes(report: UsageReport) -> int:
    """Estimate how many bytes a compaction would free."""
    database = report.database
    total = report.prefixes[0]
    if database.revision <= max(database.compact_revision, 1):
        return 0
    live_bytes = _live_bytes(report)
    if not report.has_history:
        # Pages with live values are at least half full, so anything beyond twice their size is history.
        is_known = _may_have_history(report) and not total.prefix
        return max(database.in_use_bytes - 2 * live_bytes, 0) if is_known else 0
    history_bytes = total.history_bytes + RECORD_OVERHEAD_BYTES * (total.versions - total.keys)
    if total.prefix:
        return min(history_bytes, database.in_use_bytes)
    return database.in_use_bytes * history_bytes // max(live_bytes + history_bytes, 1)


def _may_have_history(report: UsageReport) -> bool:
    """Return whether a compaction is worth trying even though the size of the history is unknown."""
    database = report.database
    total = report.prefixes[0]
    if report.has_history or database.revision <= database.compact_revision:
        return False
    return bool(report.rewritten_keys) or database.revision - 1 > total.keys


def _compaction(report: UsageReport, history_bytes: int) -> Step:
    text = (
        "Compact the history (the server flag --auto-compaction-retention does it regularly). "
        "Older revisions can then no longer be read or watched."
    )
    arguments = (LONG_TIMEOUT, "compaction", "--physical", str(report.database.revision))
    return Step("compact", text, arguments, history_bytes if report.has_history else 0)


def _has_room_for_copy(database: DatabaseUsage, needed_bytes: int) -> bool:
    """Return whether the volume has space for the copy that defragmentation makes, or True if unknown."""
    copy_bytes = needed_bytes * max(database.file_bytes, database.size_bytes) // database.size_bytes
    return not database.HasField("volume_free_bytes") or database.volume_free_bytes >= copy_bytes


def _defragmentation(report: UsageReport, needed_bytes: int) -> Step:
    database = report.database
    subject = " each member" if database.members > 1 else ""
    text = f"Defragment{subject}, because free pages count towards the quota."
    if not report.has_history or database.members > 1:
        text += " A member that runs etcd serves no requests meanwhile."
    arguments = (LONG_TIMEOUT, "defrag", *(("--cluster",) if database.members > 1 else ()))
    return Step(
        "defragment", text, arguments, database.size_bytes - needed_bytes if report.has_history else 0
    )


def _more_space(report: UsageReport, quota: int) -> Step:
    if report.prefixes[0].prefix:
        return Step(
            "scan-all", "The database is nearly full. Scan all keys to get complete advice.", ("usage",)
        )
    if report.database.is_compacting:
        return Step("scan-again", "Scan again after the running compaction has finished.", ("usage",))
    larger = 1 << (2 * max(quota, report.database.in_use_bytes) - 1).bit_length()
    reason = (
        "Because current values nearly fill the quota" if report.has_history else "If the database stays full"
    )
    change = f"restart each member with --quota-backend-bytes={larger}."
    if deployment := find_deployment(report.database.deployment):
        change = f"set ETCD_QUOTA_BACKEND_BYTES={larger}. {deployment.how_to_set}"
    text = (
        f"{reason}, {change} "
        "Or delete keys that are not needed (del --prefix PREFIX), then compact and defragment."
    )
    if largest := _dominant_prefix(report):
        # In advice, backticks enclose code, and the console does not show them.
        label = key_label(largest.prefix).replace("`", r"\x60")
        percent = 100 * largest.live_bytes // report.prefixes[0].live_bytes
        size = human_bytes(largest.live_bytes)
        text += f" The largest prefix is {label} ({size}, {percent} % of the current values)."
    return Step("raise-quota", text)


def _dominant_prefix(report: UsageReport) -> PrefixUsage | None:
    """Return the longest prefix that holds more than half of the current values, if there is one.

    The operator may delete what we name. Any smaller prefix could be the wrong one, because the bulk of the
    data may lie in many small prefixes, or in none.
    """
    total, *rows = report.prefixes
    dominant = [row for row in rows if 2 * row.live_bytes > total.live_bytes]
    return max(dominant, key=lambda row: row.depth, default=None)


def _disarming(database: DatabaseUsage, member_ids: list[int]) -> Iterator[Step]:
    others = ", ".join(f"{member_id:x}" for member_id in member_ids if member_id != database.member_id)
    if others:
        text = f"Check the other members with a NOSPACE alarm ({others}): their databases may be larger."
        yield Step("check-members", text, ("endpoint", "status", "--cluster", "-w", "table"))
    if len(member_ids) < len(database.alarms):
        text = (
            "Remove the cause of the other alarms before you clear NOSPACE: `alarm disarm` clears them all."
        )
        yield Step("check-alarms", text, ("alarm", "list"))
    else:
        yield Step("disarm", "Clear the NOSPACE alarm, so that writes work again.", ("alarm", "disarm"))
