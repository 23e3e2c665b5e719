"""The simulated operator in a disagreement that is too rare to wait for with random faults."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.agreement.disagreement import DISAGREEMENT_NAME
from etcdpy.server.repair.obstacles import SOURCES_DIFFER, UNEXPLAINED, Obstacle
from etcdpy.server.startup.bootstrap import layout
from etcdpy.storage import wal
from etcdpy.storage.backend import budget
from etcdpy.testing.simulation.conditions import INSTANT_DISK
from etcdpy.testing.simulation.divergence import KEYS, DivergenceOperator, skip_next_change
from etcdpy.testing.simulation.simulator import Simulator

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from etcdpy.testing.simulation.machine import Machine

pytestmark = pytest.mark.patches  # the simulator replaces the disk

SNAPSHOT_COUNT = 5
PATIENCE_S = 60.0


class Scenario:
    """Three members without clients or random faults."""

    def __init__(self, seed: int) -> None:
        self.simulator = simulator = Simulator(seed, 3, has_divergence=True)
        simulator.network.make_reliable()
        self.machines = list(simulator.machines.values())
        for machine in self.machines:
            machine.speed = INSTANT_DISK
            machine.config = replace(machine.config, snapshot_count=SNAPSHOT_COUNT)
            machine.boot()
        self.run_until(lambda: all(one.process and one.process.member.leader_id for one in self.machines))

    def run_until(self, condition: Callable[[], object]) -> None:
        clock = self.simulator.clock
        deadline = clock.now + PATIENCE_S
        while not condition():
            assert clock.now < deadline, [obstacle(machine) for machine in self.machines]
            handler, argument = clock.next()
            handler(argument)

    def write(self, machine: Machine, key: bytes) -> None:
        process, results = machine.process, []
        put = pb.RequestOp(request_put=pb.PutRequest(key=key, value=b"value"))
        process.propose("txn", pb.TxnRequest(success=[put]), results.append)
        process.run_pending()
        self.run_until(lambda: results)
        assert results[0].error is None


def obstacle(machine: Machine) -> Obstacle | None:
    return machine.process and machine.process.runtime.background.repair.obstacle


def is_sound(machine: Machine) -> bool:
    damage = machine.process and machine.process.member.state.damage
    return bool(damage and damage.is_healthy and not damage.opponents)


def is_confirmed(machine: Machine) -> bool:
    """Return whether a member knows of a difference, and that a majority has its own data."""
    damage = machine.process.member.state.damage
    return bool(damage.opponents) and not damage.is_disputed


@pytest.fixture(params=[1, 2])
def scenario(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Scenario]:
    monkeypatch.setattr(budget, "disk_reads", lambda: 0)  # as in `Simulator.run`
    scenario = Scenario(request.param)
    yield scenario
    for machine in scenario.machines:
        if machine.process is not None:
            machine.process.loop.close()


def test_an_operator_ends_a_disagreement_whose_majority_has_lost_a_database(scenario: Scenario) -> None:
    world = scenario.simulator.world
    faulty, unlucky, intact = scenario.machines
    # After a snapshot, a member without a database cannot rebuild it from its log.
    for _ in range(2 * SNAPSHOT_COUNT):
        scenario.write(faulty, KEYS[0])

    faulty.database.is_faulty = faulty.database.was_damaged = True
    skip_next_change(faulty.process)
    scenario.write(intact, KEYS[1])
    scenario.run_until(
        lambda: obstacle(faulty) == UNEXPLAINED and is_confirmed(unlucky) and is_confirmed(intact)
    )
    assert faulty.process.member.state.damage.is_outvoted

    # A member that has just been repaired no longer knows that a majority had its data.
    unlucky.crash()
    intact.crash()
    wal.remove_file(intact.disk, layout(intact.config).snap_dir / DISAGREEMENT_NAME)
    intact.boot()
    scenario.run_until(lambda: intact.process.member.state.damage.is_disputed)

    unlucky.database.is_unreadable = unlucky.database.was_damaged = True
    world.ever_damaged.update((faulty.id, unlucky.id))
    unlucky.boot()
    scenario.run_until(lambda: obstacle(unlucky) == SOURCES_DIFFER)

    operator = DivergenceOperator(world, scenario.simulator.faults, has_one_down=False)
    operator._victim = faulty
    world.is_healed = True
    operator.start()
    scenario.run_until(lambda: all(map(is_sound, scenario.machines)))
    assert world.events["divergence: decided by a person"] == 2
    for machine in scenario.machines:
        operator.check_keys(machine)
