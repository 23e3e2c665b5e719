"""Comparisons and disagreements that are too rare to wait for with random faults."""

from typing import TYPE_CHECKING
from unittest.mock import patch

import pytest

from etcdpy.server.agreement.disagreement import DISAGREEMENT_NAME
from etcdpy.server.agreement.sum_scans import SumScans
from etcdpy.server.repair.obstacles import SOURCES_DIFFER, UNEXPLAINED
from etcdpy.server.startup.bootstrap import layout
from etcdpy.storage import wal
from etcdpy.storage.backend import budget
from tests.simulation.divergence import KEYS, DivergenceOperator, skip_next_change
from tests.simulation.quiet_cluster import SNAPSHOT_COUNT, QuietCluster, obstacle

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.server.agreement.peer import Peer
    from tests.simulation.machine import Machine

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator replaces the disk


def is_sound(machine: Machine) -> bool:
    damage = machine.process and machine.process.member.state.damage
    return bool(damage and damage.is_healthy and not damage.opponents)


def is_confirmed(machine: Machine) -> bool:
    """Return whether a member knows of a difference, and that a majority has its own data."""
    damage = machine.process.member.state.damage
    return bool(damage.opponents) and not damage.is_disputed


@pytest.fixture(params=[1, 2])
def scenario(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[QuietCluster]:
    monkeypatch.setattr(budget, "disk_reads", lambda: 0)  # as in `Simulator.run`
    scenario = QuietCluster(request.param)
    yield scenario
    for machine in scenario.machines:
        if machine.process is not None:
            machine.process.loop.close()


def test_an_operator_ends_a_disagreement_whose_majority_has_lost_a_database(scenario: QuietCluster) -> None:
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

    operator = DivergenceOperator(world, scenario.simulator.faults)
    operator._victim = faulty
    world.is_healed = True
    operator.start()
    scenario.run_until(lambda: all(map(is_sound, scenario.machines)))
    assert world.events["divergence: decided by a person"] == 2
    for machine in scenario.machines:
        operator.check_keys(machine)


def test_idle_members_compare_all_records_once_they_have_their_checksums() -> None:
    def peers() -> list[Peer]:
        comparisons = [machine.process.runtime.background.comparison for machine in scenario.machines]
        return [peer for comparison in comparisons for peer in comparison.connected_peers()]

    with patch.object(SumScans, "is_possible", False):
        scenario = QuietCluster(1)
        scenario.write(scenario.machines[0], KEYS[0])
        member = scenario.machines[0].process.member
        scenario.run_until(lambda: [peer.compared_index for peer in peers()] == [member.applied_index] * 6)
    assert not any(peer.is_proven for peer in peers())

    scenario.run_until(lambda: all(peer.is_proven for peer in peers()))
    for machine in scenario.machines:
        machine.process.loop.close()
