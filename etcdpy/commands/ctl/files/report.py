"""The wording of the preview and the result of `apply`."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

from etcdpy.commands.ctl.changes.diff import diff_lines, json_diff_lines
from etcdpy.commands.ctl.changes.plan import KeyState, WriteKind
from etcdpy.commands.ctl.changes.report import SKIPS, WRITES, PlanReport, count_text
from etcdpy.state.usage.labels import key_label

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from etcdpy.commands.ctl.files.file_plan import FilePlan
    from etcdpy.commands.ctl.printer import Printer


class ApplyReport(PlanReport):
    """Prints the output of one `apply`.

    Attributes:
        undo_command: the command line that reverts this run's writes, once there are any.
        notes: remarks about that command.
    """

    plan: FilePlan
    skips: ClassVar[Mapping[KeyState, tuple[str, str, str]]] = {
        **SKIPS,
        KeyState.LEASED: ("leased", "lease", "Skipped, because of a lease"),
        KeyState.KEPT: ("kept", "kept", "Kept with another value, because of --create-only"),
    }
    done = "Applied"
    incomplete = "The file is not in force"
    restart_advice = "run the command again"

    def __init__(self, printer: Printer, plan: FilePlan, baseline: int, *, shows_diff: bool) -> None:
        super().__init__(printer, plan, baseline, "Run the command again to continue")
        self.undo_command: str | None = None
        self.notes: list[str] = []
        self._shows_diff = shows_diff

    def show_undo_command(self) -> None:
        """Print the command that reverts this run, unless the JSON object has it."""
        if self.undo_command and not self.is_json:
            self._say_all(f"{line}\n" for line in (*self.notes, "To undo this:", f"  {self.undo_command}"))

    def _list_writes(self, keys_max: int | None) -> None:
        # A truncated file is still valid YAML, so the deletions come first.
        if self.plan.target.prunes:
            deletions = self.plan.count(KeyState.PENDING, WriteKind.DELETE)
            self.say(f"{count_text(deletions, 'key')} to delete.\n")
        for action in (WriteKind.DELETE, WriteKind.CREATE, WriteKind.CHANGE):
            if self._shows_diff:
                self._say_all(self._lines_with_diffs(action))
            else:
                self._list(WRITES[action], KeyState.PENDING, action, keys_max)
        self._say_all(self._key_line("skipped", key) for key in self.plan.target.skipped_keys()[:keys_max])

    def _lines_with_diffs(self, action: WriteKind) -> Iterator[str]:
        for key in self.plan.keys(KeyState.PENDING, action):
            yield self._key_line(WRITES[action], key)
            yield from (f"    {line}\n" for line in diff_lines(*self._values(key)))

    def _values(self, key: bytes) -> tuple[bytes | None, bytes | None]:
        return self.plan.replaced_value(key), self.plan.target.value_of(key)

    def _headlines(self, work: str) -> Iterator[str]:
        prefix = self.plan.target.prefix
        yield f"{f'Under {key_label(prefix)}' if prefix else 'Without a prefix'}: {work}."
        if self.plan.equal:
            yield f"Equal: {count_text(self.plan.equal, 'key')}."
        if skipped := len(self.plan.target.skipped):
            yield f"Skipped, because of {self.plan.target.skip_reason}: {count_text(skipped, 'key')}."

    def _json_head(self, status: str, counts: Mapping[str, object]) -> dict[str, object]:
        head = {
            "status": status,
            "prefix": self.plan.target.prefix,
            "unchanged_since": self.baseline,
            **counts,
            "equal": self.plan.equal,
            "skipped": self.plan.target.skipped_keys(),
            "undo_command": self.undo_command,
            "notes": self.notes,
        }
        if self._shows_diff:
            keys = (
                key
                for state in (KeyState.PENDING, KeyState.RESTORED)
                for action in WRITES
                for key in self.plan.keys(state, action)
            )
            head["diffs"] = [{"key": key, "lines": json_diff_lines(*self._values(key))} for key in keys]
        return head
