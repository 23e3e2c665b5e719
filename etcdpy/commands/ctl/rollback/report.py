"""Prints the preview and the result of a rollback. Lists of keys are streamed, because they can be long."""

from __future__ import annotations

import base64
import sys
from dataclasses import dataclass
from itertools import islice
from typing import TYPE_CHECKING, Final

from etcdpy.commands.commandline.go_text import json_text
from etcdpy.commands.ctl.printer import write
from etcdpy.commands.ctl.rollback.plan import KeyState, WriteKind
from etcdpy.state.usage.labels import hex_label, key_label

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator

    from etcdpy.commands.ctl.printer import Printer
    from etcdpy.commands.ctl.rollback.plan import Plan
    from etcdpy.commands.ctl.rollback.request import Target

# Maximum number of keys listed per category before the confirmation prompt.
ASKED_KEYS_MAX: Final = 20
_TEXTS_PER_WRITE: Final = 256
_WRITES: Final = {WriteKind.CREATE: "create", WriteKind.CHANGE: "change", WriteKind.DELETE: "delete"}
# For each state of a skipped key: its JSON field name, its label in key lists, and its summary text.
_SKIPS: Final = {
    KeyState.LEASED: ("leased", "lease", "Skipped, because the old or current version has a lease"),
    KeyState.MODIFIED: ("modified", "modified", "Skipped, because of a change after revision {baseline}"),
    KeyState.TOO_LARGE: ("too_large", "too large", "Not written, because of the request size limit"),
}


@dataclass(frozen=True, slots=True)
class RollbackReport:
    """Prints the output of one rollback. The caller must not let the plan change while a method runs.

    Attributes:
        command: the command line that resumes this rollback.
    """

    printer: Printer
    plan: Plan
    target: Target
    baseline: int
    command: str

    @property
    def is_json(self) -> bool:
        """Whether standard output is reserved for one JSON object."""
        return self.printer.format == "json"

    def say(self, text: str) -> None:
        """Write human-readable text. It goes to standard error if standard output is reserved for JSON."""
        if self.is_json:
            sys.stderr.write(text)
            sys.stderr.flush()
        else:
            write(text)

    def show_preview(self, transactions: int, *, is_asking: bool) -> None:
        """List the keys that would be written and the keys that would be skipped."""
        if self.is_json and not is_asking:
            return
        keys_max = ASKED_KEYS_MAX if is_asking else None
        for action, mark in _WRITES.items():
            self._list(mark, KeyState.PENDING, action, keys_max)
        for state, (_, mark, _) in _SKIPS.items():
            self._list(mark, state, None, keys_max)
        self.say("".join(f"{line}\n" for line in self._summary(transactions)))

    def _summary(self, transactions: int) -> Iterator[str]:
        yield from self.target.notes
        counts = [f"{self.plan.count(KeyState.PENDING, one):,} to {mark}" for one, mark in _WRITES.items()]
        work = ", ".join(counts) if transactions else "nothing to do"
        yield f"Back to revision {self.target.revision}: {work}."
        if restored := self.plan.count(KeyState.RESTORED):
            yield f"Already put back: {_number(restored, 'key')}."
        yield from self._skips(_SKIPS)
        if transactions > 1:
            yield f"This needs {transactions:,} transactions. Clients can see the states between them."
        elif transactions:
            yield "This is one transaction."

    def show_result(self, status: str, transactions: int, revisions: Collection[int]) -> None:
        """Print the result. The JSON also includes the preview; `transactions` is the planned count."""
        if self.is_json:
            self._write_all(self._json(status, transactions, revisions))
        elif status in ("done", "incomplete") and transactions:
            states = (KeyState.MODIFIED, KeyState.TOO_LARGE)
            for state in states:
                self._list(_SKIPS[state][1], state, None, None)
            restored, pending = self.plan.count(KeyState.RESTORED), self.plan.count(KeyState.PENDING)
            where = f", up to revision {max(revisions)}" if revisions else ""
            left = f" Not confirmed: {_number(pending, 'key')}." if pending else ""
            done = (
                f"Put back: {_number(restored, 'key')}, in {_number(len(revisions), 'transaction')}{where}."
            )
            write("".join(f"{line}\n" for line in (done + left, *self._skips(states))))

    def _skips(self, states: Iterable[KeyState]) -> Iterator[str]:
        for state in states:
            if count := self.plan.count(state):
                yield f"{_SKIPS[state][2].format(baseline=self.baseline)}: {_number(count, 'key')}."

    def _list(self, mark: str, state: KeyState, action: WriteKind | None, keys_max: int | None) -> None:
        label = hex_label if self.printer.hex else key_label
        lines = (f"{mark:<10}{label(key)}\n" for key in islice(self.plan.keys(state, action), keys_max))
        while text := "".join(islice(lines, _TEXTS_PER_WRITE)):
            self.say(text)
        if keys_max is not None and (more := self.plan.count(state, action) - keys_max) > 0:
            self.say(f"{mark:<10}... and {more:,} more, which --dry-run lists\n")

    def _json(self, status: str, transactions: int, revisions: Collection[int]) -> Iterator[str]:
        head = {
            "status": status,
            "to_revision": self.target.revision,
            "unchanged_since": self.baseline,
            "timeline": self.target.timeline or None,
            "planned_transactions": transactions,
            "transactions": len(revisions),
            "revision": max(revisions, default=None),
            "command": self.command,
            "notes": list(self.target.notes),
        }
        yield json_text(head).removesuffix("}")
        lists = {
            **{name: self.plan.keys(KeyState.PENDING, action) for action, name in _WRITES.items()},
            **{f"{name}d": self.plan.keys(KeyState.RESTORED, action) for action, name in _WRITES.items()},
            **{name: self.plan.keys(state) for state, (name, _, _) in _SKIPS.items()},
        }
        for name, keys in lists.items():
            yield f',"{name}":['
            for position, key in enumerate(keys):
                yield f'{"," if position else ""}"{base64.b64encode(key).decode()}"'
            yield "]"
        yield "}\n"

    def _write_all(self, texts: Iterator[str]) -> None:
        while text := "".join(islice(texts, _TEXTS_PER_WRITE)):
            write(text)


def _number(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'' if count == 1 else 's'}"
