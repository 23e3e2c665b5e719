"""Formats the report of `top`, which is the JSON of `operations.top_report`, as text."""

from __future__ import annotations

import textwrap
from typing import TYPE_CHECKING, Any, Final

from etcdpy.commands.commandline.table import table_text
from etcdpy.foundation.systems.terminal import clear_screen_text
from etcdpy.operations.top_report import TABLES
from etcdpy.proto.sizes import human_bytes

if TYPE_CHECKING:
    import os
    from collections.abc import Mapping, Sequence

HEADINGS: Final = ("share", "req/s", "failed/s", "in/s", "out/s", "watchers", "events/s")
# All tables have the same columns. They are narrow, to leave room for the names on a terminal.
WIDTHS: Final = (5, 7, 8, 6, 6, 8, 9)
# A name that is empty has a meaning, and so has the prefix of a range over all keys.
SPECIAL_NAMES: Final = {
    ("user", ""): "(no user)",
    ("prefix", ""): "(no prefix)",
    ("prefix", "\\x00"): "(all keys)",
}


def report_text(report: Mapping[str, Any], *, has_borders: bool = False, rows_max: int | None = None) -> str:
    """Return the members, then each table that has rows."""
    table = table_text if has_borders else _columns_text
    counted = [member for member in report["members"] if "not_counted" not in member]
    rows = [[*_cells(member), member["name"]] for member in counted]
    if len(rows) != 1:
        rows.append([*_cells(report["total"]), "(sum)"])
    missing = [member for member in report["members"] if "not_counted" in member]
    notes = "".join(f"Not counted: {member['name']}: {member['not_counted']}\n" for member in missing)
    parts = [table([*HEADINGS, "member"], rows) + notes]
    has_users = any(row["user"] for row in report["users"])
    for name, all_fields in TABLES.items():
        fields = [field for field in all_fields if has_users or field != "user"]
        if fields and report[name]:
            rows = [[*_cells(row), _name(row, fields)] for row in report[name][:rows_max]]
            parts.append(table([*HEADINGS, fields[0] if len(fields) == 1 else "connection"], rows))
    return "\n".join(parts)


def screen_text(report: Mapping[str, Any], size: os.terminal_size) -> str:
    """Return what replaces the content of a terminal. The tables have as many rows as fit."""
    lines: list[str] = []
    for rows_max in range(max(1, *(len(report[name]) for name in TABLES)), 0, -1):
        text = report_text(report, rows_max=rows_max)
        lines = [part for line in text.splitlines() for part in _wrapped(line, size.columns)]
        if len(lines) < size.lines:
            break
    return clear_screen_text() + "".join(f"{line}\n" for line in lines)


def _columns_text(headings: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    lines = [[heading.upper() for heading in headings], *rows]
    return "".join(f"{' '.join(map(str.rjust, line, WIDTHS))}  {line[-1]}\n" for line in lines)


def _wrapped(line: str, columns: int) -> list[str]:
    """Break a long line, because its end has the name. The rest is indented, so that it is no row itself."""
    indent = " " * (columns // 4)
    return textwrap.wrap(line, max(columns, 4), subsequent_indent=indent, break_on_hyphens=False) or [""]


def _name(row: Mapping[str, Any], fields: list[str]) -> str:
    return " ".join(SPECIAL_NAMES.get((field, row[field]), row[field]) for field in fields)


def _cells(row: Mapping[str, Any]) -> list[str]:
    return [
        f"{row['share']:.0%}",
        _rate(row["requests_per_second"]),
        _rate(row["failures_per_second"]),
        human_bytes(round(row["received_bytes_per_second"])),
        human_bytes(round(row["sent_bytes_per_second"])),
        f"{row['watchers']:,}",
        _rate(row["events_per_second"]),
    ]


def _rate(rate: float) -> str:
    return f"{rate:.1f}" if 0 < rate < 10 else f"{rate:,.0f}"
