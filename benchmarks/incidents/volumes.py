"""Incidents of a log output that hangs, and of volumes and quotas that fill up.

A server that does not take writes again within `RECOVERY_S_MAX` has that time as its figure.
"""

import os
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import grpc

from etcdpy.proto import rpc_pb2 as pb
from tests.support.quorum import MixedCluster

from .incident import FAILED, LOST, READ_WAIT, Incident, Limit

if TYPE_CHECKING:
    from etcdpy.testing.cluster import ClusterMember
    from tests.support.client import Client

    from .scene import Figures, Scene

MIB = 1 << 20
RECOVERY_S_MAX = 40.0
VALUE = bytes(100_000)


def block_standard_error(scene: Scene) -> Figures:
    cluster, pipes = MixedCluster(scene.directory, scene.kinds), {}
    for member in cluster.members:
        os.mkfifo(path := scene.directory / f"{member.name}.pipe")
        pipes[member.name] = os.open(path, os.O_RDWR | os.O_NONBLOCK)
        scene.resources.callback(os.close, pipes[member.name])
        member.command_prefix = ("sh", "-c", 'exec "$@" 2>"$0"', str(path))
    scene.start(cluster=cluster)
    leader = scene.members()[0]
    with scene.bystanders([leader]) as suffered, scene.client(leader) as client:
        with suppress(BlockingIOError):
            while True:
                os.write(pipes[leader.name], b"\n")
        for _ in range(5):
            _succeeds(client, pb.DefragmentRequest())  # both servers log that
            time.sleep(1)
        return suffered()


def fill_for_a_moment(scene: Scene) -> Figures:
    _start_on_volumes(scene, 300 * MIB)
    members = scene.members()
    fillers = [_volume_of(scene, member) / "other.log" for member in members]
    descriptors = [os.open(filler.parent, os.O_RDONLY) for filler in fillers]  # a member may end
    with scene.client(members[0]) as client:
        for filler in fillers:
            with suppress(OSError), filler.open("wb", buffering=0) as file:
                while file.write(bytes(MIB)):
                    pass
        ends_at = time.monotonic() + 5
        while time.monotonic() < ends_at:
            _succeeds(client, pb.PutRequest(key=b"key"))
            time.sleep(0.1)
        for descriptor in descriptors:
            os.unlink(fillers[0].name, dir_fd=descriptor)
            os.close(descriptor)
        return {"recovery_s": _wait_for_writes(client), "ended": len(members) - len(scene.cluster.running())}


def fill_with_history(scene: Scene) -> Figures:
    volume_bytes = max(scene.sized(1024 * MIB), 256 * MIB)
    _start_on_volumes(scene, volume_bytes)
    members, keys = scene.members(), volume_bytes // 4 // len(VALUE)
    with scene.client(members[0]) as client:
        _put_until_refused(client, keys, 2 * volume_bytes)
        recovery_s = _compact(client) + _wait_for_writes(client)
        written = 0
        while recovery_s < RECOVERY_S_MAX and written < 2 * keys and _succeeds(client, _put(written, keys)):
            written += 1
            if written % (keys // 4) == 0:
                _compact(client)
    ended = len(members) - len(scene.cluster.running())
    return {"recovery_s": min(recovery_s, RECOVERY_S_MAX), "unwritten": 2 * keys - written, "ended": ended}


def exceed_quota(scene: Scene) -> Figures:
    quota_bytes = max(scene.sized(128 * MIB), 16 * MIB)
    scene.start(f"--quota-backend-bytes={quota_bytes}")
    waits: list[float] = []
    with scene.client(scene.members()[0]) as client:
        while len(waits) < 3 and RECOVERY_S_MAX not in waits:
            _put_until_refused(client, 10, 2 * quota_bytes)
            waits.append(min(_compact(client) + _wait_for_writes(client), RECOVERY_S_MAX))
    return {"recovery_s": max(waits)}


def _start_on_volumes(scene: Scene, size_bytes: int) -> None:
    """Start each member with its data directory on a tmpfs, which ends with the member."""
    cluster = MixedCluster(scene.directory, scene.kinds)
    mount = f'mount -n -t tmpfs -o size={size_bytes},mode=700 tmpfs "$0" && exec "$@"'
    for member in cluster.members:
        (directory := scene.directory / member.name).mkdir()
        member.command_prefix = (*scene.covering({}), "sh", "-c", mount, str(directory))
    scene.start(cluster=cluster)


def _volume_of(scene: Scene, member: ClusterMember) -> Path:
    assert member.process is not None, f"{member.name} is not running"
    return Path(f"/proc/{member.process.pid}/root{scene.directory / member.name}")


def _succeeds(client: Client, request: pb.PutRequest | pb.DefragmentRequest, timeout_s: float = 5) -> bool:
    try:
        client.call(request, timeout_s)
    except grpc.RpcError:
        return False
    return True


def _put(number: int, keys: int) -> pb.PutRequest:
    return pb.PutRequest(key=b"/key/%d" % (number % keys), value=VALUE)


def _put_until_refused(client: Client, keys: int, bytes_max: int) -> None:
    if all(_succeeds(client, _put(number, keys)) for number in range(bytes_max // len(VALUE))):
        raise RuntimeError(f"{bytes_max} bytes were written without a refusal")


def _compact(client: Client) -> float:
    """Compact all history, if the server responds. Return how long that took."""
    began = time.monotonic()
    with suppress(grpc.RpcError):
        revision = client.call(pb.StatusRequest(), 5).header.revision
        client.call(pb.CompactionRequest(revision=revision, physical=True), RECOVERY_S_MAX)
    return time.monotonic() - began


def _wait_for_writes(client: Client) -> float:
    began = time.monotonic()
    while not _succeeds(client, pb.PutRequest(key=b"key"), 1):
        if time.monotonic() - began >= RECOVERY_S_MAX:
            return RECOVERY_S_MAX
        time.sleep(0.1)
    return time.monotonic() - began


def _recovery(after: str, maximum_s: float) -> Limit:
    text = f"from {after} to the next write, s (at most {RECOVERY_S_MAX:.0f} are waited)"
    return Limit("recovery_s", text, maximum_s, noise=maximum_s)


ENDED = Limit("ended", "members that have ended", 0)

INCIDENTS = (
    Incident(
        "stderr_blocked",
        "nobody reads the leader's standard error",
        None,
        block_standard_error,
        (READ_WAIT, LOST, FAILED),
    ),
    Incident(
        "volume_full",
        "another program fills all volumes for 5 s",
        None,
        fill_for_a_moment,
        (_recovery("the removal of its file", 10), ENDED),
    ),
    Incident(
        "volume_of_history",
        "history fills volumes of 1 GiB, of which the current values take a quarter; then a compaction",
        None,
        fill_with_history,
        (_recovery("the compaction", 20), Limit("unwritten", "later puts that were not written", 0), ENDED),
    ),
    Incident(
        "quota_cycles",
        "history exceeds a quota of 128 MiB three times, and is compacted each time",
        None,
        exceed_quota,
        (_recovery("a compaction", 6),),
    ),
)
