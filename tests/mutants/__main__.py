"""Mutation testing: change one rule at a time, and fail if no test of its package notices the change.

    python -m tests.mutants --seed 2 --count 200            # one sample of the areas without real servers
    python -m tests.mutants repair agreement                # all mutants of these areas
    python -m tests.mutants wal --only 1a2b3c4d segment.py log.py:Log.append
    python -m tests.mutants mvcc --budget 0                 # only find the mutants that no test reaches

A mutant replaces the code of one function in a forked process. No source changes, and servers that tests
start run the original code. The exit code is 1 if a mutant is neither killed nor listed in survivors.txt.
"""

# ruff: noqa: T201

import argparse
import math
import multiprocessing
import os
import sys
import tempfile
from collections import Counter

import pytest

from tests.mutants.areas import AREAS, DEFAULT_AREAS, ROOT, Area
from tests.mutants.functions import functions_of
from tests.mutants.operators import Mutant, argument_mutants_of, digest, mutants_of
from tests.mutants.runner import Runner
from tests.mutants.survivors import LIST, read_survivors

KILLED = ("killed", "timeout", "crashed")
PYTEST_OPTIONS = (
    "-qq --no-summary --tb=no --capture=sys --assert=plain --timeout=0 -p no:cacheprovider -p no:faulthandler"
)


def main() -> int:
    parser = make_parser()
    options = parser.parse_args()
    if unknown := set(options.areas) - set(AREAS):
        parser.error(f"unknown area: {', '.join(sorted(unknown))}")
    os.environ["ETCDPY_PURE"] = "1"
    by_area = {name: all_mutants(AREAS[name]) for name in options.areas}
    mutants = [mutant for found in by_area.values() for mutant in found]
    if options.only:
        mutants = [one for one in mutants if names_of(one).intersection(options.only)]
        if unknown := set(options.only).difference(*map(names_of, mutants)):
            parser.error(f"no such mutant: {', '.join(sorted(unknown))}")
    sample = set(sorted(mutants, key=lambda one: digest(options.seed, one.id))[: options.count])
    print(f"{len(sample)} of {len(mutants)} mutants", flush=True)
    verdicts: Counter[str] = Counter()
    for name, found in by_area.items():
        if sample.intersection(found):
            of_area = judge_apart(AREAS[name], found, sample, options)
            print(f"{name}: {summary(of_area)}", flush=True)
            verdicts += of_area
    print(f"total: {summary(verdicts)}")
    if left := len(sample) - sum(verdicts[one] for one in (*KILLED, "listed")):
        print(f"{left} left: add a test, remove the dead code, or give a reason in {LIST.relative_to(ROOT)}")
    return 1 if left else 0


def make_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("areas", nargs="*", default=DEFAULT_AREAS, help=", ".join(AREAS))
    parser.add_argument("--count", type=positive, help="size of the sample (default: all mutants)")
    parser.add_argument("--seed", type=int, default=1, help="seed of the sample")
    parser.add_argument(
        "--only", nargs="+", help="IDs of mutants, FILE or FILE:FUNCTION; listed mutants run too"
    )
    parser.add_argument("--tests", nargs="+", help="tests to run instead of those of the area")
    parser.add_argument("--budget", type=float, default=math.inf, help="seconds of tests for each mutant")
    parser.add_argument("--reuse", action="store_true", help="measure only test files that have changed")
    return parser


def positive(text: str) -> int:
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def all_mutants(area: Area) -> list[Mutant]:
    mutate = argument_mutants_of if area.mutates_arguments else mutants_of
    return [mutant for path in area.paths() for function in functions_of(path) for mutant in mutate(function)]


def names_of(mutant: Mutant) -> set[str]:
    file = mutant.function.path.name
    return {mutant.id, file, f"{file}:{mutant.function.name}"}


def judge_apart(
    area: Area, mutants: list[Mutant], sample: set[Mutant], options: argparse.Namespace
) -> Counter[str]:
    """Judge an area in a process of its own. The examples of Hypothesis depend on the loaded modules."""
    listed = {line.split()[0] for line in read_survivors()}

    def judge_all(runner: Runner) -> None:
        for mutant in filter(sample.__contains__, mutants):
            is_skipped = mutant.id in listed and not options.only
            verdict, test = ("listed", "") if is_skipped else runner.judge(mutant, options.budget)
            if mutant.id in listed and verdict not in KILLED:
                verdict = "listed"
            print(f"{verdict:9} line {mutant.node.lineno:<3} {mutant}  {test[:150]}".rstrip(), flush=True)
            print(verdict, file=verdicts, flush=True)

    def run_pytest() -> None:
        tests = options.tests or [str(ROOT / "tests" / path) for path in area.tests]
        runner = Runner(area, mutants, judge_all, reuse=options.reuse)
        sys.exit(
            pytest.main(
                [*PYTEST_OPTIONS.split(), "-m=not (needs or explore)", f"--basetemp={directory}", *tests],
                plugins=[runner],
            )
        )

    with tempfile.TemporaryFile("w+") as verdicts, tempfile.TemporaryDirectory() as directory:
        process = multiprocessing.get_context("fork").Process(target=run_pytest)
        process.start()
        process.join()
        if process.exitcode:
            sys.exit(f"pytest ended with code {process.exitcode}")
        verdicts.seek(0)
        return Counter(verdicts.read().split())


def summary(verdicts: Counter[str]) -> str:
    killed = sum(verdicts[one] for one in KILLED)
    return f"{killed} of {verdicts.total()} killed ({killed / verdicts.total():.1%}) {dict(verdicts)}"


if __name__ == "__main__":
    sys.exit(main())
