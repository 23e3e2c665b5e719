"""Maintains two million keys on three members of etcdpy and of etcd, while other clients put keys.

    python -m benchmarks.maintenance [NAME ...] [--scale 1.0] [--save maintenance]

Both clusters are restored from the same snapshot, whose keys were written in random order. It needs 8 GB of
disk. The exit code is 0 if every figure has passed, otherwise 1.
"""

import sys
import time
from contextlib import contextmanager
from typing import TYPE_CHECKING

from etcdpy.proto import rpc_pb2 as pb
from tests.support.programs import reference_program
from tests.support.quorum import MixedCluster
from tests.support.waiting import eventually

from .cluster import process_ids
from .incidents.incident import FAILED, Incident, Limit
from .incidents.runner import main
from .store_files import FLAGS, PREFIX, STRIDE, key, own_tool, run_restore, run_tool, write_snapshot
from .tools import memory_bytes

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.testing.cluster import ClusterMember

    from .incidents.scene import Figures, Scene

KEYS, VALUE_BYTES = 2_000_000, 200
FEW_REVISIONS, REPLACED_KEYS = 300, 1_000_000
WAIT_S_MAX = 600.0


def restore_and_start(scene: Scene) -> None:
    """Restore all members, one after the other, and start them together.

    On separate machines the restores would run at the same time, so their mean counts.
    """
    snapshot = scene.directory / "restored.db"
    write_snapshot(snapshot, scene.sized(KEYS), 1, VALUE_BYTES)
    # Otherwise etcd accepts a new member only five seconds after the start.
    cluster = MixedCluster(scene.directory, scene.kinds, (*FLAGS, "--strict-reconfig-check=false"))
    scene.cluster = cluster
    scene.resources.callback(cluster.stop)
    peer_urls = {member.name: member.peer_url for member in cluster.members}
    began = time.monotonic()
    for name in peer_urls:
        run_restore(scene.kinds[0], snapshot, scene.directory / name, name, peer_urls)
    restored = time.monotonic()
    for member in cluster.members:
        cluster.launch(member)
    for member in cluster.members:
        wait_for_last_key(scene, member, is_serializable=False)
    restore_s, start_s = (restored - began) / len(peer_urls), time.monotonic() - restored
    scene.prepared = {"restore_s": restore_s, "start_s": start_s, "restore_and_start_s": restore_s + start_s}
    scene.prepared["own_mib"] = max(memory_bytes(pid)["own"] for pid in process_ids(cluster)) / 2**20
    snapshot.unlink()


def wait_for_last_key(scene: Scene, member: ClusterMember, *, is_serializable: bool) -> None:
    request = pb.RangeRequest(key=key(scene.sized(KEYS) - 1), serializable=is_serializable)

    def has_key() -> bool:
        with scene.client(member) as client:
            response = client.outcome(request, 1)
        return isinstance(response, pb.RangeResponse) and response.count == 1

    eventually(lambda: not member.is_running or has_key(), WAIT_S_MAX)
    if not member.is_running:
        raise RuntimeError(f"{member.name} has ended:\n{member.log_tail()}")


@contextmanager
def measured(scene: Scene) -> Iterator[Figures]:
    """Measure the duration of the block, and the puts of other clients at each member meanwhile."""
    figures: Figures = {}
    with scene.bystanders(scene.members(), "put") as suffered:
        began = time.monotonic()
        yield figures
        figures["took_s"] = time.monotonic() - began
        figures |= suffered()


def save(scene: Scene, tool: str) -> Figures:
    path, leader = scene.directory / "saved.db", scene.members()[0]
    with measured(scene) as figures:
        run_tool(tool, f"--endpoints={leader.endpoint}", "snapshot", "save", str(path))
    figures["file_mib"] = path.stat().st_size / 2**20
    path.unlink()
    return figures


def join(scene: Scene) -> Figures:
    cluster, leader = scene.cluster, scene.members()[0]
    learner = cluster.new_member("learner", scene.kinds[0])
    with measured(scene) as figures:
        added = scene.call(leader, pb.MemberAddRequest(peerURLs=[learner.peer_url], isLearner=True))
        cluster.members.append(learner)
        cluster.launch(learner)
        wait_for_last_key(scene, learner, is_serializable=True)
    cluster.kill(learner)
    cluster.members.remove(learner)
    scene.call(leader, pb.MemberRemoveRequest(ID=added.member.ID))
    return figures


def defragment(scene: Scene) -> Figures:
    with scene.client(scene.members()[0]) as client, measured(scene) as figures:
        client.call(pb.DefragmentRequest(), WAIT_S_MAX)
    return figures


def compact(scene: Scene) -> Figures:
    with scene.client(scene.members()[0]) as client, measured(scene) as figures:
        client.call(pb.CompactionRequest(revision=client.revision(), physical=True), WAIT_S_MAX)
    return figures


def compact_few(scene: Scene) -> Figures:
    keys = scene.sized(KEYS)
    scene.load("put", count=FEW_REVISIONS, keys=keys, prefix=PREFIX, stride=STRIDE, value=VALUE_BYTES)
    return compact(scene)


def compact_many(scene: Scene) -> Figures:
    scene.fill(PREFIX, scene.sized(REPLACED_KEYS), VALUE_BYTES, stride=STRIDE * KEYS // REPLACED_KEYS)
    return compact(scene)


PUTS = (Limit("put_wait_ms", "longest put of other clients, ms", 250, noise=250), FAILED)
NO_LONGER = (Limit("took_s", "duration, s", None, ratio=1.0), *PUTS)

INCIDENTS = (
    Incident(
        "restore",
        "a snapshot is restored, and the cluster starts",
        restore_and_start,
        lambda scene: scene.prepared,
        (Limit("restore_and_start_s", "until each member answers, s", None, ratio=0.6),),
    ),
    Incident(
        "save",
        "`snapshot save` with etcdctl",
        restore_and_start,
        lambda scene: save(scene, reference_program("etcdctl")),
        NO_LONGER,
    ),
    Incident(
        "save_own",
        "`snapshot save` with the server's own client",
        restore_and_start,
        lambda scene: save(scene, own_tool(scene.kinds[0], "ctl")),
        NO_LONGER,
    ),
    Incident("join", "a learner joins, until it has the keys", restore_and_start, join, NO_LONGER),
    Incident("defragment", "the leader is defragmented", restore_and_start, defragment, NO_LONGER),
    Incident(
        "compact_few",
        "`compact --physical` after 300 keys were replaced",
        restore_and_start,
        compact_few,
        (Limit("took_s", "duration, s", 1.0, noise=1.0), *PUTS),
    ),
    Incident(
        "compact_many",
        "`compact --physical` after a million keys were replaced",
        restore_and_start,
        compact_many,
        NO_LONGER,
    ),
)

if __name__ == "__main__":
    sys.exit(main(INCIDENTS, __doc__))
