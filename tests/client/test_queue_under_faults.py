"""Ten workers run jobs through an outage of their database, and while workers and leaders are killed."""

import json
import time
from collections import Counter

import pytest

from etcdpy.client import prefix
from tests.client.faults import TTL_S, WorkerStage
from tests.support.waiting import eventually

pytestmark = pytest.mark.release

WAIT_S = 240


def test_few_jobs_are_done_once_or_are_dead_letters(candidate_servers, tmp_path):
    """The delays are so short that a busy machine could stretch the outage beyond them, hence its limit."""
    run_jobs(candidate_servers, tmp_path, count=100, processes=2, deliveries=5, outage=(0.3, 2), rounds=1)


@pytest.mark.timeout(600)
def test_many_jobs_are_done_once_or_are_dead_letters(either_servers, tmp_path):
    run_jobs(either_servers, tmp_path, count=1000, processes=5, deliveries=8, outage=(2, 8), rounds=3)


def run_jobs(servers, directory, *, count, processes, deliveries, outage, rounds):
    """`outage` has its duration in seconds, and the last delivery of a job that it can fail."""
    outage_s, outage_deliveries = outage
    options = json.dumps({"ttl": TTL_S, "retry_delay": 0.25, "max_deliveries": deliveries})
    jobs = [f"{'good' if number % (count // 5) else 'bad'}-{number}" for number in range(count)]
    bad = [job.encode() for job in jobs if job.startswith("bad")]
    faults = ["kill_leader", "kill_client"] * rounds
    flag = directory / "outage"
    with WorkerStage(servers) as stage:
        queue = stage.client.queue("jobs")

        def wait_for_results(number):
            eventually(lambda: sum(one.key.startswith(b"result/") for one in stage.events) >= number, WAIT_S)

        flag.touch()
        for number in range(processes):
            kind = "asyncio" if number % 2 else "sync"
            arguments = map(str, (kind, flag, outage_deliveries, 10 // processes, options))
            stage.start_client("tests.client.job_worker", *arguments)
        queue.put_many(jobs[:50])
        eventually(lambda: stage.printed().count("ConnectionError") > 2, WAIT_S)  # the first job is bad
        time.sleep(outage_s)
        flag.unlink()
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
