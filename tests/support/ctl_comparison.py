"""Runs the same commands with etcdctl and `etcdpyctl`, each on etcd and on etcdpy, and compares the outputs.

The four servers have the same ids, because they advertise the same peer URL, and the same revisions, because
they get the same commands. Only the port, durations, random ids and the name of the program are masked.

A step marked `state` prints values that differ even between two servers of one kind, such as the size of the
database. Both programs run it on one server of each kind, and between the kinds these values are masked.
"""

import contextlib
import json
import re
import shlex
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

from tests.support.waiting import eventually

from .ctl import without_log_lines
from .ctl_fork_server import ForkServer
from .programs import clean_environment, reference_program
from .scrape import fetch
from .server import Server

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from .programs import Kind

FOLLOW_SECONDS_MAX = 60.0
SERVER_FLAGS = (
    "--initial-advertise-peer-urls=http://127.0.0.1:2",
    "--initial-cluster=default=http://127.0.0.1:2",
    "--bcrypt-cost=4",
)
TOOK = re.compile(r"\b[0-9.]+(ns|µs|ms|s)\b")
ID = re.compile(r"\b[0-9a-f]{15,16}\b|\b\d{17,20}\b")
SAVED_ID = re.compile(r"lease ([0-9a-f]+) granted|Member +([0-9a-f]+) added")
STATE = tuple(
    (re.compile(pattern), replacement)
    for pattern, replacement in (
        (r'"(dbSize|dbSizeInUse|raftIndex|raftAppliedIndex)":\d+', r'"\1":*'),
        (r'"(DBSize|DBSizeInUse|RaftIndex|RaftAppliedIndex)" : \d+', r'"\1" : *'),
        (r"\b[0-9.]+ [kM]?B\b", "(size)"),
        (r"\b\d+%", "(share)"),
        (r"(false|true)((?:, | │ +)\d+)(?:, | │ +)\d+(?:, | │ +)\d+", r"\1\2 (index)"),
    )
)
# Go's text format of a message has one or two spaces here, depending on the build of the program.
GO_SPACES = re.compile(r"(memberID:\d+) +alarm")
# The lines in the lists of commands and flags that etcdctl does not have.
ADDED_COMMAND = re.compile(
    r"^  (doctor +Diagnoses|usage +Shows what|rollback +Undoes changes|backup +Manages the"
    r"| +--proxy-from-env\S*\s+connect|edit +Changes the value|kube +Finds deleted"
    r"| +--context string\s+take all|dump +Prints all users,|apply +Makes users,|top +Shows which"
    r"|find +Searches keys|cp +Copies a key|mv +Renames a key| +--ttl string\s+attach the key"
    r"| +--consistency string\s+Confirm| +--from-snapshot string\s+Snapshot| +--skip-hash-check\S*\s+Accept"
    r"|history +Lists the changes|ls +Lists one level|dump +Prints the keys|apply +Writes the keys) .*\n",
    re.MULTILINE,
)
# `ls`, `cp`, `mv` and `top` are similar to most short words, and are suggested for them, sometimes alone.
# `edit` and `kube` are suggested for their abbreviations.
SUGGESTED_LS = re.compile(
    r"\nDid you mean this\?\n(?:\t(?:ls|cp|mv|top)\n)+\n|^\t(?:ls|cp|mv|top|edit|kube)\n", re.MULTILINE
)
# The parts of a help page that etcdpyctl words differently.
PROSE = re.compile(r"\A(?:.*\n)*?(?=Usage:)|(?<=\nExamples:\n)(?:.+\n|\n(?= ))*")


@dataclass(frozen=True)
class Step:
    """A command line, and which parts of its output can differ."""

    line: str
    stdin: str = ""
    env: tuple[tuple[str, str], ...] = ()
    state: bool = False  # both programs run on one server, see above
    prose: bool = False  # a help page, whose description differs
    took: bool = False  # durations
    ids: bool = False  # random ids
    unordered: bool = False  # members or keys are ordered by ids or by Go's maps
    until: str = ""  # interrupt the command after this line
    end: signal.Signals = signal.SIGINT
    bare: bool = False  # no --endpoints
    cluster_version: str = ""  # wait afterwards until the server reports this one


@dataclass
class Side:
    """One program on a server of one kind."""

    name: str
    server: Server
    run: Callable[[list[str], dict[str, str], Path, Path, Path], int]
    program: tuple[str, ...]
    directory: Path
    names: dict[str, str] = field(default_factory=dict)

    def play(self, step: Step, server: Server) -> str:
        """Run the step and return its masked output and exit code."""
        stdin, out, err = (self.directory / f"{self.name}-{name}" for name in ("in", "out", "err"))
        stdin.write_text(step.stdin)
        out.write_bytes(b"")
        err.write_bytes(b"")
        line = step.line.format(endpoint=server.endpoint, directory=self.directory / self.name, **self.names)
        arguments = ([] if step.bare else [f"--endpoints={server.endpoint}"]) + shlex.split(line)
        environment = clean_environment(**dict(step.env))
        if step.until:
            code = self._follow(step, arguments, environment, stdin, out, err)
        else:
            code = self.run(arguments, environment, stdin, out, err)
        if step.cluster_version:
            wait_for_cluster_version(server, step.cluster_version)
        output = out.read_bytes().decode("utf-8", "surrogateescape")
        if match := SAVED_ID.match(output):
            self.names["lease" if match[1] else "member"] = match[1] or match[2]
        errors = without_log_lines(err.read_bytes().decode("utf-8", "surrogateescape"))
        if step.prose:
            output = PROSE.sub("", output)
            output = re.sub("--help +", "--help ", output)  # an added flag widens the column
        return self._mask(f"{output}--- stderr\n{errors}--- exit {code}\n", step, server)

    def _follow(
        self, step: Step, arguments: list[str], environment: dict[str, str], stdin: Path, out: Path, err: Path
    ) -> int:
        with stdin.open("rb") as source, out.open("wb") as target, err.open("wb") as errors:
            process = subprocess.Popen(
                [*self.program, *arguments],
                stdin=source,
                stdout=subprocess.PIPE,
                stderr=errors,
                env=environment,
            )
            timer = threading.Timer(FOLLOW_SECONDS_MAX, process.kill)
            timer.start()
            with process:
                assert process.stdout is not None
                for line in process.stdout:
                    target.write(line)
                    if step.until.encode() in line:
                        break
                process.send_signal(step.end)
                target.write(process.stdout.read())
            timer.cancel()
        return process.returncode

    def _mask(self, text: str, step: Step, server: Server) -> str:
        text = text.replace(server.endpoint, "(endpoint)").replace(str(self.directory / self.name), "(file)")
        text = ADDED_COMMAND.sub("", text.replace("etcdpyctl", "etcdctl"))
        text = SUGGESTED_LS.sub("", text)
        if "--print-value-only" in text:  # in the help of `get`, `--from-snapshot` widens the first column
            text = re.sub(r"(?<=\S)  +", "  ", text)
        for name, number in self.names.items():
            for form in (number.zfill(16), number.rjust(16), number, str(int(number, 16))):
                text = text.replace(form, f"({name})")
        if step.ids:
            text = ID.sub("(id)", text)
        if step.took:
            text = without_widths(TOOK.sub("(time)", text))
        if step.unordered:
            text = " ".join(sorted(re.split(r'[\s,()\[\]{}│"=]+', text))) + "\n"
        return GO_SPACES.sub(r"\1 alarm", text)


def wait_for_cluster_version(server: Server, version: str) -> None:
    """Poll `/version` until it reports this cluster version."""
    eventually(lambda: json.loads(fetch(server.endpoint, "/version").text)["etcdcluster"].startswith(version))


@dataclass
class CtlComparison:
    """Four sides: etcdctl and etcdpyctl on the reference, then both on the candidate."""

    sides: tuple[Side, ...]
    threads: ThreadPoolExecutor

    def play(self, step: Step) -> dict[str, str]:
        """Run the step on every side and return the outputs by side."""
        if step.state:
            output = [
                side.play(step, self.sides[number & ~1].server) for number, side in enumerate(self.sides)
            ]
        else:
            output = list(self.threads.map(lambda side: side.play(step, side.server), self.sides))
        return {side.name: text for side, text in zip(self.sides, output, strict=True)}

    def differences(self, step: Step) -> str:
        """Run a step and return a report of the outputs that differ."""
        output = self.play(step)
        names = list(output)
        # A server can flush or propose between the runs of the two programs. Such a step only reads.
        while step.state and not is_pairwise_equal(output) and (again := self.play(step)) != output:
            output = again
        pairs = [(names[0], names[1]), (names[0], names[2]), (names[2], names[3])]
        report = ""
        for (left, right), mask in zip(pairs, (str, without_state if step.state else str, str), strict=True):
            if mask(output[left]) != mask(output[right]):
                report += f"=== {left}\n{output[left]}=== {right}\n{output[right]}"
        return report


def is_pairwise_equal(output: dict[str, str]) -> bool:
    """Return whether both programs have printed the same for each server."""
    texts = list(output.values())
    return texts[::2] == texts[1::2]


def without_state(text: str) -> str:
    """Mask numbers that depend on how a server stores its data."""
    for pattern, replacement in STATE:
        text = pattern.sub(replacement, text)
    return without_widths(text)


def without_widths(text: str) -> str:
    """Remove the padding of table columns, which depends on the values."""
    return re.sub(r"─{2,}", "─", re.sub(r" {2,}", " ", text))


@contextlib.contextmanager
def start_comparison(
    reference: Kind, candidate: Kind, directory: Path, flags: Sequence[str] = ()
) -> Iterator[CtlComparison]:
    """Start two servers of each kind, one for each program."""
    etcdctl = reference_program("etcdctl")
    script = Path(sys.executable).parent / "etcdpyctl"
    etcdpyctl = (str(script),) if script.exists() else (sys.executable, "-m", "etcdpy.commands.ctl.main")

    def run_etcdctl(
        arguments: list[str], environment: dict[str, str], stdin: Path, out: Path, err: Path
    ) -> int:
        with stdin.open("rb") as source, out.open("wb") as target, err.open("wb") as errors:
            result = subprocess.run(
                [etcdctl, *arguments],
                stdin=source,
                stdout=target,
                stderr=errors,
                env=environment,
                timeout=60,
                check=False,
            )
        return result.returncode

    with contextlib.ExitStack() as stack:
        sides = []
        for kind in (reference, candidate):
            for name, program in (("etcdctl", (etcdctl,)), ("etcdpyctl", etcdpyctl)):
                server = Server(kind, directory / f"{name}-{kind.name}", (*SERVER_FLAGS, *flags))
                run = run_etcdctl if name == "etcdctl" else stack.enter_context(ForkServer()).run
                label = f"{name}-on-{kind.name}"
                sides.append(Side(label, stack.enter_context(server), run, program, directory))
        yield CtlComparison(tuple(sides), stack.enter_context(ThreadPoolExecutor(len(sides))))
