"""The samples of a member's recent activity."""

from types import SimpleNamespace
from typing import Any

import pytest

from etcdpy.operations.console.activity import Activity
from etcdpy.server.member.counters import RequestTimes

pytestmark = pytest.mark.land


def test_samples() -> None:
    requests = RequestTimes()
    member: Any = SimpleNamespace(
        metrics=SimpleNamespace(requests=requests),
        state=SimpleNamespace(backend=SimpleNamespace(quota_bytes=100, live_bytes=60)),
    )
    requests.observe("range", 100.0)
    activity = Activity(member, lambda: 5_000_000)
    for _ in range(98):
        requests.observe("range", 0.0005)
    requests.observe("txn", 0.003)
    requests.observe("put", 0.048, success=False)
    activity.sample()
    activity.sample()

    busy, idle = activity.samples
    assert busy == {
        "unix_ms": 5,
        "reads_per_second": 19.6,
        "writes_per_second": 0.4,
        "mean_latency_ms": 1.0,
        "p99_latency_ms": 4.0,
        "size_bytes": 100,
        "in_use_bytes": 60,
    }
    assert (idle["reads_per_second"], idle["mean_latency_ms"], idle["p99_latency_ms"]) == (0.0, None, None)
