"""Measures what clients lose while a block device completes no write. It needs root.

    unshare --mount python -m benchmarks.stalled_disk --rounds 1 [--baseline OTHER/bin/etcdpy]

Each member has ext4 on a loop device of its own. A stall freezes the file system *below* that device, so it
hits every kind of sync, while the member's file system still accepts writes. Ten Go clients hold leases of
10 s. A round takes two minutes for each server.

    busy      one member, a put every 10 ms, and two stalls of 15 s with a moment between them
    quiet     one member, a stall of 20 s, and a first put after 6 s, when ext4's journal is stalled too
    leader    three members, whose leader stalls for 15 s. It has the leases, and a follower the puts
    all       three members that stall together for 3 s, five times
    slow      three members whose syncs take up to 0.7 s, for 14 s

`lost` counts leases, and `gap_s` is the longest time without a successful put, which proves the stall.
"""

import subprocess
import tempfile
import threading
import time
from contextlib import ExitStack, contextmanager
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client
from tests.support.quorum import MixedCluster

from .side_by_side import compare, parse_options
from .tools import loadgen_samples

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.support.programs import Kind

GIB = 1 << 30


class Case(NamedTuple):
    members: int
    stall_s: float
    stalls: int = 1
    between_stalls_s: float = 0.01
    between_puts_s: float = 0.01
    stalls_only_leader: bool = False


CASES = {
    "busy": Case(1, 15, stalls=2),
    "quiet": Case(1, 20, between_puts_s=6.5),
    "leader": Case(3, 15, stalls_only_leader=True),
    "all": Case(3, 3, stalls=5, between_stalls_s=1.5),
    "slow": Case(3, 0.7, stalls=20),
}


@contextmanager
def mounted(image: Path, directory: Path, size_bytes: int) -> Iterator[Path]:
    with image.open("xb") as file:
        file.truncate(size_bytes)
    directory.mkdir()
    subprocess.run(["mkfs.ext4", "-q", image], check=True)
    subprocess.run(["mount", "-o", "loop", image, directory], check=True)
    try:
        yield directory
    finally:
        subprocess.run(["umount", "--lazy", directory], check=True)


def stall(backing: Path, seconds: float) -> None:
    assert backing.is_mount(), f"{backing} is part of a file system that others use"
    subprocess.run(["fsfreeze", "--freeze", backing], check=True)
    try:
        time.sleep(seconds)
    finally:
        subprocess.run(["fsfreeze", "--unfreeze", backing], check=True)


@contextmanager
def writing(endpoint: str, pause_s: float) -> Iterator[list[float]]:
    """Put a key again and again. The yielded list gets the time of each success, and that of the end."""
    times: list[float] = []
    has_ended = threading.Event()

    def write() -> None:
        with Client(endpoint) as client:
            while not has_ended.is_set():
                if isinstance(client.outcome(pb.PutRequest(key=b"key"), 1), pb.PutResponse):
                    times.append(time.monotonic())
                has_ended.wait(pause_s)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        yield times
    finally:
        has_ended.set()
        writer.join()
        times.append(time.monotonic())


def run_case(kind: Kind, case: Case) -> dict[str, float]:
    with ExitStack() as resources:
        directory = Path(resources.enter_context(tempfile.TemporaryDirectory(prefix="etcdpy-bench-")))
        backing = resources.enter_context(mounted(directory / "backing.img", directory / "backing", 4 * GIB))
        cluster = MixedCluster(directory, [kind] * case.members)
        leader = cluster.members[0]
        for member in [leader] if case.stalls_only_leader else cluster.members:
            resources.enter_context(mounted(backing / member.name, directory / member.name, GIB))
        resources.enter_context(cluster)
        if cluster.leader() is not leader:
            cluster.move_leader(leader)
        time.sleep(2)
        term = cluster.status(leader).raftTerm
        with (
            loadgen_samples(leader.endpoint, "sessions", connections=10, ttl=10) as losses,
            writing(cluster.members[-1].endpoint, case.between_puts_s) as times,
        ):
            time.sleep(0.5)
            for _ in range(case.stalls):
                stall(backing, case.stall_s)
                time.sleep(case.between_stalls_s)
            time.sleep(4)  # the next keep-alive shows whether a lease was revoked
        return {
            "lost": len(losses),
            "gap_s": max(later - earlier for earlier, later in pairwise(times)),
            "elections": cluster.status(cluster.leader()).raftTerm - term,
        }


def measure(kind: Kind) -> dict[str, float]:
    figures = {}
    for name, case in CASES.items():
        figures |= {f"{name}_{figure}": value for figure, value in run_case(kind, case).items()}
    return figures


if __name__ == "__main__":
    compare(parse_options(__doc__), measure)
