"""Ten workers run jobs through an outage of their database, and while workers and leaders are killed."""

from __future__ import annotations

import json
import time
from collections import Counter

import pytest

from etcdpy.client import prefix
from tests.client.faults import TTL_S, FaultyCluster
from tests.support.groups import sized
from tests.support.waiting import eventually

WAIT_S = 240


@pytest.mark.external
@pytest.mark.sized
@pytest.mark.timeout(600)
def test_good_jobs_are_done_once_and_bad_ones_are_dead_letters(either_servers, seed, tmp_path):
    count, processes, deliveries = sized(100, 1000), sized(2, 5), sized(5, 6)
    options = json.dumps({"ttl": TTL_S, "retry_delay": sized(1, 2) / 4, "max_deliveries": deliveries})
    jobs = [f"{'good' if number % (count // 5) else 'bad'}-{number}" for number in range(count)]
    bad = [job.encode() for job in jobs if job.startswith("bad")]
    faults = ["kill_leader", "kill_client"] * sized(1, 3)
    outage = tmp_path / "outage"
    with FaultyCluster(either_servers, seed) as stage:
        queue = stage.client.queue("jobs")

        def wait_for_results(number):
            eventually(lambda: sum(one.key.startswith(b"result/") for one in stage.events) >= number, WAIT_S)

        outage.touch()
        for number in range(processes):
            kind = "asyncio" if number % 2 else "sync"
            stage.start_client("tests.client.job_worker", kind, str(outage), str(10 // processes), options)
        # Timed from the first failure. Each delay takes some of it, so a good job has deliveries to spare.
        queue.put_many(jobs[:50])
        eventually(lambda: "ConnectionError" in stage.printed(), WAIT_S)
        time.sleep(sized(1, 6) / 3)
        outage.unlink()
        for start in range(50, count, 50):
            queue.put_many(jobs[start : start + 50])
        for number, fault in enumerate(faults):
            wait_for_results(1 + number * count // (len(faults) + 1))
            getattr(stage, fault)()
        eventually(lambda: queue.size() == 0, WAIT_S)
        stage.stop_clients()

        results = Counter(one.key for one in stage.history() if one.key.startswith(b"result/"))
        assert results == {f"result/{job}".encode(): 1 for job in jobs if job.startswith("good")}
        assert [(one.value, one.deliveries) for one in queue.dead_letters()] == [
            (job, deliveries) for job in bad
        ]
        assert not {"Unavailable", "NoLeader"} & set(stage.printed())
        assert any(int(kv.value) > 1 for kv in stage.client.get(prefix("result/")))
