"""A member is killed at each step of its repair, and still has every entry that it has acknowledged."""

import contextlib
import itertools
import signal
import sys
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.damage import killed_at
from tests.damage.faults import change_text
from tests.damage.supervised import OURS, SupervisedCluster
from tests.support.client import Client
from tests.support.programs import Kind
from tests.support.waiting import eventually
from tests.support.writers import Writer

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from etcdpy.testing.cluster import ClusterMember

pytestmark = pytest.mark.release


def test_kill_at_each_step_loses_no_write(tmp_path: Path) -> None:
    """Only the leader and the damaged member get the new writes. After the kill, the leader is lost too."""
    with SupervisedCluster(tmp_path, 3, "--scrub-period=500ms") as cluster:
        cluster.fill()
        cluster.keep_whole_log()
        for step, is_deleted in zip(killed_at.STEPS, itertools.cycle((False, True))):
            leader = cluster.leader()
            victim, behind = cluster.followers()
            value = cluster.put(b"target")
            cluster.settle()
            cluster.kill(behind)
            cluster.put(b"only on two members", [leader])
            cluster.kill(victim)
            cluster.repair_log(victim).unlink(missing_ok=True)
            if is_deleted:
                cluster.database(victim).unlink()
            else:
                change_text(cluster.database(victim), value)
            with writing(cluster, leader, step):
                repair_until(step, cluster, victim)
            cluster.kill_all()
            cluster.launch(victim)
            cluster.launch(behind)
            cluster.check_whole()
            cluster.start_member(leader)
            assert not cluster.restarts
        cluster.check_whole()


def repair_until(step: str, cluster: SupervisedCluster, member: ClusterMember) -> None:
    """Run a damaged member until it is killed before a step."""
    cluster.replace_kind(member, Kind("killed", (sys.executable, "-P", killed_at.__file__, step)))
    cluster.launch(member)
    cluster.replace_kind(member, OURS)
    eventually(lambda: not member.is_running)
    assert member.process.poll() == -signal.SIGKILL, member.log_tail()


@contextlib.contextmanager
def writing(cluster: SupervisedCluster, member: ClusterMember, step: str) -> Iterator[None]:
    """Add keys in a thread. A write that is not acknowledged may or may not be applied."""

    def put(number: int) -> bytes:
        key = f"added/{step}/{number}".encode()
        client.call(pb.PutRequest(key=key, value=key), 0.3)
        return key

    with Client(member.endpoint) as client, Writer(put, pause_s=0.05) as writer:
        yield
    cluster.acknowledged |= {key: key for key in writer.acknowledged.values()}
