"""The wording of the preview and the result of a rollback."""

from collections.abc import Iterator, Mapping
from typing import ClassVar

from etcdpy.commands.ctl.changes.report import SKIPS, PlanReport
from etcdpy.commands.ctl.changes.suggestions import cluster_command, source_flags
from etcdpy.commands.ctl.rollback.request import Target, repeated_flags
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.state.usage.labels import key_label
from etcdpy.tools.changes.plan import KeyState, Plan
from etcdpy.tools.changes.problems import Problem
from etcdpy.tools.wording import count_text
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.tools.changes.revisions import RunRevisions
lazy from etcdpy.tools.history.keys import History


class RollbackReport(PlanReport):
    """Prints the output of one rollback.

    Attributes:
        command: the command line that resumes this rollback.
    """

    done = "Put back"
    incomplete = "The rollback is incomplete"
    restart_advice = "run the command again, with --from-backup if there is an archive"
    command_heading = "This command makes exactly these changes"

    def __init__(
        self, history: History[CommandClient], plan: Plan, target: Target, baseline: int, command: str
    ) -> None:
        super().__init__(history, plan, baseline, f"Continue with:\n  {command}")
        self.target = target
        self.command = command
        self._hints = history.selection.prefix_hints(has_findings=not plan.is_empty())

    def find_conflict(self) -> CommandError | None:
        causes = [problem.text for problem in self._find_skips()]
        return CommandError("\n".join(causes)) if causes else None

    def find_omissions(self) -> Iterator[Problem]:
        # Without --revert, only later writes mark a key as modified. Keeping those is no reason to refuse.
        is_revert = "revert" in self.history.client.options.given
        return (problem for problem in self._find_skips() if is_revert or problem.kind == "leased")

    def _find_skips(self) -> Iterator[Problem]:
        options = self.history.client.options
        if (modified := self.plan.count(KeyState.MODIFIED)) and not options.is_set("skip-modified"):
            flags = (f"--to-rev={self.target.revision}", *source_flags(options, ""))
            yield Problem(
                "modified",
                f"{count_text(modified, 'key')} cannot be reverted, because of a conflict with a later "
                f"change. `history KEY --diff` shows it, `rollback KEY {' '.join(flags)}` overwrites it, "
                "and --skip-modified leaves such keys alone",
            )
        if (leased := self.plan.count(KeyState.LEASED)) and not options.is_set("skip-leased"):
            key = key_label(next(self.plan.keys(KeyState.LEASED)))
            text = f"{count_text(leased, 'key')} cannot be reverted, because of a lease, such as {key}"
            yield Problem("leased", f"{text}; --skip-leased leaves such keys alone")

    def _undo_lines(self) -> list[str]:
        # The undo command is easy to confuse with the one that resumes, so an unfinished rollback omits it.
        is_unfinished = self.plan.count(KeyState.PENDING) or self.plan.count(KeyState.TOO_LARGE)
        return [] if is_unfinished else super()._undo_lines()

    def _headlines(self, work: str) -> Iterator[str]:
        yield from self.target.notes
        yield f"{self._title()}: {work}."
        yield from self._hints

    def _title(self) -> str:
        return f"Back to revision {self.target.revision}"

    def _json_head(self, status: str, counts: Mapping[str, object]) -> dict[str, object]:
        return {
            "status": status,
            "to_revision": self.target.revision,
            "unchanged_since": self.baseline,
            "timeline": self.target.timeline or None,
            **counts,
            "command": self.command,
            "notes": [*self.target.notes, *self._hints, *self.undo_notes],
        }


class RevertReport(RollbackReport):
    """Prints the output of `--revert`."""

    skips: ClassVar[Mapping[KeyState, tuple[str, str, str]]] = {
        **SKIPS,
        KeyState.MODIFIED: ("modified", "modified", "In conflict with a change after revision {baseline}"),
    }
    command_heading = "To make these changes"

    def __init__(
        self, history: History[CommandClient], plan: Plan, target: Target, run: RunRevisions
    ) -> None:
        options = history.client.options
        flags = (f"--revert={run.text}", *repeated_flags(options, target))
        command = cluster_command(options, "rollback", history.selection, *flags)
        super().__init__(history, plan, target, run.last, command)
        self._run = run
        if plan.is_empty():
            self._hints.insert(0, f"The selected keys were the same before and after {self._revisions()}.")

    def _title(self) -> str:
        return f"Reverting {self._revisions()}"

    def _revisions(self) -> str:
        text = self._run.text
        return (
            f"revision {text}"
            if text.isdigit()
            else f"revisions {text.replace('-', ' to ').replace(',', ', ')}"
        )
