"""Modest reads beside a thousand queued lists."""

import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import TYPE_CHECKING

import grpc

from benchmarks.tools import try_loadgen
from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import OPTIONS
from tests.support.quorum import MixedCluster

from .incident import FAILED, Incident, Limit
from .scene import prefix_range

if TYPE_CHECKING:
    from collections.abc import Callable

    from .scene import Figures, Scene

RANGE = "/etcdserverpb.KV/Range"
LISTS = 1000
LIST_KEYS, LIST_VALUE_BYTES = 1500, 2000
SMALL_KEYS = 5000
VALUE_BYTES = 100_000
PAUSE_S = 0.1
CALL_S_MAX = 600
READS = {
    "page": pb.RangeRequest(**prefix_range("/small/"), limit=10),
    "count": pb.RangeRequest(**prefix_range("/small/"), count_only=True),
    "get": pb.RangeRequest(key=b"/value"),
}
TEXTS = {"page": "page of ten keys", "count": "count", "get": "get of 100 kB"}


def start_member(scene: Scene) -> None:
    scene.start(cluster=MixedCluster(scene.directory, scene.kinds[:1]))
    scene.load("fill", prefix="/list/", count=LIST_KEYS, keys=LIST_KEYS, value=LIST_VALUE_BYTES)
    scene.fill("/small/", SMALL_KEYS)
    scene.call(scene.members()[0], pb.PutRequest(key=b"/value", value=bytes(VALUE_BYTES)))


def longest_waits(channel: grpc.Channel, is_over: Callable[[], bool]) -> Figures:
    """Repeat the modest reads until the lists have ended, and return the longest time that each took."""
    read = channel.unary_unary(RANGE, pb.RangeRequest.SerializeToString, len)
    longest = dict.fromkeys(READS, 0.0)
    while not is_over():
        for name, request in READS.items():
            began = time.monotonic()
            read(request, timeout=CALL_S_MAX)
            longest[name] = max(longest[name], time.monotonic() - began)
        time.sleep(PAUSE_S)
    return {f"{name}_ms": 1000 * seconds for name, seconds in longest.items()}


def read_on_same_connection(scene: Scene) -> Figures:
    start_member(scene)
    with grpc.insecure_channel(scene.members()[0].endpoint, OPTIONS) as channel:
        read = channel.unary_unary(RANGE, pb.RangeRequest.SerializeToString, len)
        # Each limit differs, so that no response can be shared with another.
        limits = range(LIST_KEYS, LIST_KEYS + scene.sized(LISTS))
        requests = [pb.RangeRequest(**prefix_range("/list/"), limit=limit) for limit in limits]
        began = time.monotonic()
        lists = [read.future(request, timeout=CALL_S_MAX) for request in requests]
        figures = longest_waits(channel, lambda: all(one.done() for one in lists))
        failed = sum(one.exception() is not None for one in lists)
    return {**figures, "failed": failed, "all_s": time.monotonic() - began}


def read_on_other_connection(operation: str, scene: Scene) -> Figures:
    start_member(scene)
    endpoint, count = scene.members()[0].endpoint, scene.sized(LISTS)
    keys = {"prefix": "/list/", "keys": LIST_KEYS, "value": LIST_VALUE_BYTES}
    with ThreadPoolExecutor(1) as pool, grpc.insecure_channel(endpoint, OPTIONS) as channel:
        lists = pool.submit(
            try_loadgen, endpoint, operation, connections=1, count=count, callers=count, **keys
        )
        figures = longest_waits(channel, lists.done)
    load = lists.result()
    return {**figures, "failed": load.failed, "all_s": load.operations / load.rate}


INCIDENTS = tuple(
    Incident(
        f"reads_beside_{name}",
        f"modest reads beside 1,000 lists of 3 MB {where}; one member",
        None,
        run,
        (*(Limit(f"{one}_ms", f"longest {TEXTS[one]}, ms", 1000, noise=1000) for one in READS), FAILED),
    )
    for name, where, run in (
        ("own_lists", "on the same connection", read_on_same_connection),
        ("lists", "on another connection", partial(read_on_other_connection, "bare-list")),
        ("gateway_lists", "of the JSON gateway", partial(read_on_other_connection, "gateway-list")),
    )
)
