"""Measures `grpc-proxy` beside etcd's: leases with a distant member, and watchers during a large deletion.

    python -m benchmarks.proxy [leases] [deletion] [--save proxy]

`leases`: one stream renews 5,000 leases of 10 s for 20 s, as Go's client does. The member is 50 ms away.
`deletion`: 100,000 watched keys are deleted on etcd, while another client watches a key that is written every
10 ms. The figure is the longest time from the response to such a put until its event.

The exit code is 1 if etcdpy's proxy loses a lease, or delays an event by a second more than etcd's proxy.
"""

import argparse
import contextlib
import queue
import sys
import tempfile
import threading
import time
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING

import grpc

from etcdpy.client import rpcs
from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import OPTIONS, Client
from tests.support.programs import candidate_kind, reference_kind
from tests.support.proxies import GrpcProxy
from tests.support.server import Server

from .tools import cpu_seconds, machine, report

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.support.programs import Kind

ROUND_TRIP_S = 0.05
TTL_S = 10
RENEWAL_ROUNDS = 6
PUT_INTERVAL_S = 0.01
WAIT_S = 120.0
EXTRA_DELAY_S_MAX = 1.0
WATCHES = {"plain": {}, "prev_kv": {"prev_kv": True}, "fragment": {"prev_kv": True, "fragment": True}}


@contextlib.contextmanager
def behind_proxy(
    member_kind: Kind, proxy_kind: Kind, round_trip_s: float = 0.0
) -> Iterator[tuple[Server, Server]]:
    """Yield a new member and a proxy in front of it."""
    with (
        tempfile.TemporaryDirectory(prefix="etcdpy-bench-") as directory,
        Server(member_kind, Path(directory, "member"), ["--unsafe-no-fsync"]) as member,
    ):
        proxy = GrpcProxy(proxy_kind, Path(directory, "proxy"), [member.endpoint])
        proxy.round_trip_s = round_trip_s
        with proxy:
            yield member, proxy


def measure_leases(member: Server, proxy: Server, count: int) -> dict[str, float]:
    """Renew all leases on one stream after each third of their TTL."""
    rpc, requests = rpcs.LEASE_KEEP_ALIVE, queue.SimpleQueue[pb.LeaseKeepAliveRequest | None]()
    answered_at: list[float] = []
    sent_at: list[float] = []
    with Client(member.endpoint) as direct, grpc.insecure_channel(proxy.endpoint, OPTIONS) as channel:
        stream = channel.stream_stream(rpc.path, rpc.request.SerializeToString)(iter(requests.get, None))

        def read() -> None:
            with contextlib.suppress(grpc.RpcError):
                for _ in stream:
                    answered_at.append(time.monotonic())  # noqa: PERF401 - the stream ends with an error

        threading.Thread(target=read, daemon=True).start()
        for lease in range(1, count + 1):
            direct.call(pb.LeaseGrantRequest(ID=lease, TTL=TTL_S))
        before = cpu_seconds(proxy.pid)
        for _ in range(RENEWAL_ROUNDS):
            for lease in range(1, count + 1):
                sent_at.append(time.monotonic())
                requests.put(pb.LeaseKeepAliveRequest(ID=lease))
            time.sleep(TTL_S / 3)
        left = len(direct.ask(pb.LeaseLeasesRequest(), pb.LeaseLeasesResponse).leases)
        requests.put(None)
        waits = [answered - sent for sent, answered in zip(sent_at, answered_at, strict=False)]
        return {
            "lost": count - left,
            "answered": len(waits),
            "longest_wait_s": round(max(waits, default=0.0), 3),
            "proxy_cpu_s": round(cpu_seconds(proxy.pid) - before, 2),
        }


def measure_deletion(member: Server, proxy: Server, keys: int, options: dict[str, bool]) -> float:
    """Return the longest delay of another watcher's event, until all deletions have arrived."""
    with Client(member.endpoint) as direct, Client(proxy.endpoint) as one, Client(proxy.endpoint) as other:
        for first in range(0, keys, 100):
            names = (b"k/%07d" % number for number in range(first, min(first + 100, keys)))
            puts = [pb.RequestOp(request_put=pb.PutRequest(key=name, value=bytes(120))) for name in names]
            direct.call(pb.TxnRequest(success=puts))
        large, small = one.watch_stream(), other.watch_stream()
        large.create(key=b"k/", range_end=b"k0", **options)
        small.create(key=b"other", **options)
        if not all(stream.wait(lambda stream=stream: stream.responses) for stream in (large, small)):
            raise RuntimeError("a watch was not created")
        deletion = threading.Thread(target=direct.delete, args=(b"k/", b"k0"))
        deletion.start()
        longest, deadline, is_last = 0.0, time.monotonic() + WAIT_S, False
        while not is_last:
            is_last = sum(len(response.events) for response in large.responses) == keys
            count = len(small.responses)
            direct.put(b"other")
            written = time.monotonic()
            if not small.wait(lambda count=count: len(small.responses) > count, WAIT_S) or written > deadline:
                raise RuntimeError(f"the events have not arrived after {WAIT_S:g} s")
            longest = max(longest, time.monotonic() - written)
            time.sleep(PUT_INTERVAL_S)
        deletion.join()
        large.close()
        small.close()
        return longest


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("cases", nargs="*", metavar="CASE", help="leases, deletion, or by default both")
    parser.add_argument("--candidate", default="etcdpy")
    parser.add_argument("--leases", type=int, default=5_000)
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=3, help="of each deletion; the median counts")
    parser.add_argument("--save", metavar="NAME")
    options = parser.parse_args()
    if unknown := set(options.cases) - {"leases", "deletion"}:
        parser.error(f"unknown cases: {', '.join(sorted(unknown))}")
    kinds = etcd, ours = reference_kind(), candidate_kind(options.candidate)
    result: dict[str, object] = {"machine": machine(), "leases": options.leases, "keys": options.keys}
    has_failed = False
    for member_kind in kinds if "leases" in (options.cases or ["leases"]) else ():
        figures = {}
        for kind in kinds:
            with behind_proxy(member_kind, kind, ROUND_TRIP_S) as (member, proxy):
                figures[kind.name] = measure_leases(member, proxy, options.leases)
        result[f"leases on {member_kind.name}, by proxy"] = figures
        has_failed |= figures[ours.name]["lost"] > 0
    for name, fields in WATCHES.items() if "deletion" in (options.cases or ["deletion"]) else ():
        delays: dict[str, list[float]] = {kind.name: [] for kind in kinds}
        for kind in kinds * options.rounds:
            with behind_proxy(etcd, kind) as (member, proxy):
                delays[kind.name].append(measure_deletion(member, proxy, options.keys, fields))
        medians = {kind: round(median(values), 3) for kind, values in delays.items()}
        result[f"longest delay in s, {name} watchers, by proxy"] = medians
        has_failed |= medians[ours.name] > medians[etcd.name] + EXTRA_DELAY_S_MAX
    report(result, options.save)
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
