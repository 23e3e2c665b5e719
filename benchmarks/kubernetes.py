"""The cases of `benchmarks.figures` with the calls that an API server of Kubernetes makes.

They follow `k8s.io/apiserver/pkg/storage/etcd3` and use the Go package with which it calls etcd.
"""

from .cases import Case, WatchCase
from .tools import run_loadgen

PODS, NAMESPACES, POD_BYTES = 5_000, 50, 3_072
POD_PREFIX = "/registry/pods/"
RECENT_CHANGES = 1_000
"""Revisions between the creation of the last pod and the first case."""
ALL_PODS: dict[str, int | str] = {
    "prefix": POD_PREFIX,
    "keys": PODS,
    "namespaces": NAMESPACES,
    "value": POD_BYTES,
}


def pods(name: str, operation: str, callers: int, **flags: int | str) -> Case:
    """Return a case with all pods."""
    return Case(name, operation, callers, min(callers, 10), ALL_PODS | flags)


CASES = (
    pods("List 5,000 pods, RangeStream", "stream", 4),
    pods("List 5,000 pods at an older revision, pages of 500", "pages", 4, past=RECENT_CHANGES // 2),
    Case(
        "List the 100 pods of a namespace",
        "stream",
        callers=20,
        flags={"prefix": f"{POD_PREFIX}namespace-07/", "keys": PODS // NAMESPACES},
    ),
    pods("Update a pod if unchanged, 100 callers", "update", 100),
    pods("Create and delete an object, 100 callers", "replace", 100, prefix="/registry/events/"),
    WatchCase(
        "Pod events with previous values, 10 watchers",
        flags=ALL_PODS | {"previous": "true"},
        watchers=10,
        puts_per_second=2_500,
    ),
    pods("Read a revision and wait for the watch's progress, 20 callers", "fresh", 20),
    pods("Mixture of an API server, 100 callers", "apiserver", 100),
)


def fill(endpoint: str) -> None:
    """Create the pods and change some of them."""
    for count in (PODS, RECENT_CHANGES):
        run_loadgen(endpoint, "update", count=count, **ALL_PODS)
