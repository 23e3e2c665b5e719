"""Prints the preview and the result of a plan. Lists of keys are streamed, because they can be long."""

import base64
import sys
from abc import ABC, abstractmethod
from collections.abc import Collection, Iterable, Iterator, Mapping, Set
from itertools import chain, islice, product, starmap
from typing import ClassVar, Final

from etcdpy.commands.commandline.go_text import json_text
from etcdpy.commands.ctl.changes.diff import diff_lines, json_diff_lines
from etcdpy.commands.ctl.changes.foreign_keys import find_key_of_longer_word
from etcdpy.commands.ctl.changes.suggestions import cluster_command
from etcdpy.commands.ctl.flags import ANY_PREFIX
from etcdpy.commands.ctl.printer import write
from etcdpy.foundation.escaping import printable
from etcdpy.foundation.redaction import hide_in_setting
from etcdpy.state.usage.labels import hex_label, key_label
from etcdpy.tools.changes.plan import KeyState, Plan, WriteKind
from etcdpy.tools.changes.revisions import revisions_text
from etcdpy.tools.wording import count_text
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.operations.invocation.errors import CommandError
lazy from etcdpy.tools.changes.problems import Problem
lazy from etcdpy.tools.history.keys import History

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
_FAILED: Final = (KeyState.MODIFIED, KeyState.TOO_LARGE)


class PlanReport(ABC):
    """Prints the output of one run. The caller must not let the plan change while a method runs.

    A subclass has the wording of one command.

    Attributes:
        done: the label for keys that have reached their target state.
        incomplete: the sentence that follows an error between two transactions.
        resume_advice: how to continue after such an error.
        restart_advice: how to start again after a compaction.
        is_revertible: whether `rollback --revert` is a safe way to undo the run.
        problems: the objections to the plan.
        outcome: `unchanged`, `changed`, or `unknown` if a transaction may still commit.
        revert_command: the command line that undoes this run's writes, once all of them are known.
        undo_notes: remarks about that command.
    """

    skips: ClassVar[Mapping[KeyState, tuple[str, str, str]]] = SKIPS
    done: str
    incomplete: str
    restart_advice: str
    is_revertible: ClassVar[bool] = True

    def __init__(
        self, history: History[CommandClient], plan: Plan, baseline: int, resume_advice: str
    ) -> None:
        self.history = history
        self.printer = history.client.printer
        self.plan = plan
        self.baseline = baseline
        self.resume_advice = resume_advice
        self.problems: list[Problem] = []
        self.outcome = "unchanged"
        self.revert_command: str | None = None
        self.undo_notes: list[str] = []
        self._done_earlier = 0
        self._is_read_only = any(map(history.client.options.values.get, ("dry-run", "check")))

    @abstractmethod
    def find_conflict(self) -> CommandError | None:
        """Return an error if other clients' writes have made the run skip keys that it had to write."""

    def find_omissions(self) -> Iterable[Problem]:
        """Return what the plan is known to leave undone, unless a flag accepts it."""
        return ()

    @abstractmethod
    def _headlines(self, work: str) -> Iterator[str]:
        """Yield the first lines of the preview's summary. `work` has the numbers of writes."""

    @abstractmethod
    def _json_head(self, status: str, counts: Mapping[str, object]) -> dict[str, object]:
        """Return the JSON fields that precede the lists of keys, including `status` and `counts`."""

    @property
    def is_json(self) -> bool:
        """Whether standard output is reserved for one JSON object."""
        return self.printer.format == "json"

    def add_undo(self, own: Set[int], watched: Set[int]) -> None:
        """Record the revisions of this run. `watched` has those of all writes to the selected keys."""
        if not self.is_revertible:
            return
        selection = self.history.selection
        flags = [f"--revert={self.spell_revisions(own, watched)}"]
        # `rollback` would refuse this prefix as mistyped. Allow it, as the undo covers only this run's keys.
        if find_key_of_longer_word(selection.key.partition(b"\0")[0], self.plan.keys(KeyState.RESTORED)):
            flags.append(f"--{ANY_PREFIX.name}")
        self.revert_command = cluster_command(self.history.client.options, "rollback", selection, *flags)
        if self._done_earlier:
            keys = f"{count_text(self._done_earlier, 'key')} already {self.done.lower()}"
            self.undo_notes.append(f"Undoing covers only this run, and not the {keys} before it.")

    def spell_revisions(self, own: Set[int], watched: Set[int]) -> str:
        """Return the value of `--revert` that covers no write of another client."""
        if b"\0" in self.history.selection.key:
            # No argument can contain the byte 0, so the undo command uses the prefix before it. That covers
            # keys that were not watched, so assume another client's write after each of ours.
            watched = {*own, *(revision + 1 for revision in own)}
        return revisions_text(own, watched)

    def warn(self, problem: Problem) -> None:
        sys.stderr.write(f"Warning: {problem.text}\n")
        self.problems.append(problem)

    def say(self, text: str) -> None:
        """Write human-readable text. It goes to standard error if standard output is reserved for JSON."""
        if self.is_json:
            sys.stderr.write(text)
            sys.stderr.flush()
        else:
            self._write(text)

    def show_preview(self, transactions: int, *, is_asking: bool) -> None:
        """List the keys that would be written and the keys that would be skipped."""
        self._done_earlier = self.plan.count(KeyState.RESTORED)
        if self.is_json and not is_asking:
            return
        keys_max = ASKED_KEYS_MAX if is_asking else None
        self._list_writes(keys_max)
        for state, (_, mark, _) in self.skips.items():
            self._list(mark, state, None, keys_max)
        self.say("".join(f"{line}\n" for line in self._summary(transactions)))

    def _list_writes(self, keys_max: int | None) -> None:
        for action in WRITES:
            self._list_pending(action, keys_max)

    def _list_pending(self, action: WriteKind, keys_max: int | None) -> None:
        if self.plan.keeps_replaced_values:
            self._say_all(self._lines_with_diffs(action))
        else:
            self._list(WRITES[action], KeyState.PENDING, action, keys_max)

    def _lines_with_diffs(self, action: WriteKind) -> Iterator[str]:
        for key, old, new in self.plan.values(KeyState.PENDING, action):
            yield self._key_line(WRITES[action], key)
            yield from (f"    {line}\n" for line in diff_lines(old, new))

    def _summary(self, transactions: int) -> Iterator[str]:
        counts = [
            f"{self.plan.count(KeyState.PENDING, action):,} to {mark}" for action, mark in WRITES.items()
        ]
        has_work = self.plan.count(KeyState.PENDING) > 0
        yield from cluster_lines(self.history.client)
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
            for state in _FAILED:
                self._list(self.skips[state][1], state, None, None)
            self._write("".join(f"{line}\n" for line in self.result_lines(revisions)))

    def result_lines(self, revisions: Collection[int]) -> Iterator[str]:
        """Yield the summary of a run that has tried to write, and the command that undoes it."""
        restored = self.plan.count(KeyState.RESTORED)
        pending = self.plan.count(KeyState.PENDING)
        where = f", up to revision {max(revisions)}" if revisions else ""
        left = f" Not confirmed: {count_text(pending, 'key')}." if pending else ""
        amount = f"{count_text(restored, 'key')}, in {count_text(len(revisions), 'transaction')}"
        yield f"{self.done}: {amount}{where}.{left}"
        yield from self._skips(_FAILED)
        yield from self._undo_lines()

    def _undo_lines(self) -> list[str]:
        return [*self.undo_notes, "To undo this:", f"  {self.revert_command}"] if self.revert_command else []

    def _skips(self, states: Iterable[KeyState]) -> Iterator[str]:
        for state in states:
            if count := self.plan.count(state):
                yield f"{self.skips[state][2].format(baseline=self.baseline)}: {count_text(count, 'key')}."

    def _list(self, mark: str, state: KeyState, action: WriteKind | None, keys_max: int | None) -> None:
        self._list_keys(mark, self.plan.keys(state, action), keys_max)

    def _list_keys(self, mark: str, keys: Iterator[bytes], keys_max: int | None) -> None:
        self._say_all(self._key_line(mark, key) for key in islice(keys, keys_max))
        if more := sum(1 for _ in keys):
            self.say(f"{mark:<10}... and {more:,} more, which --dry-run lists\n")

    def _key_line(self, mark: str, key: bytes) -> str:
        return f"{mark:<10}{hex_label(key) if self.printer.hex else key_label(key)}\n"

    def _say_all(self, lines: Iterator[str]) -> None:
        while text := "".join(islice(lines, _TEXTS_PER_WRITE)):
            self.say(text)

    def _json(self, status: str, transactions: int, revisions: Collection[int]) -> Iterator[str]:
        # `planned_transactions` comes from the preview. The other two fields describe what was applied.
        counts = {
            "planned_transactions": transactions,
            "transactions": len(revisions),
            "revision": max(revisions, default=None),
        }
        head = {
            **self._json_head(status, counts),
            **cluster_fields(self.history.client),
            "problems": [problem._asdict() for problem in self.problems],
            "outcome": self.outcome,
            "revert_command": self.revert_command,
        }
        yield json_text(head).removesuffix("}")
        if self.plan.keeps_replaced_values:
            yield from self._json_diffs()
        for name, keys in self._json_lists().items():
            yield f',"{name}":['
            for position, key in enumerate(keys):
                yield f'{"," if position else ""}"{base64.b64encode(key).decode()}"'
            yield "]"
        yield "}\n"

    def _json_lists(self) -> dict[str, Iterator[bytes]]:
        return {
            **{name: self.plan.keys(KeyState.PENDING, action) for action, name in WRITES.items()},
            **{f"{name}d": self.plan.keys(KeyState.RESTORED, action) for action, name in WRITES.items()},
            **{name: self.plan.keys(state) for state, (name, _, _) in self.skips.items()},
        }

    def _json_diffs(self) -> Iterator[str]:
        groups = starmap(self.plan.values, product((KeyState.PENDING, KeyState.RESTORED), WRITES))
        yield ',"diffs":['
        for position, (key, old, new) in enumerate(chain.from_iterable(groups)):
            yield ("," if position else "") + json_text({"key": key, "lines": json_diff_lines(old, new)})
        yield "]"

    def _write_all(self, texts: Iterator[str]) -> None:
        while text := "".join(islice(texts, _TEXTS_PER_WRITE)):
            self._write(text)

    def _write(self, text: str) -> None:
        # A closed pipe may end only a read-only run. Otherwise the user must still learn what was changed.
        write(text, may_exit=self._is_read_only)


def cluster_lines(client: CommandClient) -> Iterator[str]:
    """Yield the lines of a preview that say which cluster would change."""
    if context := client.options.text("context"):
        yield f"Context: {context}"
    yield f"Endpoints: {printable(','.join(map(hide_in_setting, client.settings.endpoints)))}"


def cluster_fields(client: CommandClient) -> dict[str, object]:
    """Return the JSON form of `cluster_lines`."""
    endpoints = list(map(hide_in_setting, client.settings.endpoints))
    return {"context": client.options.text("context") or None, "endpoints": endpoints}
