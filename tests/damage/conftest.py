"""Prints the outcomes of `test_seeded` as a table, by fault and by target."""

from collections import Counter, defaultdict
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import pytest

OUTCOMES = (
    "repaired",  # by the running process
    "restarted",  # repaired after the process died
    "harmless",  # nothing was found, and the file is sound and has the right rows
    "verify",  # found only by `etcdpyutl verify`
    "failed",
)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    rows: dict[tuple[int, str], Counter[str]] = defaultdict(Counter)
    for result in ("passed", "xfailed", "failed"):
        for properties in (dict(report.user_properties) for report in terminalreporter.stats.get(result, ())):
            for row in enumerate((*properties["damage"], "all") if "damage" in properties else ()):
                rows[row][properties.get("outcome", "failed")] += 1
    if rows:
        terminalreporter.write_line(f"{'damage':16}" + "".join(f"{one:>10}" for one in OUTCOMES))
        for (_, name), counts in sorted(rows.items()):
            terminalreporter.write_line(f"{name:16}" + "".join(f"{counts[one]:10}" for one in OUTCOMES))
