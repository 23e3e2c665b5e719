"""Three simulated members with what the tests of quota and volumes need: writes, alarms, restarts, a log."""

from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.storage.backend.volume import Volume
from tests.server.three_members import ThreeMembers

if TYPE_CHECKING:
    from etcdpy.server.interfaces.proposals import Result
    from etcdpy.server.space.actions import Action
    from etcdpy.server.space.own_alarm import AlarmCause
    from tests.simulation.machine import Process

MB = 1_000_000


class SpaceCluster(ThreeMembers):
    """Has a leader, and compacts nothing unless a test asks for it."""

    def __init__(self, **settings: Any) -> None:
        self.lines: list[dict[str, Any]] = []
        log = SimpleNamespace(info=self._write, warn=self._write, error=self._write)
        super().__init__(log=log, **{"auto_compaction_retention": "0", "snapshot_count": 100_000, **settings})
        self.elect()

    def _write(self, message: str, **fields: Any) -> None:
        self.lines.append({"msg": message, **fields})

    def put(self, key: bytes, value: bytes = b"", count: int = 1) -> list[Result]:
        """Propose puts at the leader all at once, and wait for their results."""
        leader, results = self.elect(), []
        for _ in range(count):
            leader.member.propose(
                "put", pb.PutRequest(key=key, value=value).SerializeToString(), results.append
            )
        leader.run_pending()
        self.run_until(lambda: len(results) == count)
        return results

    def compact(self) -> None:
        leader = self.elect()
        self.propose(leader, "compaction", pb.CompactionRequest(revision=leader.member.state.store.revision))

    def alarms(self) -> set[int]:
        """Return the ids in the alarms that any member knows."""
        return {member_id for one in self.processes for _, member_id in one.member.state.alarms.active}

    def cause(self, process: Process) -> AlarmCause:
        return process.runtime.background.space.alarm.cause

    def restart(self, process: Process) -> Process:
        process.machine.crash()
        started = self.processes[self.processes.index(process)] = process.machine.start()
        return started


def count(process: Process, action: Action) -> int:
    return process.runtime.background.space.actions.counts[action]


def logged(cluster: SpaceCluster, message: str) -> list[dict[str, Any]]:
    return [line for line in cluster.lines if line["msg"] == message]


def set_free(process, data: int, wal: int | None = None) -> None:
    """Give a member a volume of 1 GB with so many free bytes, and maybe another one for its log."""
    volume = Volume(1, 1000 * MB, data)
    process.machine.volumes = {"snap": volume, "wal": volume if wal is None else Volume(2, 1000 * MB, wal)}
