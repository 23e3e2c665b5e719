"""The wording of the preview and the result of `cp` and `mv`."""

from collections.abc import Collection, Iterator, Mapping, Set
from itertools import chain
from typing import ClassVar, Final

from etcdpy.commands.ctl.changes.report import SKIPS, PlanReport
from etcdpy.commands.ctl.changes.steps import UNCHANGED, check_sizes, oversized_error
from etcdpy.commands.ctl.changes.suggestions import cluster_command
from etcdpy.foundation.systems.shells import SHELL
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.state.usage.labels import hex_label, key_label
from etcdpy.tools.changes.limits import find_oversized_change
from etcdpy.tools.changes.plan import KeyState, WriteKind
from etcdpy.tools.changes.revisions import revisions_text
from etcdpy.tools.history.keys import History, Selection
from etcdpy.tools.transfer.plan import MISSING_KEYS_MAX, TransferPlan
from etcdpy.tools.wording import count_text
lazy from etcdpy.client.batch_limits import Limits
lazy from etcdpy.commands.ctl.client import CommandClient

_REPEATED_FLAGS: Final = ("include-locks", "skip-leased", "allow-any-prefix", "skip-space-check", "yes")


class TransferReport(PlanReport):
    """Prints the output of one run.

    Attributes:
        resume_command: continues a run with `--overwrite`; empty if the same command line is safe to repeat.
    """

    plan: TransferPlan
    skips: ClassVar[Mapping[KeyState, tuple[str, str, str]]] = {
        **SKIPS,
        KeyState.LEASED: ("expired", "expired", "Skipped, because the lease has ended"),
        KeyState.MODIFIED: ("modified", "modified", "Skipped, because of another client's change"),
        KeyState.KEPT: ("existing", "exists", "Skipped, because the destination has another value or lease"),
        KeyState.LOCK: ("locks", "lock", "Skipped, because of a lease and --skip-leased"),
    }
    done = "Copied"
    incomplete = "The copy is incomplete"
    restart_advice = "run the command again"
    is_revertible = False

    def __init__(self, history: History[CommandClient], plan: TransferPlan, baseline: int) -> None:
        super().__init__(history, plan, baseline, "Run the command again to continue")
        self.resume_command = ""
        options = history.client.options
        if options.is_set("overwrite"):
            flag = f"--unchanged-since={plan.transfer.unchanged_since or baseline}"
            repeated = [f"--{name}" for name in _REPEATED_FLAGS if options.values.get(name)]
            self.resume_command = self._command("--overwrite", flag, *repeated)
            self.resume_advice = f"To continue, and keep newer writes:\n  {self.resume_command}"
            self.restart_advice = f"run the command again with {flag}"
        if plan.transfer.is_move:
            self.done = "Moved"
            self.incomplete = "The move is incomplete"

    def find_conflict(self) -> CommandError | None:
        modified = self.plan.count(KeyState.MODIFIED)
        kept = self.plan.count(KeyState.KEPT)
        if modified:
            cause = f"another client has changed {count_text(modified, 'key')} meanwhile"
        elif (added := self.plan.sources_left - kept - self.plan.count(KeyState.LOCK)) > 0:
            cause = f"the source still has {count_text(added, 'key')}, because of another client's writes"
        elif kept and (since := self.plan.transfer.unchanged_since):
            key = next(self.plan.keys(KeyState.KEPT))
            return CommandError(
                f"the destination keeps {count_text(kept, 'key')} written after revision {since}, such as "
                f"{key_label(key)}. {self.incomplete}. To see that write:\n"
                f"  {self._key_command('history', key, '--diff')}"
            )
        else:
            return None
        return CommandError(f"{cause}. {self.incomplete}. {self.resume_advice}")

    def add_undo(self, own: Set[int], watched: Set[int]) -> None:
        if self.plan.transfer.reverted:
            return
        self.revert_command = self.undo_command(own, watched)
        # Keys that were already at the destination may come from an interrupted run, which this undo omits.
        if earlier := self._done_earlier + (self.plan.bystanders if self.plan.transfer.is_move else 0):
            keys = count_text(earlier, "key")
            self.undo_notes.append(f"Undoing covers only this run, and not the {keys} that it found there.")

    def undo_command(self, own: Set[int], watched: Set[int]) -> str:
        """Return the command that undoes the run's `own` revisions."""
        baseline = 0 if self.plan.transfer.is_move else self.baseline
        revisions = revisions_text(own, watched, baseline)
        return self._command(f"--revert={revisions}")

    def unknown_advice(self, own: Set[int], watched: Set[int]) -> str:
        """Return how to undo a run whose last transaction may still commit."""
        transfer = self.plan.transfer
        written = transfer.source if transfer.is_move else transfer.destination
        command = cluster_command(self.history.client.options, "history", written)
        advice = f"If it commits, this shows its revision for `{transfer.command} --revert`:\n  {command}"
        if own:
            advice += f"\nTo undo the transactions before it:\n  {self.undo_command(own, watched)}"
        return advice

    def check_sizes(self, limits: Limits) -> None:
        """Raise CommandError if the server would refuse a pending change even alone."""
        check_sizes(self.history, self.plan, limits)

    def result_lines(self, revisions: Collection[int]) -> Iterator[str]:
        yield from self._skips([KeyState.LEASED, KeyState.LOCK])
        yield from super().result_lines(revisions)

    def _command(self, *flags: str) -> str:
        transfer = self.plan.transfer
        options = self.history.client.options
        destination = transfer.destination.key
        return cluster_command(options, transfer.command, transfer.source, *flags, destination=destination)

    def _key_command(self, command: str, key: bytes, *flags: str, destination: bytes = b"") -> str:
        selection = Selection(key, is_prefix=False)
        return cluster_command(
            self.history.client.options, command, selection, *flags, destination=destination
        )

    def _list_writes(self, keys_max: int | None) -> None:
        super()._list_writes(keys_max)
        self._list_keys("lease", self.plan.leased_keys(KeyState.PENDING), keys_max)

    def _list_pending(self, action: WriteKind, keys_max: int | None) -> None:
        if action is WriteKind.CHANGE and not self.plan.transfer.reverted:
            self._list("overwrite", KeyState.PENDING, action, keys_max)
        else:
            super()._list_pending(action, keys_max)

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
        if leased := sum(1 for _ in self.plan.leased_keys(KeyState.PENDING)):
            yield f"With a lease: {count_text(leased, 'key')}. A value keeps its lease, and expires with it."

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

    def _json_lists(self) -> dict[str, Iterator[bytes]]:
        leased = chain.from_iterable(map(self.plan.leased_keys, (KeyState.RESTORED, KeyState.PENDING)))
        return {**super()._json_lists(), "with_lease": leased}


class UndoReport(TransferReport):
    """Prints the output of a run with `--revert`."""

    skips: ClassVar[Mapping[KeyState, tuple[str, str, str]]] = {
        **TransferReport.skips,
        KeyState.KEPT: ("existing", "only copy", "Kept, because the source is gone or had another value"),
    }

    def __init__(self, history: History[CommandClient], plan: TransferPlan, baseline: int) -> None:
        super().__init__(history, plan, baseline)
        assert plan.transfer.reverted is not None
        self._run = plan.transfer.reverted
        self.done = "Put back"
        self.incomplete = "The undo is incomplete"

    def find_conflict(self) -> CommandError | None:
        if modified := self.plan.count(KeyState.MODIFIED):
            cause = f"{count_text(modified, 'key')} cannot be put back, because of a later change"
            return CommandError(f"{cause}. " + "\n".join(self._conflict_advice()))
        if kept := self.plan.count(KeyState.KEPT):
            return CommandError(
                f"the destination keeps {count_text(kept, 'key')} whose source is gone or had another value, "
                f"such as {key_label(next(self.plan.keys(KeyState.KEPT)))}. Such a key may be the only copy, "
                "or another client's write; check that --revert has the revisions that `cp` printed"
            )
        return None

    def check_sizes(self, limits: Limits) -> None:
        """Raise CommandError for an oversized change. If it has two values, suggest one command for each."""
        change = find_oversized_change(self.history, self.plan, limits)
        if change is None:
            return
        partner = change.partner
        if partner is None or partner.action in (WriteKind.DELETE, WriteKind.NONE) or b"\0" in change.key:
            raise oversized_error(change)
        # The first command copies the value back to the source. The two keys are then as if `cp` had run
        # instead of `mv`, so the second command can revert that `cp`.
        copy_back = self._key_command("cp", partner.key, destination=change.key)
        restore = self._key_command("cp", change.key, f"--revert={self._run.text}", destination=partner.key)
        raise CommandError(
            f"the old values of {key_label(change.key)} and {key_label(partner.key)} are too large for one "
            f"request. {UNCHANGED}. Put them back in two steps, and then run this command again:\n"
            f"  {SHELL.if_successful(copy_back, restore)}"
        )

    def _conflict_advice(self) -> Iterator[str]:
        """Yield only commands that destroy nothing, as source or destination may have a value's only copy."""
        if not self.plan.changed_key:
            yield self.resume_advice
            return
        yield f"To see the change of {key_label(self.plan.changed_key)}:"
        yield f"  {self._key_command('history', self.plan.changed_key, '--diff')}"
        if self.plan.missing_keys:
            yield "To create the missing keys with their old values, which overwrites nothing:"
        flags = (f"--to-rev={self._run.before}", f"--unchanged-since={self.baseline}")
        yield from (f"  {self._key_command('rollback', key, *flags)}" for key in self.plan.missing_keys)
        if len(self.plan.missing_keys) == MISSING_KEYS_MAX:
            yield "Then run the undo again, because more keys may be missing."
