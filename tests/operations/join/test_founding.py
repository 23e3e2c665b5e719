"""Real processes with `--join` and `--initial-cluster` found one cluster, and never a second one."""

import signal
import subprocess
import sys

import pytest

from etcdpy.client import Client
from etcdpy.state.cluster.founding import FOUNDING_PATH
from tests.operations.join.members import NO_DELAY, Members, killed_at
from tests.support.programs import etcdpy_command, reference_kind
from tests.support.scrape import fetch
from tests.support.waiting import eventually

pytestmark = pytest.mark.release
FOUNDING = "founding a cluster"
CONTAINER = (sys.executable, "-m", "etcdpy.commands.container")


@pytest.fixture
def cluster(tmp_path):
    with Members(tmp_path, 3, NO_DELAY) as members:
        yield members


def start(cluster, *members, flags=(), command=()):
    founders = cluster.members[:3]
    for member in members:
        cluster.run(member, cluster.join(*founders), cluster.initial(*founders), *flags, command=command)


def test_two_empty_members_do_not_outvote_the_survivor(cluster):
    survivor, *lost = cluster.members
    start(cluster, *lost)
    cluster.wait_for(lost[0], "no answer from m1")
    start(cluster, survivor)
    cluster.ready(*cluster.members)
    with cluster.connect(survivor) as client:
        client.put("kept", "1")

    cluster.kill(survivor)
    cluster.lose_data(*lost)
    start(cluster, *lost)
    for member in lost:
        cluster.wait_for(member, "no answer from m1")
    start(cluster, survivor)  # without a quorum it answers no client
    for member in lost:
        cluster.wait_for(member, "has no quorum")
    assert not any(map(cluster.has_data, lost))

    cluster.kill(survivor)
    start(cluster, survivor, flags=["--force-new-cluster"])
    cluster.ready(*cluster.members)
    assert len(cluster.voters(survivor)) == 3
    with cluster.connect(lost[0]) as client:
        assert client.get("kept").value == b"1"


def test_survivor_that_is_cut_off_prevents_the_founding(cluster):
    survivor, *lost = cluster.members
    start(cluster, *cluster.members)
    cluster.ready(*cluster.members)
    cluster.pause(survivor)
    cluster.lose_data(*lost)
    start(cluster, *lost)
    for member in lost:
        cluster.wait_for(member, f"no answer from m1 ({survivor.peer_url})")
    cluster.resume(survivor)
    for member in lost:
        cluster.wait_for(member, "has no quorum")
    assert not any(map(cluster.has_data, lost))


@pytest.mark.parametrize("killed", [1, 2])
@pytest.mark.parametrize("step", [f"{FOUNDING}|joining the cluster", "created member", "now serving peer"])
def test_founders_are_killed(cluster, step, killed):
    """A founder that is later than the others joins them. Each is restarted when it has ended."""
    dying = cluster.members[:killed]
    start(cluster, *dying, command=killed_at(step))
    start(cluster, *cluster.members[killed:])
    pending = list(dying)

    def restart_the_dead():
        for member in [one for one in pending if not one.is_running]:
            assert member.process.wait() == -signal.SIGKILL
            pending.remove(member)
            start(cluster, member)
        return all("ready to serve" in cluster.log(member) for member in cluster.members)

    eventually(restart_the_dead, 60)
    assert not pending
    first, second, third = map(cluster.voters, cluster.members)
    assert first == second == third
    assert len(first) == 3


@pytest.mark.parametrize("early", [1, 2])
def test_founder_comes_after_others_have_founded(cluster, early):
    """Without `--join` they found on silence. One has no quorum yet, and two have elected a leader."""
    members = cluster.members
    for member in members[:early]:
        cluster.run(member, cluster.initial(*members))
    cluster.wait_for(members[0], "now serving peer" if early == 1 else "ready to serve")
    start(cluster, *members[early:])
    cluster.ready(*members)
    assert len(cluster.voters(members[2])) == 3
    assert not any("removed the member" in cluster.log(member) for member in members)


@pytest.mark.parametrize("survivor_is", ["etcd", "restored"])
def test_survivor_that_has_done_nothing_yet_is_no_founder(cluster, survivor_is, tmp_path):
    survivor, *empty = cluster.members
    if survivor_is == "restored":
        source = cluster.extra("source")
        cluster.run(source)
        cluster.ready(source)
        with cluster.connect(source) as client:
            client.save_snapshot(tmp_path / "backup")
        restore = [
            sys.executable,
            "-m",
            "etcdpy.commands.utl.main",
            "snapshot",
            "restore",
            tmp_path / "backup",
            "--name=m1",
            "--bump-revision=0",
        ]
        restore += [f"--data-dir={tmp_path / 'm1'}", f"--initial-advertise-peer-urls={survivor.peer_url}"]
        subprocess.run([*restore, cluster.initial(survivor, *empty)], check=True, capture_output=True)
    command = reference_kind().command if survivor_is == "etcd" else ()
    cluster.run(survivor, cluster.initial(survivor, *empty), command=command)
    start(cluster, *empty)
    for member in empty:
        cluster.wait_for(member, "has no quorum")
    assert not any(map(cluster.has_data, empty))


def test_member_that_joined_later_prevents_a_second_founding(cluster):
    founder, later, _ = cluster.members
    alone = (cluster.join(founder), cluster.initial(founder))
    cluster.run(founder, *alone)
    cluster.run(later, cluster.join(founder))
    cluster.ready(founder, later)
    cluster.lose_data(founder)
    cluster.run(founder, *alone)
    cluster.wait_for(founder, "of the earlier cluster")
    cluster.kill(founder)
    cluster.kill(later)
    cluster.run(founder, cluster.join(founder, later), cluster.initial(founder))
    cluster.wait_for(founder, "may belong to a member with data")
    assert not cluster.has_data(founder)


@pytest.mark.parametrize("remedy", ["ETCD_ROOT_PASSWORD=secret", "ETCD_REFUSE_EMPTY_BOOTSTRAP=false"])
def test_members_with_only_a_join_password_create_no_open_cluster(cluster, remedy):
    """This is a cluster whose authentication was enabled by hand, after the loss of all its disks."""
    founders = cluster.members[:2]

    def start(*variables):
        command = ("env", "ETCD_JOIN_PASSWORD=secret", *variables, *etcdpy_command())
        for member in founders:
            cluster.run(member, cluster.join(*founders), cluster.initial(*founders), command=command)

    start()
    eventually(lambda: any(cluster.has_data(one) or not one.is_running for one in founders), 60)
    assert any("would have no authentication" in cluster.log(one) for one in founders)
    for member in founders:
        cluster.kill(member)
        assert not cluster.has_data(member)
    start(remedy)
    cluster.ready(*founders)


def test_later_member_is_remembered_and_found_at_an_optional_url(cluster):
    """The survivor stops calling when it is stopped, and when it is forced."""
    *founders, later = cluster.members
    flags = (cluster.join(*founders), cluster.initial(*founders), f"--join-optional-urls={later.url}")
    first, second = founders
    for member in founders:
        cluster.run(member, *flags)
    cluster.ready(first)
    cluster.run(later, cluster.join(first))
    cluster.ready(*cluster.members)
    with cluster.connect(later) as client:
        client.put("kept", "1")

    cluster.lose_data(*founders)
    cluster.run(first, *flags)
    eventually(lambda: '"was_called": true' in fetch(first.peer_url.partition("//")[2], FOUNDING_PATH).text)
    cluster.kill(later)
    cluster.run(second, *flags)
    cluster.wait_for(first, "has called this member and may have the data")
    cluster.wait_for(second, "a member of an earlier cluster has called m1")

    cluster.run(later, "--force-new-cluster")
    cluster.ready(*cluster.members)
    with cluster.connect(second) as client:
        assert client.get("kept").value == b"1"


def test_founders_and_their_replacement_share_the_root_password(cluster):
    with_password = ("env", "ETCD_ROOT_PASSWORD=secret", *CONTAINER)
    founders = list(cluster.members)
    start(cluster, *founders, command=with_password)
    cluster.ready(*founders)
    cluster.lose_data(founders[2])
    start(cluster, founders[2], command=with_password)
    cluster.ready(founders[2])
    with Client(founders[2].endpoint, user="root", password="secret") as client:
        assert client.auth_status().enabled


def test_first_start_with_a_further_member_in_the_flag(cluster):
    """As in a compose file that has grown. Only the further member can say that it has no data."""
    founders = list(cluster.members)
    further = cluster.extra("m4")
    flags = (cluster.join(*cluster.members), cluster.initial(*founders))
    for member in founders:
        cluster.run(member, *flags)
    for member in founders:
        cluster.wait_for(member, "may belong to a member with data")
    cluster.run(further, *flags)
    cluster.ready(*cluster.members)
    assert len(cluster.voters(further)) == 4


def test_founder_without_pre_vote_waits_for_slow_ones(cluster):
    """A campaign would raise its term, and the others would take it for a survivor."""
    first, *late = cluster.members
    flags = ["--pre-vote=false"]
    cluster.run(first, cluster.initial(*cluster.members), command=killed_at("created member"))
    cluster.ends_with(first, "created member")
    start(cluster, first, flags=flags)
    cluster.wait_for(first, "now serving peer")
    start(cluster, *late)
    cluster.ready(*cluster.members)
