"""Sums what the members have counted, and formats it for both `etcdpyctl top` and the console."""

from base64 import b64encode
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from etcdpy.foundation.escaping import printable
from etcdpy.proto.load import SUMS, TABLES
from etcdpy.proto.sizes import human_bytes
from etcdpy.state.usage.labels import key_label

if TYPE_CHECKING:
    from etcdpy.proto.top_pb2 import TopResponse, TopRow

CANNOT_COUNT: Final = "it runs etcd, or etcdpy before 0.10"
HEADINGS: Final = ("Share", "Req/s", "Failed/s", "In/s", "Out/s", "Watchers", "Events/s")
# A name that is empty has a meaning, and so has the prefix of a range over all keys.
SPECIAL_NAMES: Final = {
    ("user", ""): "(no user)",
    ("prefix", ""): "(no prefix)",
    ("prefix", "\\x00"): "(all keys)",
}


class MemberCount(NamedTuple):
    """The response of a member, or the reason why it has not counted."""

    id: int
    name: str
    result: TopResponse | str


def report_json(members: Sequence[MemberCount], rows_max: int) -> dict[str, Any]:
    """Return the heaviest rows of each table. Each text in it is one line without control characters."""
    responses = [member.result for member in members if not isinstance(member.result, str)]
    total = _rates((row, response.seconds) for response in responses for row in response.methods)
    report: dict[str, Any] = {
        "members": [_member_json(member, total) for member in members],
        "total": _rates_json(total, total),
    }
    for table, fields in TABLES.items():
        parts: defaultdict[tuple[Any, ...], list[tuple[TopRow, float]]] = defaultdict(list)
        for response in responses:
            for row in getattr(response, table):
                parts[tuple(getattr(row, field) for field in fields)].append((row, response.seconds))
        rates = {names: _rates(rows) for names, rows in parts.items()}
        report[table] = [
            {**_names_json(dict(zip(fields, names, strict=True))), **_rates_json(rates[names], total)}
            for names in sorted(rates, key=lambda names: (-rates[names]["load"], names))[:rows_max]
        ]
    return report


def format_report(report: Mapping[str, Any]) -> dict[str, Any]:
    """Return the texts to show for `report_json`. It has no tables if no member has counted."""
    missing = [member for member in report["members"] if "not_counted" in member]
    counted = [member for member in report["members"] if "not_counted" not in member]
    if len(counted) > 1:
        counted.append({**report["total"], "name": "(sum)"})
    tables = {"members": [_format_row(member, ["name"]) for member in counted]}
    has_users = any(row["user"] for row in report["users"])
    for table, all_fields in TABLES.items():
        if fields := [field for field in all_fields if has_users or field != "user"]:
            tables[table] = [_format_row(row, fields) for row in report[table]]
    return {
        "notes": [f"Not counted: {member['name']}: {member['not_counted']}" for member in missing],
        "headings": HEADINGS,
        "tables": {table.title(): rows for table, rows in tables.items() if rows},
    }


def _rates(rows: Iterable[tuple[TopRow, float]]) -> dict[str, float]:
    """Sum rows, each of which covers the given seconds. Watchers are no rate."""
    rates = dict.fromkeys(SUMS, 0.0)
    for row, seconds in rows:
        for name in SUMS:
            rates[name] += getattr(row, name) / (1 if name == "watchers" else max(seconds, 0.001))
    return rates


def _rates_json(rates: Mapping[str, float], total: Mapping[str, float]) -> dict[str, object]:
    return {
        "share": round(rates["load"] / (total["load"] or 1), 4),
        **{f"{name}_per_second": round(rates[name], 2) for name in SUMS if name not in ("watchers", "load")},
        "watchers": round(rates["watchers"]),
    }


def _names_json(names: Mapping[str, Any]) -> dict[str, str]:
    texts = {field: key_label(name.encode()) for field, name in names.items() if isinstance(name, str)}
    if "method" in texts:
        texts["method"] = texts["method"].rpartition(".")[2]  # `KV/Range`, without the package
    if "prefix" in names:
        texts |= {"prefix": key_label(names["prefix"]), "prefix_base64": b64encode(names["prefix"]).decode()}
    return texts


def _member_json(member: MemberCount, total: Mapping[str, float]) -> dict[str, object]:
    names = {"member_id": f"{member.id:x}", "name": printable(member.name) or f"{member.id:x}"}
    result = member.result
    if isinstance(result, str):
        return {**names, "not_counted": printable(result)}
    rates = _rates((row, result.seconds) for row in result.methods)
    return {**names, "seconds": round(result.seconds, 3), **_rates_json(rates, total)}


def _format_row(row: Mapping[str, Any], fields: list[str]) -> dict[str, object]:
    cells = [
        f"{row['share']:.0%}",
        _format_rate(row["requests_per_second"]),
        _format_rate(row["failures_per_second"]),
        human_bytes(round(row["received_bytes_per_second"])),
        human_bytes(round(row["sent_bytes_per_second"])),
        f"{row['watchers']:,}",
        _format_rate(row["events_per_second"]),
    ]
    name = " ".join(SPECIAL_NAMES.get((field, row[field]), row[field]) for field in fields)
    return {"name": name, "cells": cells, "prefix_base64": row.get("prefix_base64", "")}


def _format_rate(rate: float) -> str:
    return f"{rate:.1f}" if 0 < rate < 10 else f"{rate:,.0f}"
