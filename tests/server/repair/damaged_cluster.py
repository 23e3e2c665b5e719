"""Three simulated members with a few keys, and ways to damage, halt and delay them."""

import errno
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.state.mvcc.errors import Finding
from etcdpy.state.mvcc.records import REVISION_BYTES
from etcdpy.storage.backend import Bucket
from tests.server.three_members import ThreeMembers
from tests.simulation.reads import try_read

if TYPE_CHECKING:
    from etcdpy.server.repair.obstacles import Obstacle
    from tests.simulation.machine import Process


KEYS = (b"a", b"b", b"c")
NO_ROOM = OSError(errno.ENOSPC, "no room for the snapshot")


class Cluster(ThreeMembers):
    """Three members that have flushed `KEYS`, each with the value 1."""

    def __init__(self, **settings: Any) -> None:
        settings = {"snapshot_count": 100_000, "auto_compaction_retention": "0", "pre_vote": True} | settings
        super().__init__(strict_reconfig_check=False, **settings)
        leader = self.elect()
        for key in KEYS:
            self.put(leader, key, b"1")
        self.run_for(0.5)
        self.roles = [leader, *self.others(leader)]

    def put(self, process: Process, key: bytes, value: bytes) -> None:
        self.propose(process, "put", pb.PutRequest(key=key, value=value))

    def restart(self, process: Process, *, is_unreadable: bool = False) -> Process:
        process.machine.crash()
        process.machine.database.is_unreadable = is_unreadable
        started = self.processes[self.processes.index(process)] = process.machine.start()
        return started

    def await_repair(self) -> None:
        """Wait until all members are healthy and have the same records."""
        self.run_until(lambda: not any(one.member.state.damage.is_found for one in self.processes))
        self.run_until(lambda: all(records(one) == records(self.processes[0]) for one in self.processes))


def damage_record(process: Process, key: bytes) -> None:
    """Change the value of a key on disk, and let a client read it."""
    buckets = process.machine.database.buckets
    record = buckets[Bucket.INDEX][key][:REVISION_BYTES]
    process.backend.damage(Bucket.KEY, record, buckets[Bucket.KEY][record][:-1] + b"9")
    assert not try_read(process, lambda: value(process, key))
    assert process.member.state.damage.is_found


def halt(process: Process) -> None:
    process.member.note_damage(Finding("an index entry is damaged"))
    assert process.member.state.damage.is_halted


def value(process: Process, key: bytes) -> bytes:
    return KeyValue.FromString(process.member.state.store.get(key) or b"").value


def records(process: Process) -> list[tuple[bytes, bytes]]:
    return list(process.backend.items(Bucket.KEY))


def obstacle(process: Process) -> Obstacle | None:
    return process.runtime.background.repair.obstacle


def lag(cluster: Cluster, process: Process, puts: int = 30) -> None:
    """Let a member miss some writes. It stays disconnected."""
    cluster.disconnect(process, *cluster.others(process))
    for number in range(puts):
        cluster.put(cluster.roles[0], b"%d" % number, bytes(200))


def refuse_databases(process: Process, error: OSError, *, is_refusing: Any = lambda: True) -> Any:
    """Make a member fail to store the databases that it receives."""
    receive = process.peer_api.receive_snapshot

    async def refusing(*arguments: Any) -> None:
        if is_refusing():
            raise error
        await receive(*arguments)

    return patch.object(process.peer_api, "receive_snapshot", side_effect=refusing)
