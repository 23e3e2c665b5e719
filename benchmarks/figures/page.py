"""Turns a result into Markdown, and puts it between the marks of docs/performance.md."""

import re
from itertools import groupby
from statistics import median
from typing import TYPE_CHECKING, Any

from .summary import REFERENCE, ROLES, Comparison, compare

if TYPE_CHECKING:
    from pathlib import Path

# The other sections are only printed.
PAGE_SECTIONS = ("run", "rates")
TITLES = {
    "one": "one member",
    "gateway": "one member, through the JSON gateway",
    "many": "one member, with 100,000 keys in the range",
    "kubernetes": "one member with 5,000 pods",
    "one-tls": "one member with TLS",
    "three": "three members",
    "three-tls": "three members with TLS",
}


class MissingMark(Exception):
    """The page has no place for a section."""


def write(result: dict[str, Any], page: Path) -> None:
    """Write the sections of a result that the page shows. Raises MissingMark."""
    found = sections(result)
    write_sections({name: found[name] for name in PAGE_SECTIONS}, page)


def write_sections(found: dict[str, str], page: Path) -> None:
    """Replace what is between `<!-- figures: NAME -->` and `<!-- end -->`.

    Raises:
        MissingMark: a section has no marks. Nothing was written.
    """
    text = page.read_text()
    for name, section in found.items():
        begin, end = f"<!-- figures: {name} -->", "<!-- end -->"
        place = re.search(f"{begin}((?:(?!<!-- figures: ).)*?){end}", text, re.DOTALL)
        if place is None:
            raise MissingMark(f"{page} lacks the lines {begin} and {end}")
        text = f"{text[: place.start(1)]}\n\n{section}\n\n{text[place.end(1) :]}"
    page.write_text(text)


def sections(result: dict[str, Any]) -> dict[str, str]:
    """Return the Markdown of each section by the name of its mark."""
    comparisons = compare(result)
    return {
        "run": _run(result),
        "cores": _cores(result, comparisons),
        "rates": _rates(result, comparisons),
        "load": _loads(result, _swept(comparisons)),
    }


def _run(result: dict[str, Any]) -> str:
    rounds = result["rounds"]
    seconds = " to ".join(dict.fromkeys(f"{end(one['seconds'] for one in rounds):g}" for end in (min, max)))
    machine = result["machine"]
    place = f"{machine['cores']} cores of {machine['cpu']}, with Python {machine['python']}"
    errors = sum(len(one["errors"]) for one in rounds)
    failed = f" **Failed runs: {errors}.**" if errors else ""
    return f"There were {len(rounds)} rounds of {seconds} s for each run, on {place}.{failed}"


def _cores(result: dict[str, Any], comparisons: list[Comparison]) -> str:
    groups: dict[str, list[float]] = {}
    for one in comparisons:
        if one.cores:
            groups.setdefault(TITLES[one.setup], []).append(one.cores)
    theirs, ours = (result["names"][role] for role in ROLES)
    return _table(
        (f"cores of {theirs} to match {ours}", "median case", "lowest", "highest"),
        [(name, *(f"{of(cores):.1f}" for of in (median, min, max))) for name, cores in groups.items()],
    )


def _rates(result: dict[str, Any], comparisons: list[Comparison]) -> str:
    def both(unit: str) -> list[str]:
        return [f"{result['names'][role]} {unit}" for role in ROLES]

    rows: list[tuple[str, ...]] = []
    for setup, cases in groupby(comparisons, lambda case: case.setup):
        rows.append((f"**{TITLES[setup]}**",))
        rows += [
            (
                case.name,
                *(f"{case.rates[role]:,.0f}" for role in ROLES),
                f"{case.ratio:.2f} ({min(case.ratios):.2f}-{max(case.ratios):.2f})",
                *(f"{case.highest(role).cpu_us:,.1f}" for role in ROLES),
                f"{case.cores:.1f}" if case.cores else "",
                *(f"{case.p99_at_half(role):,.1f}" for role in ROLES),
            )
            for case in cases
        ]
    return _table(("case", *both("/s"), "ratio", *both("CPU us"), "cores", *both("p99 ms")), rows)


def _swept(comparisons: list[Comparison]) -> list[Comparison]:
    return [one for one in comparisons if all(len(one.curve(role)) > 1 for role in ROLES)]


def _loads(result: dict[str, Any], swept: list[Comparison]) -> str:
    """Return the table of latencies at rising loads."""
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
    return _table(head, rows)


def _table(head: tuple[str, ...], rows: list[Any]) -> str:
    """Return a table whose columns after the first are aligned to the right, or nothing without rows."""
    lines = [head, ("---", *["---:"] * (len(head) - 1)), *rows]
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines) if rows else ""
