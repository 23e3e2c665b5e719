"""Prints the preview and the result of `auth apply`."""

import sys
from collections import Counter
from typing import Final

from etcdpy.commands.commandline.go_text import json_text
from etcdpy.commands.ctl.changes.report import cluster_fields, cluster_lines
from etcdpy.commands.ctl.printer import write
from etcdpy.tools.access.document import json_permission
from etcdpy.tools.wording import count_text
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.tools.access.accounts import Change
lazy from etcdpy.tools.changes.problems import Problem

_ACTIONS: Final = ("create", "grant", "revoke", "delete")


class AccessReport:
    """The output of one run. The JSON has the fields of `apply` that make sense for accounts.

    Attributes:
        notes: remarks for the preview.
        applied: how many of the changes have been made.
        outcome: `unchanged`, `changed`, or `unknown` if a request may still take effect.
    """

    def __init__(self, client: CommandClient, changes: list[Change]) -> None:
        self.changes = changes
        self.notes: list[str] = []
        self.problems: list[Problem] = []
        self.applied = 0
        self.outcome = "unchanged"
        self._client = client
        self._is_json = client.printer.format == "json"
        self._is_read_only = any(map(client.options.is_set, ("dry-run", "check")))

    def show_preview(self, *, is_asking: bool = False) -> None:
        """List the changes in the order in which they would be made."""
        counts = Counter(change.action for change in self.changes)
        work = ", ".join(f"{counts[action]:,} to {action}" for action in _ACTIONS)
        if counts["change"]:
            work += f", {count_text(counts['change'], 'password')} to set"
        lines = [
            *(f"{change.action:<10}{change.label}" for change in self.changes),
            *cluster_lines(self._client),
            f"Users and roles: {work if self.changes else 'nothing to do'}.",
            *self.notes,
        ]
        text = "".join(f"{line}\n" for line in lines)
        if not self._is_json:
            write(text, may_exit=self._is_read_only)
        elif is_asking:
            sys.stderr.write(text)

    def show_result(self, status: str) -> None:
        """Print the result. The JSON also includes the preview."""
        if self._is_json:
            result = {
                "status": status,
                **cluster_fields(self._client),
                "outcome": self.outcome,
                "applied": self.applied,
                "problems": [problem._asdict() for problem in self.problems],
                "notes": self.notes,
                "changes": list(map(_json_change, self.changes)),
            }
            write(json_text(result) + "\n", may_exit=self._is_read_only)
        elif status in ("done", "incomplete") and self.changes:
            write(
                f"Applied: {self.applied:,} of {count_text(len(self.changes), 'change')}.\n", may_exit=False
            )


def _json_change(change: Change) -> dict[str, object]:
    names = {"action": change.action, "user": change.user, "role": change.role}
    permission = json_permission(change.keys, change.rights) if change.keys else {}
    return {name: text for name, text in names.items() if text} | permission
