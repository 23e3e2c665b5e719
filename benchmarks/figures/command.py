"""Measures rates and latencies beside etcd, and writes them into docs/performance.md.

A complete run saves benchmarks/results/figures.json after each round, and writes the page at its end. A run
of other servers, fewer cases, or fewer or shorter rounds only prints its tables. Use an idle machine.

Each round starts and fills new servers for each setup: one, gateway, many, kubernetes, one-tls, three and
three-tls. Each case runs on them in turn, and the next round begins with the other server. A complete run
takes about an hour.

    /s       Each caller sends its next request when it has a response. Watch cases count events.
    ratio    etcdpy's rate divided by etcd's: the median round, then the lowest and the highest. The
             machine's speed varies, so both rates are those of the median round.
    CPU us   The CPU time of all members per request, until they are idle after the last one.
    cores    etcd's CPU time divided by that of etcdpy's main thread, which limits a member on a large
             machine. etcd needs this many cores to match it.
    p99      Requests start on a fixed schedule, at half of etcd's rate, and their latency counts from the
             scheduled start. Go's timers add up to 1 ms. With fewer than 100 requests, it is the longest.
    load     The p99 at rising rates, until a server answers less than nine tenths of the offered rate.
             Beyond its highest rate, the latency depends on the length of the run.

CPU times and latencies are medians of the rounds. A failed run is left out, and makes the exit code 1.
"""

import argparse
import json
import shutil
import sys
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

from benchmarks.tools import ToolMissing, build_loadgen, machine, save
from tests.support.programs import Kind, candidate_kind, reference_kind

from . import page
from .rounds import Round
from .setups import Setup, select
from .summary import CANDIDATE, REFERENCE

PAGE = Path(__file__).resolve().parents[2] / "docs" / "performance.md"
ROUNDS, SECONDS = 3, 5.0


def main(arguments: list[str] | None = None) -> int:
    parser = _parser()
    options = parser.parse_args(arguments)
    setups = select(options.only or [""])
    if not setups:
        parser.error("no case contains the text of --only")
    if options.no_sweeps:
        setups = [replace(setup, swept=()) for setup in setups]
    if options.rounds < 1 or options.seconds <= 0:
        parser.error("--rounds and --seconds must be positive")
    is_complete = options.rounds >= ROUNDS and options.seconds >= SECONDS
    is_complete = is_complete and not any(
        (options.only, options.no_sweeps, options.reference, options.candidate)
    )
    options.save = options.save or ("figures" if is_complete else None)
    try:
        result = json.loads(options.result.read_text()) if options.result else _measure(options, setups)
        print("\n\n".join(f"{name}:\n\n{text}" for name, text in page.sections(result).items() if text))
        if is_complete or options.result:
            page.write(result, options.page)
            print(f"wrote {options.page}", file=sys.stderr)
    except (OSError, json.JSONDecodeError, ToolMissing, page.MissingMark) as error:
        print(f"error: {error}", file=sys.stderr)
        return 1
    errors = [error for one in result["rounds"] for error in one["errors"]]
    sys.stderr.writelines(f"failed: {error}\n" for error in errors)
    return 1 if errors else 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.figures",
        description=__doc__,
        formatter_class=argparse.RawTextHelpFormatter,
    )
    add = parser.add_argument
    add("--rounds", type=int, default=ROUNDS, help="rounds, each with new servers (%(default)s)")
    add("--seconds", type=float, default=SECONDS, help="duration of each run of a case (%(default)s)")
    add(
        "--only",
        action="append",
        metavar="TEXT",
        help="cases with this text, such as 'three: put'; repeatable",
    )
    add("--no-sweeps", action="store_true", help="leave out the latency at rising loads")
    add("--reference", metavar="PATH", help="a server to run instead of etcd, such as another etcdpy")
    add("--candidate", metavar="PATH", help="a server to run instead of this etcdpy")
    add("--directory", help="directory for the data; its disk determines the speed of writes")
    add("--save", metavar="NAME", help="write benchmarks/results/NAME.json")
    add("--from", dest="result", type=Path, metavar="FILE", help="write the page from a saved result")
    add("--page", type=Path, default=PAGE, help="the page to write (docs/performance.md)")
    return parser


def _measure(options: argparse.Namespace, setups: list[Setup]) -> dict[str, Any]:
    kinds = {
        REFERENCE: Kind(REFERENCE, (_program(options.reference),)) if options.reference else reference_kind(),
        CANDIDATE: Kind(CANDIDATE, (_program(options.candidate),))
        if options.candidate
        else candidate_kind("etcdpy"),
    }
    build_loadgen()
    names = {role: kind.name for role, kind in kinds.items()}
    result: dict[str, Any] = {"machine": machine(), "names": names, "rounds": []}
    started, seconds = time.monotonic(), options.seconds
    for number in range(1, options.rounds + 1):

        def show_progress(text: str, number: int = number) -> None:
            minute, second = divmod(int(time.monotonic() - started), 60)
            print(
                f"{minute:2}:{second:02} round {number}/{options.rounds} {text}", file=sys.stderr, flush=True
            )

        order = kinds if number % 2 else dict(reversed(kinds.items()))
        current = Round(order, seconds, options.directory, show_progress)
        for setup in setups:
            current.run(setup)
        result["rounds"].append({"seconds": seconds, "errors": current.errors, "samples": current.samples})
        if options.save:
            show_progress(f"saved {save(options.save, result)}")
    return result


def _program(name: str) -> str:
    path = shutil.which(name)
    if path is None:
        raise ToolMissing(f"{name} is not a program")
    return path
