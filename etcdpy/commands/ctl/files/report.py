"""The wording of the preview and the result of `apply`."""

from collections.abc import Iterator, Mapping
from typing import ClassVar

from etcdpy.commands.ctl.changes.report import SKIPS, PlanReport
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.state.usage.labels import key_label
from etcdpy.tools.changes.plan import KeyState, WriteKind
from etcdpy.tools.wording import count_text
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.tools.files.file_plan import FilePlan
lazy from etcdpy.tools.history.keys import History


class ApplyReport(PlanReport):
    """Prints the output of one `apply`."""

    plan: FilePlan
    skips: ClassVar[Mapping[KeyState, tuple[str, str, str]]] = {
        **SKIPS,
        KeyState.LEASED: ("leased", "lease", "Skipped, because of a lease"),
        KeyState.KEPT: ("kept", "kept", "Kept with another value, because of --create-only"),
    }
    done = "Applied"
    incomplete = "The file is not in force"
    restart_advice = "run the command again"

    def __init__(self, history: History[CommandClient], plan: FilePlan, baseline: int) -> None:
        super().__init__(history, plan, baseline, "Run the command again to continue")

    def find_conflict(self) -> CommandError | None:
        if modified := self.plan.count(KeyState.MODIFIED):
            cause = f"another client has changed {count_text(modified, 'key')} meanwhile"
            if self.plan.count(KeyState.PENDING):
                flag = "atomic" if self.history.client.options.is_set("atomic") else "unchanged-since"
                cause += f", so --{flag} has stopped the other changes"
        elif self.plan.count(KeyState.PENDING):
            cause = "a member has refused the transaction's size, and --atomic or a tree forbids splitting it"
        else:
            return None
        return CommandError(f"{cause}. {self.incomplete}; --check --diff shows what differs")

    def _list_writes(self, keys_max: int | None) -> None:
        # Deletions do the most harm if the file is incomplete, so they come first.
        if self.plan.target.prunes:
            deletions = self.plan.count(KeyState.PENDING, WriteKind.DELETE)
            self.say(f"{count_text(deletions, 'key')} to delete.\n")
        for action in (WriteKind.DELETE, WriteKind.CREATE, WriteKind.CHANGE):
            self._list_pending(action, keys_max)
        self._say_all(self._key_line("skipped", key) for key in self.plan.target.skipped_keys()[:keys_max])

    def _headlines(self, work: str) -> Iterator[str]:
        prefix = self.plan.target.prefix
        yield f"{f'Under {key_label(prefix)}' if prefix else 'Without a prefix'}: {work}."
        if self.plan.equal:
            yield f"Equal: {count_text(self.plan.equal, 'key')}."
        if skipped := len(self.plan.target.file.skipped):
            reason = "a hidden name" if self.plan.target.file.skips_hidden_names else "a lease in the export"
            yield f"Skipped, because of {reason}: {count_text(skipped, 'key')}."

    def _json_head(self, status: str, counts: Mapping[str, object]) -> dict[str, object]:
        return {
            "status": status,
            "prefix": self.plan.target.prefix,
            "unchanged_since": self.baseline,
            **counts,
            "equal": self.plan.equal,
            "skipped": self.plan.target.skipped_keys(),
            "notes": self.undo_notes,
        }
