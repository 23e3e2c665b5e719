"""Fails each system call of a scenario in turn, and judges what the program reports and leaves behind.

    LD_PRELOAD=fail_at.so python -m tests.crash.failing PLACE SCENARIO... [--every N] [--match PATTERN]

The rule: the result is right, or an error names the cause. There is no traceback, and no claim that a file is
damaged or missing. A second run without faults then has every acknowledged write.

A first run lists the calls. Those of one kind, on one file and from one Python stack only repeat, so the
first stands for all. The process imports everything once, and forks for each run.
"""

import argparse
import ctypes
import errno
import faulthandler
import gc
import hashlib
import os
import random
import re
import select
import shutil
import signal
import sys
import time
import traceback
from collections import Counter
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Final

from tests.crash.failing_scenarios import SCENARIOS, Outcome, Scenario, insert_bugs, make_runs_cheap

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

# The bits with which `fail_at.c` says that a call can give an error.
ERROR_BITS: Final = {errno.EIO: 0, errno.EACCES: 1, errno.ENOSPC: 2}
# SQLite, which holds the scratch data of a salvage, has its own texts. They hide why an open has failed.
SQLITE_OPEN: Final = "scratch.db: (unable to open|attempt to write a readonly)"
OTHER_NAMES: Final = {
    errno.EIO: f"{SQLITE_OPEN}|scratch.db: disk I/O error",
    errno.EACCES: f"{SQLITE_OPEN}|scratch.db: disk I/O error",
    errno.ENOSPC: f"{SQLITE_OPEN}|scratch.db: database or disk is full|volume is full",
}
# Lasting faults that begin at nearby calls take the same paths.
LASTING_EVERY: Final = 5
LMDB_CALLS_MAX: Final = 3
HANG_S: Final = 60.0
# A member may retry for ever. Once it has named the cause, it is stopped after this time.
RETRYING_S: Final = 0.3
BUG: Final = re.compile(r"Traceback|internal error|Exception (in|ignored)|Fatal Python|never retrieved")
CLAIM: Final = re.compile(
    r"damage|corrupt|missing|was removed|no such|not exist|(holds|has|there is) no |not empty|not found"
    r"|not a data dir|in use by|another command|(?<!nothing )(is|was|are|has) lost",
    re.IGNORECASE,
)


@dataclass(frozen=True)
class Call:
    """A system call in the trace of `fail_at.c`. `stack` has the product's frames, innermost first."""

    kind: str
    file: str
    count: int
    errors: int
    path: str
    stack: tuple[str, ...]

    def __str__(self) -> str:
        return f"{self.kind} {self.path} in {' < '.join(self.stack)}"


@dataclass(frozen=True)
class Fault:
    call: Call
    error: int
    lasts: bool

    def is_named_in(self, output: str) -> bool:
        cause = f"{os.strerror(self.error)}|{OTHER_NAMES[self.error]}"
        return re.search(cause, output, re.IGNORECASE) is not None

    def __str__(self) -> str:
        return f"{errno.errorcode[self.error]} {'from' if self.lasts else 'once at'} {self.call}"


def read_calls(trace: Path) -> Iterator[Call]:
    for record in trace.read_text().split("CALL ")[1:]:
        kind, file, count, errors, path = record.partition("\n")[0].split(" ", 4)
        frames = re.findall(r'/etcdpy/(\S+)\.py", line (\d+) in (\S+)', record)
        stack = tuple(f"{module}:{line}:{function}" for module, line, function in frames)
        yield Call(kind, file, int(count), int(errors), path, stack)


def choose_faults(calls: list[Call], every: int, pattern: str) -> list[Fault]:
    """Return one in `every` of the usual faults, and all possible ones whose description has the pattern.

    The usual faults are one error for each call, and some lasting ones. A hash chooses them, because the
    position of a call depends on the timing of threads.
    """
    usual = []
    possible: list[Fault] = []
    for call in calls:
        functions = [frame.rpartition(":")[2] for frame in call.stack]
        choice = random.Random(f"{call.kind} {call.file} {functions}")
        errors = [error for error, bit in ERROR_BITS.items() if call.errors & bit == bit]
        possible += (Fault(call, error, lasts) for error in errors for lasts in (False, True))
        faults = [Fault(call, choice.choice(errors), lasts) for lasts in (False, True)]
        count = 1 if choice.randrange(LASTING_EVERY) else 2
        if every and not choice.randrange(every):
            usual += faults[:count]
    matching = [fault for fault in possible if pattern and re.search(pattern, str(fault))]
    return list(dict.fromkeys(usual + matching))


def claims_in(text: str) -> set[str]:
    """Return the words that call something damaged or missing, except in a condition."""
    return {match[0] for match in CLAIM.finditer(re.sub(r"\bIf [^,.]*", "", text))}


def _end_of(output: str) -> str:
    """Return the last lines that may explain a problem."""
    lines = [line for line in output.splitlines() if not re.search(r'"level":"info"|^    ', line)]
    return "".join(f"\n        {line}" for line in lines[-6:])


def digest_of(directory: Path) -> bytes:
    digest = hashlib.sha256()
    for path in sorted(directory.rglob("*")):
        has_data = path.is_file() and not path.name.endswith("-lock")
        digest.update(bytes(path) + b"\0" + (path.read_bytes() if has_data else b""))
    return digest.digest()


class Sweep:
    """The runs of one scenario."""

    def __init__(self, scenario: Scenario, place: Path) -> None:
        self._scenario = scenario
        self._output = place / "output"
        self._trace = place / "trace"
        self._start = place / "start"
        self._checked: dict[object, str] = {}
        scenario.prepare()
        scenario.work.rename(self._start)
        gc.freeze()
        self._usual = self._run(None)
        assert self._usual.is_done, self._usual
        self.calls = list(read_calls(self._trace))
        problem = self._check(self._usual)
        assert not problem, problem

    def distinct_calls(self) -> list[Call]:
        first: dict[object, Call] = {}
        repeats: Counter[object] = Counter()
        for call in self.calls:
            site = (call.kind, call.file, call.stack)
            repeats[site] += 1
            # Opening a database is one line of Python, in which LMDB makes different calls of one kind.
            is_opening = call.stack and call.stack[0].endswith(("open_environment", "open_tables"))
            first.setdefault((site, min(repeats[site], LMDB_CALLS_MAX) if is_opening else 0), call)
        return sorted((call for call in first.values() if self._scenario.covers(str(call))), key=str)

    def find_problem(self, fault: Fault) -> str | None:
        """Return how a run breaks the rule, or "". Return None if it has not made the call."""
        outcome = self._run(fault)
        failed = next(read_calls(self._trace), None)
        problem = self._judge_report(fault, outcome) or self._check(outcome)
        if problem:
            # Threads may have changed the order of the calls.
            is_planned = failed is None or failed.stack[:2] == fault.call.stack[:2]
            return f"{fault if is_planned else replace(fault, call=failed)}\n    {problem}"
        return None if failed is None else ""

    def _judge_report(self, fault: Fault, outcome: Outcome) -> str:
        output = outcome.output
        if BUG.search(output) or (outcome.status < 0 and outcome.status != -signal.SIGTERM):
            return f"crashes or hangs ({outcome.status}): {_end_of(output)}"
        if not outcome.is_done and not fault.is_named_in(output):
            return f"does not name the cause: {_end_of(output)}"
        if fault.error == errno.EIO and fault.is_named_in(output) and "the disk cannot read" in output:
            return ""  # a bad block gives the same error
        usual = claims_in(self._usual.output)
        claims = (line for line in output.splitlines() if claims_in(line) - usual)
        return next((f"makes a false claim: {line[:700]}" for line in claims), "")

    def _check(self, outcome: Outcome) -> str:
        """Make the second run, unless an earlier fault has left the same files."""
        key = (digest_of(self._scenario.work), outcome.is_done, outcome.acknowledged)
        if key not in self._checked:
            status = self._in_child(partial(self._scenario.check, outcome))
            self._checked[key] = (
                f"fails the second run: {_end_of(self._output.read_text())}" if status else ""
            )
        return self._checked[key] and f"{self._checked[key]}\n    after: {_end_of(outcome.output)}"

    def _run(self, fault: Fault | None) -> Outcome:
        scenario = self._scenario
        shutil.rmtree(scenario.work, ignore_errors=True)
        shutil.copytree(self._start, scenario.work)

        def run() -> int:
            library = ctypes.CDLL(None)
            trace = os.open(self._trace, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND)
            faulthandler.register(signal.SIGURG, trace, all_threads=False)
            if fault is None:
                # faulthandler ends a stack at an optimized call of a class. Monitoring prevents those.
                sys.monitoring.use_tool_id(sys.monitoring.PROFILER_ID, "stacks")
                sys.monitoring.set_events(sys.monitoring.PROFILER_ID, sys.monitoring.events.CALL)
            else:
                name = f"{fault.call.kind} {fault.call.file}"
                library.fail_at(name.encode(), fault.call.count, fault.error, fault.lasts)
            library.watch(bytes(scenario.disk), trace)
            return scenario.run()

        status = self._in_child(run, fault if scenario.may_retry else None)
        return scenario.outcome(status, self._output.read_text(errors="replace"))

    def _in_child(self, work: Callable[[], int | None], fault: Fault | None = None) -> int:
        """Return the exit status of `work`. Stop it if it runs on after it has named the fault."""
        sys.stdout.flush()
        output = os.open(self._output, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND)
        ended, alive = os.pipe()
        child = os.fork()
        if not child:
            status = 1
            try:
                os.dup2(output, 1)
                os.dup2(output, 2)
                status = work() or 0
            except BaseException:  # noqa: BLE001  # as Python reports it
                traceback.print_exc()
            finally:
                sys.stdout.flush()
                sys.stderr.flush()
                os._exit(status)
        os.close(output)
        os.close(alive)
        deadline = time.monotonic() + HANG_S
        while not select.select([ended], [], [], RETRYING_S)[0]:
            if time.monotonic() > deadline:
                os.kill(child, signal.SIGKILL)
            elif fault and fault.is_named_in(self._output.read_text(errors="replace")):
                fault = None
                if not select.select([ended], [], [], RETRYING_S)[0]:
                    os.kill(child, signal.SIGTERM)
        os.close(ended)
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


def sweep_scenario(name: str, options: argparse.Namespace) -> int:
    """Print what the faults of one scenario show, and return the number of problems."""
    problems = []
    with TemporaryDirectory(dir=options.place) as temporary:
        place = Path(temporary).resolve()
        with SCENARIOS[name](place / "work") as scenario:
            sweep = Sweep(scenario, place)
            calls = sweep.distinct_calls()
            for fault in choose_faults(calls, options.every, options.match):
                problems.append(sweep.find_problem(fault))
                if problems[-1]:
                    sys.stdout.write(f"FOUND in {name}: {problems[-1]}\n")
    found = sum(map(bool, problems))
    sys.stdout.write(
        f"kinds: {' '.join(sorted({call.kind for call in sweep.calls}))}\n"
        f"{name}: {len(sweep.calls)} calls, {len(calls)} distinct, "
        f"{len(problems) - problems.count(None)} faults, {problems.count(None)} not reached, {found} found\n"
    )
    return found


def main() -> int:
    parser = argparse.ArgumentParser()
    parser.add_argument("place", type=Path)
    parser.add_argument("scenarios", choices=SCENARIOS, nargs="+")
    parser.add_argument("--every", type=int, default=1, help="try one in N of the usual faults; 0 for none")
    parser.add_argument("--match", default="", help="also try all faults with this pattern, such as a dot")
    parser.add_argument("--control", action="store_true", help="insert bugs that the sweep must find")
    options = parser.parse_args()
    make_runs_cheap()
    if options.control:
        insert_bugs()
    return bool(sum(sweep_scenario(name, options) for name in options.scenarios))


if __name__ == "__main__":
    sys.exit(main())
