"""A usage report and its advice as JSON, for `etcdpyctl usage -w json` and the console.

Unknown values are null.
"""

from base64 import b64encode
from collections.abc import Callable

from etcdpy.state.usage.advice import advise, has_sizes, limitations
from etcdpy.state.usage.labels import key_label
lazy from etcdpy.proto.usage_pb2 import DatabaseUsage, KeyUsage, PrefixUsage, UsageReport


def report_json(report: UsageReport, program: Callable[..., str]) -> dict[str, object]:
    """Convert a report to JSON. `program` turns the words of a recommended command into a shell line."""
    total, *prefixes = [_prefix_json(row, report.has_history) for row in report.prefixes]
    return {
        "database": _database_json(report.database),
        "total": total,
        "prefixes": prefixes,
        "largest_keys": [_key_json(row, report.has_history) for row in report.largest_keys],
        "rewritten_keys": [_key_json(row, report.has_history) for row in report.rewritten_keys],
        "advice": [
            {
                "action": step.action,
                "text": step.text,
                "command": program(*step.arguments) if step.arguments else None,
                "frees_bytes": step.frees_bytes or None,
            }
            for step in advise(report)
        ],
        "notes": limitations(report),
    }


def _database_json(database: DatabaseUsage) -> dict[str, object]:
    sizes = {
        "size_bytes": database.size_bytes,
        "in_use_bytes": database.in_use_bytes,
        "free_bytes": database.size_bytes - database.in_use_bytes,
    }
    alarms = [{"member_id": f"{alarm.member_id:x}", "alarm": alarm.name} for alarm in database.alarms]
    return {
        "member_id": f"{database.member_id:x}",
        "revision": database.revision,
        "compact_revision": database.compact_revision,
        **(sizes if has_sizes(database) else dict.fromkeys(sizes)),
        "quota_bytes": database.quota_bytes if database.HasField("quota_bytes") else None,
        "file_bytes": database.file_bytes if database.HasField("file_bytes") else None,
        "volume_free_bytes": database.volume_free_bytes if database.HasField("volume_free_bytes") else None,
        "alarms": alarms if has_sizes(database) else None,
    }


def _prefix_json(row: PrefixUsage, has_history: bool) -> dict[str, object]:
    return {
        "prefix": key_label(row.prefix),
        "prefix_base64": b64encode(row.prefix).decode(),
        "depth": row.depth,
        "keys": row.keys,
        **_sizes_json(row, has_history),
    }


def _key_json(row: KeyUsage, has_history: bool) -> dict[str, object]:
    return {
        "key": key_label(row.key),
        "key_base64": b64encode(row.key).decode(),
        "key_bytes": row.key_bytes,
        "writes": row.writes,
        **_sizes_json(row, has_history),
    }


def _sizes_json(row: PrefixUsage | KeyUsage, has_history: bool) -> dict[str, object]:
    return {
        "live_bytes": row.live_bytes,
        "history_bytes": row.history_bytes if has_history else None,
        "versions": row.versions if has_history else None,
    }
