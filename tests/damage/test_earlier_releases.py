"""No false alarm on a directory that an earlier release has written, or has changed in between."""

from random import Random
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.damage.faults import change_text
from tests.damage.supervised import DAMAGED, OURS, SupervisedCluster
from tests.operations.backup.drill import run_utl
from tests.releases import stored_data
from tests.support.releases import PREVIOUS_RELEASE, RELEASES, extracted

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from tests.support.programs import Kind

pytestmark = pytest.mark.release


OFTEN = "--scrub-period=300ms"


@pytest.mark.parametrize(
    "release",
    [*(pytest.param(one, marks=pytest.mark.release) for one in RELEASES[:-1]), RELEASES[-1]],
    ids=lambda path: path.name,
)
def test_recorded_directory_is_healthy(release: Path, tmp_path: Path) -> None:
    stored_data.unpack(release / "files.tar.xz", tmp_path)
    (tmp_path / "data").rename(tmp_path / "m1")
    check_verifies(tmp_path / "m1")
    cluster = SupervisedCluster(tmp_path, 1, OFTEN)
    try:
        cluster.launch(cluster.members[0])
        check_no_alarm(cluster)
    finally:
        cluster.stop()


def test_the_previous_release_changes_the_directory_in_between(tmp_path: Path) -> None:
    earlier, rng = extracted(PREVIOUS_RELEASE, tmp_path / "source"), Random(1)
    cluster = SupervisedCluster(tmp_path, 1)
    (member,), usual_flags = cluster.members, cluster.flags

    def compact() -> None:
        revision = cluster.write([pb.PutRequest(key=b"compacted")])
        cluster.call(pb.CompactionRequest(revision=revision, physical=True))

    def defragment() -> None:
        cluster.call(pb.DefragmentRequest())

    def churn() -> None:
        cluster.churn(rng)

    def run(kind: Kind, *steps: Callable[[], None]) -> None:
        cluster.replace_kind(member, kind)
        cluster.flags = (*usual_flags, OFTEN) if kind is OURS else usual_flags
        cluster.start_member(member)
        for step in steps:
            step()
        rng.choice((cluster.kill, cluster.stop_member))(member)

    try:
        run(earlier, cluster.fill)
        for steps in ((), (churn,), (compact,), (defragment,), (churn, compact, defragment, churn)):
            run(OURS, lambda: check_no_alarm(cluster), churn)
            run(earlier, *steps, cluster.check_whole)
            check_verifies(tmp_path / member.name)
        # The records that the release has written are protected from the first pass on.
        run(earlier, lambda: cluster.put(b"unprotected"))
        run(OURS, lambda: check_no_alarm(cluster), cluster.settle)
        change_text(cluster.database(member), cluster.acknowledged[b"unprotected"])
        run(OURS, lambda: cluster.wait(lambda: cluster.metric(member, DAMAGED)))
    finally:
        cluster.stop()


def check_no_alarm(cluster: SupervisedCluster) -> None:
    """Check two passes: the first adds the missing checksums, and the second relies on them."""
    (member,) = cluster.members
    cluster.wait_for_passes(member, 2)
    assert not cluster.metric(member, DAMAGED), member.log_tail()
    assert "damage" not in member.log_path.read_text().replace(str(cluster.directory), "")
    assert not cluster.restarts


def check_verifies(data: Path) -> None:
    done = run_utl("verify", data)
    assert done.code == 0, done.output + done.errors
