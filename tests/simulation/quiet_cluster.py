"""Three members of the simulator without clients or random faults."""

from dataclasses import replace
from typing import TYPE_CHECKING

from etcdpy.proto import rpc_pb2 as pb
from tests.simulation.conditions import INSTANT_DISK
from tests.simulation.simulator import Simulator

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.server.interfaces.proposals import Result
    from etcdpy.server.repair.obstacles import Obstacle
    from tests.simulation.machine import Machine


SNAPSHOT_COUNT = 5
PATIENCE_S = 60.0


class QuietCluster:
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
        process = machine.process
        assert process is not None
        results: list[Result] = []
        put = pb.RequestOp(request_put=pb.PutRequest(key=key, value=b"value"))
        process.propose("txn", pb.TxnRequest(success=[put]), results.append)
        process.run_pending()
        self.run_until(lambda: results)
        assert results[0].error is None


def obstacle(machine: Machine) -> Obstacle | None:
    return machine.process.runtime.background.repair.obstacle if machine.process else None
