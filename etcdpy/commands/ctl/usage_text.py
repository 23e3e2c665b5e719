"""Formats a usage report as human-readable text."""

import textwrap
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final

from etcdpy.commands.commandline.table import columns_text, table_text
from etcdpy.foundation.escaping import printable
from etcdpy.proto.sizes import human_bytes
from etcdpy.proto.usage_pb2 import PrefixUsage
from etcdpy.state.usage.advice import advise, has_sizes, limitations
from etcdpy.state.usage.labels import hex_label, key_label
lazy from etcdpy.proto.usage_pb2 import DatabaseUsage, KeyUsage, UsageReport

type Label = Callable[[bytes], str]

LINE_LETTERS: Final = 100
KEY_BYTES_SHOWN: Final = 160
SUMS: Final = ("keys", "live_bytes", "history_bytes", "versions")


def report_text(
    report: UsageReport, endpoint: str, program: Callable[..., str], *, has_borders: bool, is_hex: bool
) -> str:
    """Format a usage report. `program` turns the words of a suggested command into a shell line."""
    label = hex_label if is_hex else key_label
    table = table_text if has_borders else partial(columns_text, number_width=10)
    sizes = ["live", "history", "versions"] if report.has_history else ["live"]
    parts = [
        _lines(_database_lines(report.database, endpoint)),
        table(["keys", *sizes, "share", "prefix"], list(_prefix_rows(report, label))),
    ]
    for title, keys in (
        ("largest keys", report.largest_keys),
        ("most rewritten keys", report.rewritten_keys),
    ):
        if keys:
            rows = [[f"{key.writes:,}", *_size_cells(key, report), _key_text(key, label)] for key in keys]
            parts.append(table(["writes", *sizes, title], rows))
    if notes := limitations(report):
        parts.append(_lines(_wrap("Note: ", note) for note in notes))
    if has_sizes(report.database):
        parts.append(_lines(_advice_lines(report, program)))
    return "\n".join(parts)


def _database_lines(database: DatabaseUsage, endpoint: str) -> Iterator[str]:
    size = database.size_bytes
    in_use = database.in_use_bytes
    free = size - in_use
    yield f"Member:    {database.member_id:x} at {printable(endpoint)}"
    if has_sizes(database):
        yield f"Database:  {human_bytes(size)}: {human_bytes(in_use)} in use, {human_bytes(free)} free"
    if database.quota_bytes > 0:
        yield f"Quota:     {human_bytes(database.quota_bytes)}, {_share(size, database.quota_bytes)} used"
    elif database.quota_bytes < 0:
        yield "Quota:     none"
    if database.HasField("file_bytes"):
        has_volume = database.HasField("volume_free_bytes")
        volume = f", {human_bytes(database.volume_free_bytes)} free on its volume" if has_volume else ""
        yield f"File:      {human_bytes(database.file_bytes)} with the index{volume}"
    yield f"Revisions: {max(database.compact_revision, 1)} to {database.revision}"
    for alarm in database.alarms:
        yield f"Alarm:     {printable(alarm.name)} of member {alarm.member_id:x}"


def _prefix_rows(report: UsageReport, label: Label) -> Iterator[list[str]]:
    total = report.prefixes[0]
    for row, is_rest in _with_rests(report.prefixes):
        if is_rest:
            name = f"(other in {label(row.prefix)})" if row.prefix else "(other)"
        else:
            name = label(row.prefix) or "(all keys)"
        share = _share(row.live_bytes + row.history_bytes, total.live_bytes + total.history_bytes)
        yield [f"{row.keys:,}", *_size_cells(row, report), share, "  " * row.depth + name]


def _with_rests(rows: Sequence[PrefixUsage]) -> Iterator[tuple[PrefixUsage, bool]]:
    """Yield `(row, is_remainder)`. A prefix's child rows are followed by a row for its remaining keys."""
    rests: dict[int, PrefixUsage] = {}
    parents: dict[int, PrefixUsage] = {}
    for row in [*rows, PrefixUsage()]:
        while rests and max(rests) >= row.depth:
            rest = rests.pop(max(rests))
            if rest.live_bytes or rest.history_bytes:
                yield rest, True
        if row.depth:
            rest = rests.setdefault(row.depth - 1, _rest_of(parents[row.depth - 1]))
            for name in SUMS:
                setattr(rest, name, getattr(rest, name) - getattr(row, name))
        if row.depth or not parents:
            parents[row.depth] = row
            yield row, False


def _rest_of(parent: PrefixUsage) -> PrefixUsage:
    sums = {name: getattr(parent, name) for name in SUMS}
    return PrefixUsage(prefix=parent.prefix, depth=parent.depth + 1, **sums)


def _size_cells(row: PrefixUsage | KeyUsage, report: UsageReport) -> list[str]:
    cells = [human_bytes(row.live_bytes), human_bytes(row.history_bytes), f"{row.versions:,}"]
    return cells if report.has_history else cells[:1]


def _key_text(key: KeyUsage, label: Label) -> str:
    text = label(key.key[:KEY_BYTES_SHOWN])
    if key.key_bytes > KEY_BYTES_SHOWN:
        text += f"... ({key.key_bytes:,} bytes)"
    return text if key.live_bytes else f"{text} (deleted)"


def _advice_lines(report: UsageReport, program: Callable[..., str]) -> Iterator[str]:
    steps = advise(report)
    yield "What helps:" if steps else "Nothing needs to be done."
    for number, step in enumerate(steps, 1):
        frees = f" This frees about {human_bytes(step.frees_bytes)}." if step.frees_bytes else ""
        yield _wrap(f"{number}. ", step.text + frees)
        if step.arguments:
            yield f"     {printable(program(*step.arguments))}"


def _wrap(start: str, text: str) -> str:
    return textwrap.fill(
        printable(text),
        LINE_LETTERS,
        initial_indent=start,
        subsequent_indent=" " * len(start),
        break_long_words=False,
        break_on_hyphens=False,
    )


def _lines(lines: Iterator[str]) -> str:
    return "".join(f"{line}\n" for line in lines)


def _share(part: int, whole: int) -> str:
    return f"{part / max(whole, 1):.0%}"
