"""A pytest plugin that runs the collected tests of one area against its mutants."""

import json
import shutil
import time
from collections import Counter, defaultdict
from itertools import pairwise
from typing import TYPE_CHECKING, NamedTuple

import pytest
from _pytest.runner import runtestprotocol

from tests.mutants.areas import ROOT, Area
from tests.mutants.children import TIMEOUTS, in_child, limit_time
from tests.mutants.functions import Function, load
from tests.mutants.operators import Mutant, digest
from tests.mutants.probes import Recorder

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

MEASUREMENTS = ROOT / "build" / "mutants"
# For the fixtures of a test, which may have been shared when it was measured.
SETUP_CPU_S, SETUP_WALL_S = 10, 120


class Measurement(NamedTuple):
    cpu_s: float
    wall_s: float
    probes: set[int]


class Runner:
    """Measures the tests, and then calls `on_ready`, which may call `judge`."""

    def __init__(
        self, area: Area, mutants: list[Mutant], on_ready: Callable[[Runner], None], *, reuse: bool
    ) -> None:
        self.area, self.mutants, self.on_ready, self.reuse = area, mutants, on_ready, reuse
        self.probes = {
            probe: number for number, probe in enumerate(dict.fromkeys(one.probe for one in mutants))
        }
        self.measured: dict[pytest.Item, Measurement] = {}
        self.reached: dict[pytest.Item, Counter[Path]] = {}
        self.reliable: set[pytest.Item] = set()
        self.kills: Counter[tuple[Function | Path, pytest.Item]] = Counter()

    def judge(self, mutant: Mutant, budget_s: float) -> tuple[str, str]:
        """Return the verdict and the test that failed. Only the tests that fit into the budget run."""
        candidates, tests = self._candidates(mutant), []
        for item in candidates:
            if self._cost_s(item) < budget_s:
                budget_s -= self._cost_s(item)
                tests.append(item)
        is_complete = len(tests) == len(candidates)
        while tests:
            failed, code = self._first_failure(tests, mutant)
            if failed is None:
                break
            # A failure counts if the test passes without the mutant. Once is enough, unless time matters.
            is_certain = code == 0 and failed in self.reliable and not self.area.has_servers
            # It must also fail alone, because the tests before it may have left something behind.
            fails_alone = failed is tests[0] or self._first_failure([failed], mutant)[0] is not None
            if fails_alone and (is_certain or self._first_failure([failed], None)[0] is None):
                self.reliable.add(failed)
                self.kills.update([(mutant.function, failed), (mutant.function.path, failed)])
                return "timeout" if code in TIMEOUTS else "crashed" if code else "killed", failed.nodeid
            tests, is_complete = tests[tests.index(failed) + 1 :], False
        return "uncovered" if not candidates else "survived" if is_complete else "undecided", ""

    def pytest_configure(self) -> None:
        from hypothesis import Phase, settings  # pytest has to import its plugins itself

        phases = [Phase.explicit, Phase.generate]
        settings.register_profile("first failure", settings(), phases=phases, report_multiple_bugs=False)
        settings.load_profile("first failure")

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        from hypothesis import given, strategies

        assert not session.testsfailed, "the tests could not be collected"
        # Otherwise each child would fill the caches of Hypothesis, which takes seconds.
        given(strategies.text())(lambda text: None)()
        self.functions = load(self.area.paths())
        self.directory = session.config._tmp_path_factory.getbasetemp()
        files = defaultdict(list)
        for item in session.items:
            files[item.path].append(item)
            item.repr_failure = lambda error: error.typename  # a traceback takes longer than most tests
        self._measure(files)
        paths = {self.probes[one.probe]: one.function.path for one in self.mutants}
        self.reached = {item: Counter(map(paths.get, one.probes)) for item, one in self.measured.items()}
        self.on_ready(self)
        return True

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self, item: pytest.Item) -> Iterator[None]:
        usual = self.measured.get(item, Measurement(60, 60, set()))
        limit_time(0.5 + 4 * usual.cpu_s, 15 + 10 * usual.wall_s)
        try:
            return (yield)
        finally:
            limit_time(SETUP_CPU_S, SETUP_WALL_S)

    def _measure(self, files: dict[Path, list[pytest.Item]]) -> None:
        MEASUREMENTS.mkdir(parents=True, exist_ok=True)
        code = digest([mutant.id for mutant in self.mutants])
        stored = {path: MEASUREMENTS / digest(code, path.read_text(), len(files[path])) for path in files}
        missing = [path for path in files if not (self.reuse and stored[path].exists())]
        if items := [item for path in missing for item in files[path]]:
            rows, _ = in_child(self._run_with_probes(items))
            assert len(rows) == len(items), f"{items[len(rows)].nodeid} fails without a mutant"
            found = dict(zip(items, rows, strict=True))
            for path in missing:
                stored[path].write_text(json.dumps([found[item] for item in files[path]]))
        for path, items in files.items():
            for item, (cpu_s, wall_s, probes) in zip(
                items, json.loads(stored[path].read_text()), strict=True
            ):
                self.measured[item] = Measurement(cpu_s, wall_s, set(probes))

    def _run_with_probes(self, items: list[pytest.Item]) -> Iterator[tuple[float, float, list[int]]]:
        recorder = Recorder(list(self.probes))
        for function in {mutant.function for mutant in self.mutants}:
            self.functions[function.place].__code__ = recorder.compile(function)
        for item, following in pairwise([*items, None]):
            recorder.seen.clear()
            cpu_s, wall_s = time.process_time(), time.monotonic()
            if not passes(item, following):
                return
            yield time.process_time() - cpu_s, time.monotonic() - wall_s, list(recorder.seen)

    def _cost_s(self, item: pytest.Item) -> float:
        return self.measured[item].wall_s if self.area.has_servers else self.measured[item].cpu_s

    def _candidates(self, mutant: Mutant) -> list[pytest.Item]:
        """Return the tests that the mutant can affect, by their cost per chance of failing.

        The chance rises with the probes of the same file that a test reaches, and with its kills nearby.
        It falls with each similar test that comes earlier.
        """
        probe, function = self.probes[mutant.probe], mutant.function
        earlier, ranks = Counter(), {}
        for item in sorted(
            (one for one in self.measured if probe in self.measured[one].probes), key=self._cost_s
        ):
            earlier.update([item.path, item.originalname])
            chance = 1 + 20 * self.kills[function, item] + 2 * self.kills[function.path, item]
            chance *= self.reached[item][function.path] ** 3
            ranks[item] = self._cost_s(item) * earlier[item.path] * earlier[item.originalname] / chance
        tests = sorted(ranks, key=ranks.get)
        if self.area.has_servers:  # each change of the file starts a server
            paths = [item.path for item in tests]
            tests.sort(key=lambda item: paths.index(item.path))
        return tests

    def _first_failure(
        self, tests: list[pytest.Item], mutant: Mutant | None
    ) -> tuple[pytest.Item | None, int]:
        """Return the first test that does not pass, and the exit code of the process that ran it."""
        started, code = in_child(self._run(tests, mutant))
        shutil.rmtree(self.directory, ignore_errors=True)
        self.directory.mkdir(exist_ok=True)
        assert started, f"could not install {mutant}"
        return [*tests, None][started[-1]], code

    def _run(self, tests: list[pytest.Item], mutant: Mutant | None) -> Iterator[int]:
        if mutant is not None:
            self.functions[mutant.function.place].__code__ = mutant.compile()
        for index, (item, following) in enumerate(pairwise([*tests, None])):
            yield index
            if not passes(item, following):
                item.session._setupstate.teardown_exact(None)
                return
        yield len(tests)


def passes(item: pytest.Item, following: pytest.Item | None) -> bool:
    limit_time(SETUP_CPU_S, SETUP_WALL_S)
    return not any(report.failed for report in runtestprotocol(item, log=False, nextitem=following))
