"""The wording of the preview and the result of `cp` and `mv`."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from etcdpy.commands.commandline.errors import CommandError
from etcdpy.commands.ctl.changes.plan import KeyState, WriteKind
from etcdpy.commands.ctl.changes.report import SKIPS, PlanReport, count_text
from etcdpy.commands.ctl.changes.suggestions import cluster_command
from etcdpy.state.usage.labels import hex_label, key_label

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping

    from etcdpy.commands.ctl.changes.history import History
    from etcdpy.commands.ctl.transfer.plan import TransferPlan


class TransferReport(PlanReport):
    """Prints the output of one run."""

    plan: TransferPlan
    skips: ClassVar[Mapping[KeyState, tuple[str, str, str]]] = {
        **SKIPS,
        KeyState.LEASED: ("expired", "expired", "Skipped, because the lease has ended"),
        KeyState.MODIFIED: ("modified", "modified", "Skipped, because of another client's change"),
        KeyState.KEPT: ("existing", "exists", "Skipped, because the destination has another value or lease"),
    }
    done = "Copied"
    incomplete = "The copy is incomplete"
    restart_advice = "run the command again"
    is_revertible = False

    def __init__(self, history: History, plan: TransferPlan, baseline: int) -> None:
        super().__init__(history, plan, baseline, "Run the command again to continue")
        if plan.transfer.reverted:
            self.done = "Put back"
            self.incomplete = "The undo is incomplete"
        elif plan.transfer.is_move:
            self.done = "Moved"
            self.incomplete = "The move is incomplete"

    def find_conflict(self) -> CommandError | None:
        modified = self.plan.count(KeyState.MODIFIED)
        if modified and (span := self.plan.transfer.reverted):
            return CommandError(
                f"{count_text(modified, 'key')} cannot be put back, because of a later change. `history KEY "
                f"--diff` shows it, and `rollback KEY --to-rev={span.before}` overwrites it"
            )
        if modified:
            cause = f"another client has changed {count_text(modified, 'key')} meanwhile"
        elif (added := self.plan.sources_left - self.plan.count(KeyState.KEPT)) > 0:
            cause = f"the source still has {count_text(added, 'key')}, because of another client's writes"
        else:
            return None
        return CommandError(f"{cause}. {self.incomplete}. {self.resume_advice}")

    def add_undo(self, first: int, last: int, *, is_mixed: bool) -> None:
        if self.plan.transfer.reverted:
            return
        self.revert_command = self.undo_command(str(last))
        # They may come from an interrupted run.
        if earlier := self._done_earlier + (self.plan.bystanders if self.plan.transfer.is_move else 0):
            keys = count_text(earlier, "key")
            self.undo_notes.append(f"Undoing covers only this run, and not the {keys} that it found there.")

    def undo_command(self, last: str) -> str:
        """Return the command that undoes this run, whose last write has the revision `last`."""
        transfer = self.plan.transfer
        # The undo recognizes this run's writes by the values that the source had at the baseline.
        first = str(self.baseline + 1)
        flag = f"--revert={first}" if first == last else f"--revert={first}-{last}"
        options = self.history.client.options
        destination = transfer.destination.key
        return cluster_command(options, transfer.command, transfer.source, flag, destination=destination)

    def result_lines(self, revisions: Collection[int]) -> Iterator[str]:
        yield from self._skips([KeyState.LEASED])
        yield from super().result_lines(revisions)

    def _headlines(self, work: str) -> Iterator[str]:
        transfer = self.plan.transfer
        route = f"{key_label(transfer.source.key)} to {key_label(transfer.destination.key)}"
        amount = count_text(self.plan.count(KeyState.PENDING), "key")
        if transfer.reverted:
            yield f"Undoing the {'move' if transfer.is_move else 'copy'} of {route}: {amount}."
        else:
            overwritten = self.plan.count(KeyState.PENDING, WriteKind.CHANGE)
            verb = "Moving" if transfer.is_move else "Copying"
            yield f"{verb} {route}: {amount}, {overwritten:,} to overwrite."

    def _key_line(self, mark: str, key: bytes) -> str:
        transfer = self.plan.transfer
        if transfer.reverted and not transfer.is_move:
            return super()._key_line(mark, key)
        origin, target = transfer.direction
        label = hex_label if self.printer.hex else key_label
        return f"{mark:<10}{label(origin.key + key.removeprefix(target.key))} -> {label(key)}\n"

    def _json_head(self, status: str, counts: Mapping[str, object]) -> dict[str, object]:
        return {
            "status": status,
            "source": self.plan.transfer.source.key,
            "destination": self.plan.transfer.destination.key,
            **counts,
            "notes": self.undo_notes,
        }
