"""The members of a cluster return after a recovery has replaced it."""

import re
import shutil
from contextlib import closing
from http.client import HTTPConnection

import pytest

from etcdpy.api.peer.headers import request_headers
from etcdpy.client import rpcs
from etcdpy.commands.utl.main import main as utl
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.startup.fence import FENCED_NAME
from tests.damage.test_earlier_releases import extracted
from tests.operations.join.members import NO_DELAY, Members
from tests.support.programs import built_kind
from tests.support.server import READY_LINE
from tests.support.waiting import eventually

pytestmark = pytest.mark.cluster

FENCED = "a recovery has replaced this member's cluster"


@pytest.fixture
def members(tmp_path, request):
    is_secure = getattr(request, "param", False)
    with Members(tmp_path, 3, NO_DELAY, "--unsafe-no-fsync", is_secure=is_secure) as members:
        yield members


def marker(members, member):
    return members.directory / member.name / "member/wal" / FENCED_NAME


def start(members, *started, flags=(), command=()):
    for member in started:
        members.run(member, members.initial(*members.members[:3]), *flags, command=command)


def recover(members, old_command=(), *, writes=True):
    """Run a cluster, and recover its first member. Return the ids of the old members by name."""
    survivor, *old = members.members
    start(members, survivor)
    start(members, *old, command=old_command)
    members.ready(*members.members)
    with members.connect(survivor) as client:
        client.put("key", "value")
    ids = members.voters(survivor)
    for member in old:
        members.kill(member)
    members.stop_member(survivor)
    directory = members.directory / survivor.name
    assert utl(["recover", str(directory), f"--data-dir={directory}", "--in-place"]) == 0
    start(members, survivor)
    members.ready(survivor)
    if writes:
        with members.connect(survivor) as client:
            client.put("recovered", "")
    return ids


def assert_fenced(members, *old, flags=()):
    start(members, *old, flags=flags)
    for member in old:
        assert members.ends_with(member, FENCED) == 1
        assert READY_LINE not in members.log(member)
        assert str(marker(members, member)) in members.log(member)
        assert marker(members, member).exists()


@pytest.mark.parametrize("members", [False, True], ids=["plain", "tls"], indirect=True)
def test_old_members_exit_and_stay_out_until_the_operator_goes_back(members):
    survivor, *old = members.members
    ids = recover(members)
    assert_fenced(members, old[0])
    assert_fenced(members, old[1], flags=[members.join(survivor)])
    members.kill(survivor)
    for flags in ([], [members.join(survivor)], ["--force-new-cluster"]):
        assert_fenced(members, *old, flags=flags)

    (flag,) = set(re.findall(r"--go-back=\w+", members.log(old[0])))
    for member in members.members:
        assert utl(["recover", f"--data-dir={members.directory / member.name}", "--in-place", flag]) == 0
    start(members, *members.members)
    members.ready(*members.members)
    assert members.voters(old[0]) == ids


def test_an_idle_old_cluster_stops_when_the_new_member_appears(members):
    survivor, *old = members.members
    recover(members)
    members.kill(survivor)
    start(members, *old)
    members.ready(*old)
    with members.connect(*old) as client:
        client.call(rpcs.ALARM, pb.AlarmRequest())
    start(members, survivor)
    assert [members.ends_with(member, FENCED) for member in old] == [1, 1]


def test_a_wiped_member_that_bootstraps_again_is_fenced_and_can_join(members):
    survivor, wiped, _ = members.members
    recover(members, writes=False)
    members.lose_data(wiped)
    assert_fenced(members, wiped)
    shutil.rmtree(members.directory / wiped.name / "member/snap")
    for segment in marker(members, wiped).parent.glob("*.wal"):
        segment.unlink()
    start(members, wiped, flags=[members.join(survivor)])
    members.ready(wiped)
    assert not marker(members, wiped).exists()


def test_a_member_that_has_joined_fences_too(members):
    survivor, joiner, old = members.members
    recover(members)
    members.lose_data(joiner)
    start(members, joiner, flags=[members.join(survivor)])
    members.ready(joiner)
    with members.connect(joiner) as client:
        client.member_remove(members.voters(joiner)[survivor.name])
    members.kill(survivor)
    assert_fenced(members, old)


def test_a_fenced_member_can_be_recovered_instead(members):
    survivor, old, _ = members.members
    recover(members)
    assert_fenced(members, old)
    members.kill(survivor)
    directory = members.directory / old.name
    words = ["recover", str(directory), f"--data-dir={directory}", "--in-place"]
    assert utl(words) == 1, "the revisions of the new cluster are unknown here"
    assert utl([*words, "--bump-revision=10000000000"]) == 0
    start(members, old)
    members.ready(old)


def status_for(member, caller_id, path="/raft/stream/message/{}", method="GET"):
    """Return the status of a request from a member of another cluster."""
    headers = request_headers(caller_id, 1, [])
    with closing(HTTPConnection("127.0.0.1", member.peer_port, timeout=30)) as connection:
        connection.request(method, path.format(f"{caller_id:x}"), headers=headers)
        response = connection.getresponse()
        assert response.status != 410 or response.getheader("X-Server-Version"), "etcd would ignore it"
        return response.status


def test_only_the_streams_of_old_ids_get_410(members):
    survivor, old, _ = members.members
    old_id = recover(members)[old.name]
    assert status_for(survivor, old_id) == 410
    assert status_for(survivor, old_id ^ 1) == 412
    assert status_for(survivor, old_id, "/raft", "POST") == 412


@pytest.mark.parametrize("is_learner", [False, True])
def test_a_member_that_has_lost_its_leader_fences_nobody(members, is_learner):
    survivor, stale, old = members.members
    old_id = recover(members)[old.name]
    members.lose_data(stale)
    with members.connect(survivor) as client:
        client.member_add([stale.peer_url], learner=is_learner)
    members.run(stale, members.initial(survivor, stale), "--initial-cluster-state=existing")
    members.ready(stale)
    eventually(lambda: status_for(stale, old_id) == 410)
    members.kill(survivor)
    eventually(lambda: status_for(stale, old_id) == 412)


@pytest.mark.external
@pytest.mark.parametrize("release", ["3.7", "3.6", "3.5"])
def test_old_members_of_etcd_exit(members, release):
    command = built_kind(release).command
    recover(members, command)
    for member in members.members[1:]:
        start(members, member, command=command)
        members.ends_with(member, "permanently removed")


@pytest.mark.external
@pytest.mark.parametrize(("release", "text"), [("a6e5b428", "permanently removed"), ("27ca04bf", FENCED)])
def test_an_earlier_release_is_fenced_and_opens_the_recovered_directory(members, tmp_path, release, text):
    survivor, *old = members.members
    command = extracted(release, tmp_path / "release").command
    recover(members, command, writes=False)
    start(members, *old, command=command)
    for member in old:
        members.ends_with(member, text)
    members.stop_member(survivor)
    start(members, survivor, command=command)
    members.ready(survivor)
    with members.connect(survivor) as client:
        assert client.put("key", "new", prev_kv=True).prev_kv.value == b"value"


@pytest.mark.external
@pytest.mark.parametrize("members", [False, True], ids=["plain", "tls"], indirect=True)
@pytest.mark.parametrize("release", ["3.7", "27ca04bf"])
def test_a_recovered_member_gives_way_to_an_earlier_release_with_a_leader(members, tmp_path, release):
    survivor, *old = members.members
    command = (built_kind(release) if "." in release else extracted(release, tmp_path / "release")).command
    recover(members, command, writes=False)
    members.kill(survivor)
    start(members, *old, command=command)
    members.ready(*old)
    start(members, survivor)
    assert members.ends_with(survivor, "this member was recovered, but cluster") == 1
    with members.connect(*old) as client:
        client.put("key", "still served")
    assert all(member.is_running for member in old)
