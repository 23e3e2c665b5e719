"""Prints the preview and the result of a plan. Lists of keys are streamed, because they can be long."""

from __future__ import annotations

import base64
import sys
from abc import ABC, abstractmethod
from itertools import islice
from typing import TYPE_CHECKING, ClassVar, Final

from etcdpy.commands.commandline.go_text import json_text
from etcdpy.commands.ctl.changes.plan import KeyState, WriteKind
from etcdpy.commands.ctl.printer import write
from etcdpy.state.usage.labels import hex_label, key_label

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator, Mapping

    from etcdpy.commands.ctl.changes.plan import Plan
    from etcdpy.commands.ctl.printer import Printer

# Maximum number of keys listed per category before the confirmation prompt.
ASKED_KEYS_MAX: Final = 20
_TEXTS_PER_WRITE: Final = 256
WRITES: Final = {WriteKind.CREATE: "create", WriteKind.CHANGE: "change", WriteKind.DELETE: "delete"}
# For each state of a skipped key: its JSON field name, its label in key lists, and its summary text.
SKIPS: Final = {
    KeyState.LEASED: ("leased", "lease", "Skipped, because the old or current version has a lease"),
    KeyState.MODIFIED: ("modified", "modified", "Skipped, because of a change after revision {baseline}"),
    KeyState.TOO_LARGE: ("too_large", "too large", "Not written, because of the request size limit"),
}


class PlanReport(ABC):
    """Prints the output of one run. The caller must not let the plan change while a method runs.

    A subclass has the wording of one command.

    Attributes:
        done: the label for keys that have reached their target state.
        incomplete: the sentence that follows an error between two transactions.
        resume_advice: how to continue after such an error.
        restart_advice: how to start again after a compaction.
    """

    skips: ClassVar[Mapping[KeyState, tuple[str, str, str]]] = SKIPS
    done: ClassVar[str]
    incomplete: ClassVar[str]
    restart_advice: ClassVar[str]

    def __init__(self, printer: Printer, plan: Plan, baseline: int, resume_advice: str) -> None:
        self.printer = printer
        self.plan = plan
        self.baseline = baseline
        self.resume_advice = resume_advice

    @abstractmethod
    def _headlines(self, work: str) -> Iterator[str]:
        """Yield the first lines of the preview's summary. `work` has the numbers of writes."""

    @abstractmethod
    def _json_head(self, status: str, counts: Mapping[str, object]) -> dict[str, object]:
        """Return the JSON fields that precede the lists of keys. They include both arguments."""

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
        self._list_writes(keys_max)
        for state, (_, mark, _) in self.skips.items():
            self._list(mark, state, None, keys_max)
        self.say("".join(f"{line}\n" for line in self._summary(transactions)))

    def _list_writes(self, keys_max: int | None) -> None:
        for action, mark in WRITES.items():
            self._list(mark, KeyState.PENDING, action, keys_max)

    def _summary(self, transactions: int) -> Iterator[str]:
        counts = [f"{self.plan.count(KeyState.PENDING, one):,} to {mark}" for one, mark in WRITES.items()]
        has_work = self.plan.count(KeyState.PENDING) > 0
        yield from self._headlines(", ".join(counts) if has_work else "nothing to do")
        if restored := self.plan.count(KeyState.RESTORED):
            yield f"Already {self.done.lower()}: {count_text(restored, 'key')}."
        yield from self._skips(self.skips)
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
                self._list(self.skips[state][1], state, None, None)
            restored, pending = self.plan.count(KeyState.RESTORED), self.plan.count(KeyState.PENDING)
            where = f", up to revision {max(revisions)}" if revisions else ""
            left = f" Not confirmed: {count_text(pending, 'key')}." if pending else ""
            amount = f"{count_text(restored, 'key')}, in {count_text(len(revisions), 'transaction')}"
            done = f"{self.done}: {amount}{where}."
            write("".join(f"{line}\n" for line in (done + left, *self._skips(states))))

    def _skips(self, states: Iterable[KeyState]) -> Iterator[str]:
        for state in states:
            if count := self.plan.count(state):
                yield f"{self.skips[state][2].format(baseline=self.baseline)}: {count_text(count, 'key')}."

    def _list(self, mark: str, state: KeyState, action: WriteKind | None, keys_max: int | None) -> None:
        self._say_all(self._key_line(mark, key) for key in islice(self.plan.keys(state, action), keys_max))
        if keys_max is not None and (more := self.plan.count(state, action) - keys_max) > 0:
            self.say(f"{mark:<10}... and {more:,} more, which --dry-run lists\n")

    def _key_line(self, mark: str, key: bytes) -> str:
        return f"{mark:<10}{hex_label(key) if self.printer.hex else key_label(key)}\n"

    def _say_all(self, lines: Iterator[str]) -> None:
        while text := "".join(islice(lines, _TEXTS_PER_WRITE)):
            self.say(text)

    def _json(self, status: str, transactions: int, revisions: Collection[int]) -> Iterator[str]:
        counts = {
            "planned_transactions": transactions,
            "transactions": len(revisions),
            "revision": max(revisions, default=None),
        }
        yield json_text(self._json_head(status, counts)).removesuffix("}")
        lists = {
            **{name: self.plan.keys(KeyState.PENDING, action) for action, name in WRITES.items()},
            **{f"{name}d": self.plan.keys(KeyState.RESTORED, action) for action, name in WRITES.items()},
            **{name: self.plan.keys(state) for state, (name, _, _) in self.skips.items()},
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


def count_text(count: int, noun: str) -> str:
    """Return a number with a noun in the singular or the plural."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"
