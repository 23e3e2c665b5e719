"""Finds log lines that a member must not write unless a test has damaged its data."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from pathlib import Path

DISAGREEMENT = "the data differs from that of a peer"
ALARMS = (DISAGREEMENT, "found damage in the database")


def false_alarms(logs: Iterable[Path], alarms: Sequence[str] = ALARMS) -> list[str]:
    """Return the lines that contain one of the alarms, each with the name of its log."""
    return [
        f"{path.name}: {line}"
        for path in logs
        for line in path.read_text(errors="replace").splitlines()
        if any(alarm in line for alarm in alarms)
    ]
