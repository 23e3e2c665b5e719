"""Scans of several callers share the member's time, and end with their callers."""

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.usage_pb2 import UsageRequest
from etcdpy.server.interfaces.errors import TooManyRequests
from etcdpy.server.tasks.usage_scans import WAITING_MAX
from tests.server.three_members import ThreeMembers

pytestmark = [pytest.mark.land, pytest.mark.patches]


class Caller:
    def __init__(self, process, ended, prefix=b""):
        self.is_gone = False
        self.report = None
        self._ended = ended
        process.api.scan_usage(UsageRequest(prefix=prefix, separator=b"/"), self)

    def progress(self, scanned_keys):
        pass

    def finish(self, result):
        self.report = result
        self._ended.append(self)


@pytest.fixture
def cluster():
    """Members with 60 keys. The simulator fails if a turn touches more than 48 rows."""
    cluster = ThreeMembers(rows_max=6)
    leader = cluster.elect()
    for number in range(60):
        cluster.propose(leader, "put", pb.PutRequest(key=b"%02d" % number))
    return cluster


def test_scans_take_turns_and_equal_ones_are_shared(cluster):
    leader, ended = cluster.leader(), []
    large = [Caller(leader, ended) for _ in range(2 * WAITING_MAX)]
    small = Caller(leader, ended, b"07")
    cluster.run_until(lambda: len(ended) == len(large) + 1)
    assert ended == [small, *large]
    assert [caller.report.prefixes[0].keys for caller in ended[:2]] == [1, 60]
    assert large[0].report is large[-1].report


def test_scans_are_limited_and_end_with_their_callers(cluster):
    leader, ended = cluster.leader(), []
    callers = [Caller(leader, ended, b"%d" % number) for number in range(WAITING_MAX)]
    with pytest.raises(TooManyRequests):
        Caller(leader, ended)
    for caller in callers:
        caller.is_gone = True
    running, small = Caller(leader, ended), Caller(leader, ended, b"07")
    small.finish = lambda _: setattr(running, "is_gone", True)
    work = next(work for work in leader.member.scheduler.kinds if work.name == "usage")
    cluster.run_until(lambda: not work.backlog())
    assert running.is_gone
    assert not ended
