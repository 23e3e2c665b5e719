"""Simulated clusters with random faults. `python -m tests.simulation.run --help` runs more seeds."""

import os
import subprocess
import sys
import time
from collections import Counter
from typing import TYPE_CHECKING

import pytest

from etcdpy.raft.messages import Entry, Ready
from tests.simulation import mutations, run
from tests.simulation.conditions import REPLICA_SEEDS, WITH_REPLICA
from tests.simulation.simulator import Simulator
from tests.support.tiers import sized

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator replaces the disk

SEEDS, TURNS = sized(10, 30), 5000
# The rarest events take dozens of seeds, so only the full form waits for them.
MISSING_EVENTS_MAX = sized(len(run.EVENTS) // 3, 0)
FULL_TURNS = 10_000
NEW_SEEDS_SECONDS = float(os.environ.get("ETCDPY_SIM_SECONDS", "60"))


def check(seed: int, members: int, turns: int) -> run.Outcome:
    outcome = run.run_seed(seed, members, turns)
    if outcome.failure:
        pytest.fail(outcome.failure, pytrace=False)
    return outcome


@pytest.mark.timeout(900)  # up to three times SEEDS
def test_clusters_are_correct_under_faults() -> None:
    outcomes = [check(seed, run.size_of(seed), TURNS) for seed in range(1, SEEDS + 1)]
    # Every change of the member changes which seeds have the rare events.
    while lacks_faults(outcomes) and (seed := len(outcomes) + 1) <= 3 * SEEDS:
        outcomes.append(check(seed, run.size_of(seed), TURNS))
    # A run without events would be correct, too.
    assert sum(outcome.commits for outcome in outcomes) > SEEDS * 20
    assert sum(outcome.terms for outcome in outcomes) > SEEDS
    assert sum(outcome.crashes for outcome in outcomes) > SEEDS
    assert sum(outcome.calls for outcome in outcomes) > SEEDS * 20
    assert len(missing_events(outcomes)) <= MISSING_EVENTS_MAX, missing_events(outcomes)


@pytest.mark.release
def test_clients_of_a_read_replica_are_checked_through_partitions_and_its_promotion() -> None:
    missing = {event for event in run.EVENTS if event.startswith("replica: ")}
    seeds = [seed for seed in range(200) if seed % REPLICA_SEEDS in WITH_REPLICA]
    while missing and seeds:
        seed = seeds.pop(0)
        missing -= set(check(seed, run.size_of(seed), FULL_TURNS).events)
    assert not missing


def lacks_faults(outcomes: list[run.Outcome]) -> bool:
    crashes = sum(outcome.crashes for outcome in outcomes)
    return crashes <= SEEDS or len(missing_events(outcomes)) > MISSING_EVENTS_MAX


def missing_events(outcomes: list[run.Outcome]) -> frozenset[str]:
    return run.EVENTS - set(run.events_of(outcomes))


@pytest.mark.explore
@pytest.mark.timeout(0)
def test_new_seeds_are_correct() -> None:
    first = time.time_ns() // 1000
    until = time.monotonic() + NEW_SEEDS_SECONDS
    seed = first
    while time.monotonic() < until:
        check(seed, run.size_of(seed), FULL_TURNS)
        seed += 1


@pytest.mark.release
def test_a_run_only_depends_on_its_seed(pytestconfig: pytest.Config) -> None:
    code = (
        "from tests.simulation.simulator import Simulator\n"
        "for seed in (1, 2, 3):\n"
        "    simulator = Simulator(seed, 3)\n"
        "    simulator.run(1500)\n"
        "    print(simulator.fingerprint())\n"
    )
    prints = set()
    for hash_seed in ("0", "1", "99"):
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(_root(pytestconfig))}
        done = subprocess.run(
            [sys.executable, "-c", code], env=environment, capture_output=True, text=True, check=True
        )
        prints.add(done.stdout)
    assert len(prints) == 1
    assert len(set(prints.pop().split())) == 3


@pytest.mark.release
def test_a_run_does_not_depend_on_the_real_disk(request: pytest.FixtureRequest) -> None:
    def fingerprint() -> int:
        simulator = Simulator(2, 3)
        simulator.run(1500)
        return simulator.fingerprint()

    expected = fingerprint()
    request.getfixturevalue("slow_disk")
    assert fingerprint() == expected


def _root(config: pytest.Config) -> Path:
    return config.rootpath


@pytest.mark.parametrize(
    ("flags", "absent", "status"),
    [
        ("--backup", "divergence: outvoted", 0),
        ("--damage", "kept a database that differed", 0),
        ("--divergence", "backup: restore", 0),
        ("--divergence", "damage: link", 0),
        ("--backup", "backup: restore", 1),
        ("--backup --divergence", "divergence: outvoted", 1),
        ("", "divergence: outvoted", 1),
    ],
)
def test_a_long_run_needs_each_event_that_its_flags_allow(
    flags: str, absent: str, status: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    outcome = run.Outcome(1, 3, 1, cpu_s=1.0, events=Counter(run.EVENTS - {absent}))
    monkeypatch.setattr(run, "run_seed", lambda *_: outcome)
    assert run.main([f"--seeds={run.SEEDS_MIN}", *flags.split()]) == status


@pytest.mark.release
def test_the_last_copy_is_not_damaged_beside_a_learner_without_data() -> None:
    assert run.run_seed(1910, 3, 10_000).failure == ""


@pytest.mark.release
def test_a_failed_run_prints_the_command_that_replays_it(capsys: pytest.CaptureFixture[str]) -> None:
    with mutations.MUTATIONS["send_before_save"]():
        status = run.main(["--seed", "1", "--seeds", "20", "--turns", "2000"])
        lines = capsys.readouterr().out.splitlines()
        replay = next(line for line in lines if line.startswith("replay: "))
        failures = [line for line in lines if line.startswith("turn ")]
        again = run.main(replay.split("tests.simulation.run ")[1].split())
    assert (status, again) == (1, 1)
    assert len(failures) == 1
    assert failures[0] in capsys.readouterr().out


def test_the_consistent_index_does_not_go_back_while_covered_entries_are_counted_again() -> None:
    """A flush would store the lower index with newer data, and the next start would apply entries twice."""
    simulator = Simulator(1, 3)
    machine = next(iter(simulator.machines.values()))
    machine.start()
    machine.crash()
    machine.database.index, machine.database.term = 6, 1
    process = machine.start()
    assert process.member.applied_index == 3, "the commit index on disk is behind the backend"
    process.raft_loop.apply(Ready(committed_entries=[Entry(1, 4)]))
    assert process.backend.consistent_index == 6
