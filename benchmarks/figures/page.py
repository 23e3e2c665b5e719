"""Turns a result into Markdown, and puts it between the marks of docs/performance.md."""

from __future__ import annotations

import re
from statistics import median
from typing import TYPE_CHECKING, Any

from . import chart
from .summary import REFERENCE, ROLES, Comparison, compare

if TYPE_CHECKING:
    from pathlib import Path

CHART_NAME = "latency.svg"
TITLES = {
    "one": "one member",
    "kubernetes": "Kubernetes",
    "one-tls": "one member with TLS",
    "three": "three members",
    "three-tls": "three members with TLS",
}


class MissingMark(Exception):
    """The page has no place for a section."""


def write(result: dict[str, Any], page: Path) -> None:
    """Replace what is between `<!-- figures: NAME -->` and `<!-- end -->`, and write the chart.

    Raises:
        MissingMark: a section has no marks. Nothing was written.
    """
    text = page.read_text()
    for name, section in sections(result).items():
        begin, end = f"<!-- figures: {name} -->", "<!-- end -->"
        place = re.search(f"{begin}((?:(?!<!-- figures: ).)*?){end}", text, re.DOTALL)
        if place is None:
            raise MissingMark(f"{page} lacks the lines {begin} and {end}")
        text = f"{text[: place.start(1)]}\n\n{section}\n\n{text[place.end(1) :]}"
    page.with_name(CHART_NAME).write_text(chart.draw(_swept(compare(result)), result["names"]))
    page.write_text(text)


def sections(result: dict[str, Any]) -> dict[str, str]:
    """Return the Markdown of each section by the name of its mark."""
    comparisons = compare(result)
    found = {"run": _run(result), "cores": _cores(result, comparisons)}
    for setup in TITLES:
        found[setup] = _rates(result, [one for one in comparisons if one.setup == setup])
    found["load"] = _loads(result, _swept(comparisons))
    return found


def _run(result: dict[str, Any]) -> str:
    rounds = result["rounds"]
    seconds = " to ".join(dict.fromkeys(f"{end(one['seconds'] for one in rounds):g}" for end in (min, max)))
    machine = ", ".join(f"{name}: {value}" for name, value in result["machine"].items())
    errors = sum(len(one["errors"]) for one in rounds)
    failed = f" **Failed runs: {errors}.**" if errors else ""
    return f"There were {len(rounds)} rounds, in which each run took {seconds} s ({machine}).{failed}"


def _cores(result: dict[str, Any], comparisons: list[Comparison]) -> str:
    groups: dict[str, list[float]] = {}
    for one in comparisons:
        groups.setdefault(TITLES[one.setup], []).append(one.cores)
    theirs, ours = (result["names"][role] for role in ROLES)
    return _table(
        (f"cores of {theirs} for one core of {ours}", "median case", "lowest", "highest"),
        [(name, *(f"{of(cores):.1f}" for of in (median, min, max))) for name, cores in groups.items()],
    )


def _rates(result: dict[str, Any], comparisons: list[Comparison]) -> str:
    def both(unit: str) -> list[str]:
        return [f"{result['names'][role]} {unit}" for role in ROLES]

    rows = [
        (
            one.name,
            *(f"{one.rates[role]:,.0f}" for role in ROLES),
            f"{one.ratio:.2f}",
            *(f"{one.highest(role).cpu_us:,.1f}" for role in ROLES),
            *(f"{one.p99_at_half(role):,.1f}" for role in ROLES),
        )
        for one in comparisons
    ]
    return _table(("case", *both("/s"), "ratio", *both("CPU us"), *both("p99 ms")), rows)


def _swept(comparisons: list[Comparison]) -> list[Comparison]:
    return [one for one in comparisons if all(len(one.curve(role)) > 1 for role in ROLES)]


def _loads(result: dict[str, Any], swept: list[Comparison]) -> str:
    """Return the chart, and its values as a table."""
    loads = sorted({load for one in swept for role in ROLES for load in one.medians[role] if load})
    rows = [
        (
            f"{one.name}: {result['names'][role]}",
            *(f"{at.p99_ms:,.1f}" if (at := one.medians[role].get(load)) else "" for load in loads),
        )
        for one in swept
        for role in ROLES
    ]
    head = (
        f"p99 in ms at a multiple of {result['names'][REFERENCE]}'s highest rate",
        *map("{:g}".format, loads),
    )
    chart_link = f"![p99 against the offered load; the table below has its values]({CHART_NAME})"
    return f"{chart_link}\n\n{_table(head, rows)}" if rows else ""


def _table(head: tuple[str, ...], rows: list[Any]) -> str:
    """Return a table whose columns after the first are aligned to the right, or nothing without rows."""
    lines = [head, ("---", *["---:"] * (len(head) - 1)), *rows]
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines) if rows else ""
