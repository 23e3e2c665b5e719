"""Durations of requests and watch responses."""

import asyncio
import math
from typing import TYPE_CHECKING

import pytest

from etcdpy import embed
from etcdpy.config.logs.logger import Logger
from etcdpy.foundation.metrics.histogram import Histogram
from etcdpy.server.member.counters import RequestTimes, WatchTimes
from tests.support.inprocess import configurations, put, run

if TYPE_CHECKING:
    from pathlib import Path


def counted(times: RequestTimes) -> dict[tuple[str, bool], int]:
    return {one: histogram.count for one, histogram in times.histograms.items()}


def test_proposals_are_counted_at_the_end_of_their_batch() -> None:
    times = RequestTimes()
    for started in (1.0, 1.5, 2.0):
        times.answered("put", started)
    times.answered("txn", 2.0)
    assert counted(times) == {}
    times.batch_ended(2.5)
    times.batch_ended(9.0)  # a batch without proposals of this member
    assert counted(times) == {("put", True): 3, ("txn", True): 1}
    assert times.histograms["put", True].sum == 3.0


def test_a_value_is_counted_in_the_first_bucket_whose_bound_is_not_below_it() -> None:
    histogram = Histogram((1.0, 2.0, 4.0))
    for value in (0.0, 0.5, 1.0, 2.0, 3.0, 4.0, 4.5):
        histogram.observe(value)
    assert (histogram.counts, histogram.sum) == ([3, 1, 2, 1], 15.0)


def test_a_response_without_events_keeps_the_sum_finite() -> None:
    times = WatchTimes()
    times.responded(0.5)
    times.responded(6.0, responses=2, events=6)
    assert (times.responses_s.count, times.responses_s.sum) == (3, 6.5)
    assert (times.events_s.count, times.events_s.sum) == (3, 2.5)
    assert math.isfinite(times.events_s.sum)


@pytest.mark.patches
def test_a_request_that_raft_has_not_accepted_counts_as_failed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        (config,) = configurations(tmp_path, 1)
        server = await embed.start(config, Logger.silent())
        member, clock = server.member, server.member.clock
        assert (await put(server, b"k", b"v")).error is None
        monkeypatch.setattr("etcdpy.server.loop.raft_loop.UNAPPLIED_ENTRIES_MAX", -1)  # writes wait
        writing = asyncio.ensure_future(put(server, b"k", b"v"))
        await asyncio.sleep(0)  # it is proposed
        monkeypatch.setattr(member, "clock", lambda: clock() + member.request_timeout_s)
        assert (await writing).error is not None
        found = counted(member.metrics.requests)
        assert (found["put", True], found["put", False]) == (1, 1)
        await server.stop()

    run(scenario())
