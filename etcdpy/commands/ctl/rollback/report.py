"""The wording of the preview and the result of a rollback."""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdpy.commands.ctl.changes.report import PlanReport

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from etcdpy.commands.ctl.changes.plan import Plan
    from etcdpy.commands.ctl.printer import Printer
    from etcdpy.commands.ctl.rollback.request import Target


class RollbackReport(PlanReport):
    """Prints the output of one rollback.

    Attributes:
        command: the command line that resumes this rollback.
    """

    done = "Put back"
    incomplete = "The rollback is incomplete"
    restart_advice = "start again without --unchanged-since"

    def __init__(self, printer: Printer, plan: Plan, target: Target, baseline: int, command: str) -> None:
        super().__init__(printer, plan, baseline, f"Continue with:\n  {command}")
        self.target = target
        self.command = command

    def _headlines(self, work: str) -> Iterator[str]:
        yield from self.target.notes
        yield f"Back to revision {self.target.revision}: {work}."

    def _json_head(self, status: str, counts: Mapping[str, object]) -> dict[str, object]:
        return {
            "status": status,
            "to_revision": self.target.revision,
            "unchanged_since": self.baseline,
            "timeline": self.target.timeline or None,
            **counts,
            "command": self.command,
            "notes": list(self.target.notes),
        }
