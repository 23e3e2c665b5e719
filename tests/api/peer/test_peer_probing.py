"""The prober's warning about a peer whose clock is behind."""

import asyncio
import json
from datetime import UTC, datetime

import pytest

from etcdpy.api.peer.metrics import PeerMetrics
from etcdpy.api.peer.probing import DRIFT_WARNING_INTERVAL_S, Prober
from etcdpy.net.http1.client import ClientResponse
from tests.api.rpc.listening import LogRecorder

pytestmark = pytest.mark.land

DRIFT = "prober found high clock drift"


class ProbedPeer:
    """The HTTP client of a prober, and the wall clock of both members."""

    def __init__(self):
        self.time = 1_800_000_000.0
        self.behind_s = 0.0
        self.delay_s = 0.0
        self.body = None
        self.log = LogRecorder()

    def now(self):
        return datetime.fromtimestamp(self.time, UTC)

    def has_idle_connection(self, url):
        return True

    async def request(self, *arguments, **options):
        now = datetime.fromtimestamp(self.time - self.behind_s, UTC).isoformat()
        self.time += self.delay_s
        return ClientResponse(200, {}, self.body or json.dumps({"OK": True, "Now": now}).encode())

    def prober(self):
        return Prober(0xB, lambda: "http://peer", self, self.log, PeerMetrics(), {}, lambda _: None, self.now)

    def warnings(self):
        """Probe once, and return the fields of the warnings about drift."""

        async def main():
            prober = self.prober()
            await prober.probe()
            prober.check(asyncio.get_running_loop().time(), None)

        asyncio.run(main())
        return self.log.find(DRIFT)


@pytest.fixture
def peer():
    return ProbedPeer()


def test_drift_is_logged_at_intervals_until_it_ends(peer):
    async def main():
        prober = peer.prober()
        start = asyncio.get_running_loop().time()
        counts = []
        for intervals, behind_s in ((0, 2.5), (0.5, 2.5), (1.1, 2.5), (3, 0)):
            peer.behind_s = behind_s
            await prober.probe()
            prober.check(start + intervals * DRIFT_WARNING_INTERVAL_S, None)
            counts.append(len(peer.log.find(DRIFT)))
        assert counts == [1, 1, 2, 2]

    asyncio.run(main())
    fields = peer.log.find(DRIFT)[0]
    assert list(fields) == ["round-tripper-name", "remote-peer-id", "clock_drift", "rtt"]
    assert (fields["remote-peer-id"], fields["clock_drift"]) == ("b", "2.5s")


def test_the_time_of_etcd_has_nanoseconds_and_a_zone(peer):
    peer.body = b'{"OK":true,"Now":"2027-01-15T08:59:00.500000001+01:00"}\n'
    assert [fields["clock_drift"] for fields in peer.warnings()] == ["59.5s"]


@pytest.mark.parametrize(("behind_s", "delay_s"), [(0.9, 0), (0, 4), (-5, 0)])
def test_a_slow_response_and_a_clock_that_is_ahead_are_not_logged(peer, behind_s, delay_s):
    peer.behind_s = behind_s
    peer.delay_s = delay_s
    assert peer.warnings() == []


@pytest.mark.parametrize("body", [b"<html>", b"\xff", b"[]", b"{}", b'{"Now":1}', b'{"Now":"soon"}'])
def test_a_response_without_a_time_is_ignored(peer, body):
    peer.body = body
    assert peer.warnings() == []
