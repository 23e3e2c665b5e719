"""Incidents of large calls, and of a store that is large, cold or nearly full."""

import os
import re
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc

from benchmarks.tools import run_loadgen, try_loadgen
from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import OPTIONS, UNARY, Refusal
from tests.support.quorum import MixedCluster
from tests.support.scrape import scrape
from tests.support.waiting import eventually

from .incident import FAILED, LIVEZ_WAIT, LOST, READ_WAIT, Incident, Limit, NotRun, duration
from .scene import CALL_S_MAX, Figures, Scene, prefix_range

MIB = 1 << 20
MANY, LEASED, LARGE = "/many/", "/leased/", "/large/"
LARGE_KEYS = 40_000


def newest_keys(prefix: str) -> pb.RangeRequest:
    order = {"sort_target": pb.RangeRequest.MOD, "sort_order": pb.RangeRequest.DESCEND}
    return pb.RangeRequest(**prefix_range(prefix), **order, limit=10)


def start_with_many_keys(scene: Scene) -> None:
    scene.start()
    scene.fill(MANY, scene.sized(300_000))


def list_newest(scene: Scene) -> Figures:
    leader = scene.members()[0]
    with scene.bystanders([leader]) as suffered:
        return {"call_s": scene.timed(leader, newest_keys(MANY)), **suffered()}


def delete_prefix(scene: Scene) -> Figures:
    members = scene.members()
    lease = scene.call(members[0], pb.LeaseGrantRequest(TTL=3600)).ID
    scene.fill(LEASED, scene.sized(50_000), lease=lease)
    with scene.bystanders(members[:2]) as suffered:
        call_s = scene.timed(members[0], pb.DeleteRangeRequest(**prefix_range(MANY)))
        revoke_s = scene.timed(members[0], pb.LeaseRevokeRequest(ID=lease))
        return {"call_s": call_s, "revoke_s": revoke_s, **suffered()}


def list_tombstones(scene: Scene) -> Figures:
    leader = scene.members()[0]
    scene.call(leader, pb.DeleteRangeRequest(**prefix_range(MANY)))
    with scene.bystanders([leader]) as suffered:
        return {"call_s": scene.timed(leader, pb.RangeRequest(**prefix_range(MANY), limit=2)), **suffered()}


def resume_old_watches(scene: Scene) -> Figures:
    scene.start()
    scene.fill(MANY, 4000, value=1, batch=16, count=scene.sized(12_500), callers=64)
    waits = []
    with scene.client(scene.members()[0]) as client, ThreadPoolExecutor(1) as pool:
        old, recent = client.watch_stream(), client.watch_stream()

        def resume() -> None:
            for _ in range(scene.sized(50)):
                old.create(key=b"/quiet", start_revision=1)
                time.sleep(0.1)

        resuming = pool.submit(resume)
        while not waits or not resuming.done():
            key = b"/recent/%d" % len(waits)
            revision, began = client.put(key).header.revision, time.monotonic()
            recent.create(key=key, start_revision=revision)
            recent.wait(lambda: sum(len(one.events) for one in recent.responses) > len(waits))
            waits.append(time.monotonic() - began)
            time.sleep(0.1)
        old.close()
        recent.close()
    return {"event_ms": max(waits) * 1000}


def start_with_large_values(scene: Scene) -> None:
    scene.start()
    scene.fill(LARGE, scene.sized(LARGE_KEYS), value=3000)


def start_cold(scene: Scene) -> Figures:
    member, keys = scene.members()[1], scene.sized(LARGE_KEYS)
    scene.cluster.stop_member(member)
    with (scene.directory / member.name / "member/snap/db").open("rb") as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    began = time.monotonic()
    scene.cluster.start_member(member)
    start_s = time.monotonic() - began
    with scene.bystanders([member], "livez,read") as suffered:
        scene.call(member, pb.RangeRequest(**prefix_range(LARGE), limit=800, serializable=True))
        gets = run_loadgen(member.endpoint, "sget", count=2000, callers=10, keys=keys, prefix=LARGE)
        return {"start_s": start_s, "get_p99_ms": gets.p99_ms, **suffered()}


def pause_follower(scene: Scene) -> Figures:
    leader, follower, _ = scene.members()
    with scene.bystanders([leader]) as suffered:
        scene.cluster.pause(follower)
        try:
            try_loadgen(leader.endpoint, "put", count=scene.sized(12_000), rate=2000)
        finally:
            scene.cluster.resume(follower)
        began = time.monotonic()
        eventually(lambda: scene.serves(follower), CALL_S_MAX)
        behind_s = time.monotonic() - began
        snapshots = follower.log_path.read_text().count('"applied snapshot"')
        return {"behind_s": behind_s, "snapshots": snapshots, **suffered()}


def leave_list_unread(scene: Scene) -> Figures:
    """Write twice the quota, with compactions that keep the store at a third of it."""
    keys, value = 200, bytes(100_000)
    scene.start(f"--quota-backend-bytes={64 * MIB}")
    scene.fill(LARGE, keys, value=len(value), batch=10, count=keys // 10, callers=1)
    leader, failed = scene.members()[0], 0
    puts = [pb.PutRequest(key=b"%s%08d" % (LARGE.encode(), number), value=value) for number in range(14)]
    overwrite = pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts])
    options = (*OPTIONS, ("grpc.http2.bdp_probe", 0))  # the window stays small
    with grpc.insecure_channel(leader.endpoint, options) as channel, scene.client(leader) as client:
        method = channel.unary_stream(UNARY[pb.RangeRequest][0], pb.RangeRequest.SerializeToString)
        unread = method(pb.RangeRequest(**prefix_range(LARGE)))
        unread.initial_metadata()
        for _ in range(scene.sized(92)):
            failed += isinstance(client.outcome(overwrite), Refusal)
            client.outcome(pb.CompactionRequest(revision=client.range(b"/none").header.revision))
            time.sleep(0.04)
        unread.cancel()
    return {"failed": failed}


def limit_memory(scene: Scene) -> Figures:
    if not shutil.which("prlimit"):
        raise NotRun("needs prlimit")
    scene.write("groups/memory/parent/memory.limit_in_bytes", str(512 * MIB))
    files = {
        "/sys/fs/cgroup": scene.directory / "groups",
        "/proc/$$/cgroup": scene.write("cgroup", "4:memory:/parent/member"),
    }
    cluster = MixedCluster(scene.directory, scene.kinds)
    for member in cluster.members:
        # Slightly above a power of two, and enough for etcd's map of 10 GiB.
        member.command_prefix = (*scene.covering(files), "prlimit", f"--as={16_700 * MIB}")
    scene.start("--memory-mlock", cluster=cluster)
    leader = scene.members()[0]
    with scene.bystanders([leader]) as suffered:
        scene.add_user("user")
        scene.call(leader, pb.DefragmentRequest())
        figures = suffered()
    status = Path(f"/proc/{leader.process.pid}/status").read_text()
    locked_mib = int(re.findall(r"VmLck:\s*(\d+)", status)[0]) / 1024
    limits = scrape(leader.endpoint).all_of("etcdpy_client_response_bytes_limit").values()
    return {
        "responses_mib": max(limits) / MIB if limits else None,
        "locked_mib": locked_mib,
        "unlocked": int(not locked_mib),
        **figures,
    }


INCIDENTS = (
    Incident(
        "newest_keys",
        "the newest 10 of 300,000 keys are listed",
        start_with_many_keys,
        list_newest,
        (READ_WAIT, duration("call_s", "the list")),
    ),
    Incident(
        "prefix_deleted",
        "300,000 keys are deleted, and a lease with 50,000 is revoked",
        start_with_many_keys,
        delete_prefix,
        (READ_WAIT, LIVEZ_WAIT, LOST, FAILED, duration("call_s", "the delete")),
    ),
    Incident(
        "tombstones",
        "300,000 deleted keys are listed with a limit of 2",
        start_with_many_keys,
        list_tombstones,
        (READ_WAIT,),
    ),
    Incident(
        "old_watches",
        "ten watches a second resume from before 200,000 events",
        None,
        resume_old_watches,
        (Limit("event_ms", "longest wait of a watcher that is one revision behind, ms", 500, noise=100),),
    ),
    Incident(
        "cold_start",
        "a member with 120 MB of values starts with a cold page cache",
        start_with_large_values,
        start_cold,
        (Limit("get_p99_ms", "99th percentile of gets, ms", 50, noise=33), READ_WAIT),
    ),
    Incident(
        "follower_paused",
        "a follower with 120 MB of values pauses for 6 s under 2,000 puts a second",
        start_with_large_values,
        pause_follower,
        (Limit("behind_s", "further wait of its clients, s", 2, noise=1), Limit("snapshots", "snapshots", 0)),
    ),
    Incident(
        "unread_list",
        "a list is not read while others write twice the quota and compact",
        None,
        leave_list_unread,
        (Limit("failed", "refused writes", 0),),
    ),
    Incident(
        "memory_limits",
        "a defragmentation under `ulimit -v`, `--memory-mlock` and a parent cgroup of 512 MiB",
        None,
        limit_memory,
        (
            FAILED,
            Limit("responses_mib", "memory allowed for responses, MiB", 128),
            Limit("locked_mib", "locked memory, MiB", 64, noise=64),
            Limit("unlocked", "lost locks", 0),
        ),
    ),
)
