"""Real processes join a cluster and replace themselves, and lose no acknowledged write."""

import signal

import pytest

from etcdpy.client import Client
from etcdpy.testing import namespaces
from tests.operations.join.members import NO_DELAY, PASSWORD, Members, killed_at
from tests.support.programs import built_kind
from tests.support.tiers import needs
from tests.support.waiting import eventually

pytestmark = pytest.mark.land


@pytest.mark.parametrize(
    ("flags", "losses"), [([NO_DELAY], 1), pytest.param([], 3, marks=pytest.mark.release)]
)
def test_one_member_grows_to_three_and_members_replace_themselves(tmp_path, flags, losses):
    with Members(tmp_path, 3, *flags, is_secure=True) as cluster:
        first, *others = members = cluster.members
        cluster.run(first)
        cluster.ready(first)
        cluster.enable_auth(first)
        with cluster.under_writes():
            for member in others:
                cluster.run(member, cluster.join(first), *cluster.credentials)
            cluster.ready(*others)
            assert set(cluster.voters(first)) == {"m1", "m2", "m3"}
            for member in members[:losses]:
                before = cluster.voters(member)
                cluster.lose_data(member)
                cluster.run(member, cluster.join(*members), *cluster.credentials)
                cluster.ready(member)
                after = cluster.voters(member)
                assert after.pop(member.name) != before.pop(member.name)
                assert after == before
        assert not any(PASSWORD in member.log_path.read_text() for member in members)


@pytest.mark.release
@pytest.mark.parametrize(
    ("release", "size", "flags"),
    [
        ("3.7", 1, [NO_DELAY]),
        *(pytest.param(release, 3, [], marks=pytest.mark.release) for release in ("3.7", "3.6", "3.5")),
    ],
)
def test_cluster_of_etcd_becomes_one_of_etcdpy(tmp_path, release, size, flags):
    """One member joins beside the old ones. The others take the place of a stopped member each."""
    with Members(tmp_path, size + 1, *flags, is_secure=True) as cluster:
        *old, new = members = cluster.members
        for member in old:
            cluster.run(member, cluster.initial(*old), command=built_kind(release).command)
        cluster.ready(*old)
        cluster.enable_auth(old[0])
        with cluster.under_writes():
            cluster.run(new, cluster.join(old[-1]), *cluster.credentials)
            cluster.ready(new)
            for member in old[1:]:
                cluster.stop_member(member)
                cluster.run(
                    member,
                    cluster.join(*members),
                    f"--data-dir={tmp_path}/new-{member.name}",
                    *cluster.credentials,
                )
                cluster.ready(member)
            last = cluster.voters(new)["m1"]
            with cluster.connect(new) as client:
                eventually(lambda: last not in cluster.voters(new).values() or not client.member_remove(last))
            cluster.kill(old[0])
        assert set(cluster.voters(new)) == {member.name for member in members[1:]}


STEPS = (
    "removed the member that has lost its data",
    "added this member as a learner",
    "joining the cluster",
    "created member",
    "published local member",
    "promoted to a voter",
)


@pytest.mark.release
@pytest.mark.parametrize(
    "rounds",
    [
        pytest.param([STEPS], id="in turn"),
        pytest.param([[step] for step in STEPS], id="each", marks=pytest.mark.release),
    ],
)
def test_join_is_killed_at_each_step(tmp_path, rounds):
    with Members(tmp_path, 3, NO_DELAY) as cluster:
        first, _, third = members = cluster.members
        flags = (cluster.join(*members), cluster.initial(*members))
        for member in members:
            cluster.run(member, *flags)
        cluster.ready(*members)
        with cluster.under_writes():
            for steps in rounds:
                before = cluster.voters(first)
                cluster.lose_data(third)
                for step in steps:
                    cluster.run(third, *flags, command=killed_at(step))
                    assert cluster.ends_with(third, step) == -signal.SIGKILL
                cluster.run(third, *flags)
                cluster.ready(third)
                after = cluster.voters(third)
                assert after.pop("m3") != before.pop("m3")
                assert after == before


@pytest.mark.release
def test_running_member_is_not_removed(tmp_path):
    with Members(tmp_path, 3, NO_DELAY) as cluster:
        first, second, third = members = list(cluster.members)
        for member in members:
            cluster.run(member, cluster.initial(*members))
        cluster.ready(*members)
        before = cluster.voters(first)
        join, name, url = (
            cluster.join(first, second),
            "--name=m3",
            f"--initial-advertise-peer-urls={third.peer_url}",
        )
        refused = {
            "but the peer URL": [name],
            "but the name": [url],
            "already in use": [name, url, f"--listen-peer-urls={third.peer_url}", "--socket-reuse-port"],
        }
        extras = {text: cluster.extra(f"refused{number}") for number, text in enumerate(refused)}
        for text, flags in refused.items():
            cluster.run(extras[text], join, *flags)
        twin = cluster.extra("twin")
        cluster.run(twin, join, name, url)
        for text, member in extras.items():
            assert cluster.ends_with(member, text) == 1
        cluster.wait_for(twin, "a running member is not replaced")
        # It does not answer now, but the others do not find the twin at its URL.
        cluster.kill(third)
        cluster.wait_for(twin, "no call from")
        assert cluster.voters(first) == before


@pytest.mark.release
@needs(lambda: "" if namespaces.is_available() else "needs root and network namespaces")
def test_loopback_is_advertised_only_to_members_on_the_same_machine(tmp_path):
    with namespaces.Network() as network, Members(tmp_path, 3, NO_DELAY) as cluster:
        first, remote, local = cluster.members
        network.place([first])
        remote.command_prefix, local.command_prefix = network.add().command, first.command_prefix
        url = f"http://{first.peer_host}:{first.client_port}"
        cluster.run(first, f"--listen-client-urls={url},{first.url}", f"--advertise-client-urls={url}")
        cluster.ready(first)
        cluster.run(remote, f"--join={url}")
        assert cluster.ends_with(remote, "does not lead to this machine from the member at") == 1
        assert set(cluster.voters(first)) == {"m1"}
        cluster.run(local, f"--join={url}", "--quota-backend-bytes=1000000")
        cluster.ready(local)
        assert "another member has a larger quota" in cluster.log(local)


@pytest.mark.release
def test_members_that_were_added_by_hand_are_adopted(tmp_path):
    """The first of them is needed for the quorum. The second is a learner, for which a third one waits."""
    with Members(tmp_path, 4, NO_DELAY) as cluster:
        first, voter, learner, waiting = cluster.members
        cluster.run(first)
        cluster.ready(first)
        with cluster.connect(first) as client:
            ids = {"m2": client.member_add([voter.peer_url]).id}
            cluster.run(voter, cluster.join(first))
            cluster.ready(voter)
            ids["m3"] = client.member_add([learner.peer_url], learner=True).id
        cluster.run(waiting, cluster.join(first))
        cluster.wait_for(waiting, "--max-learners=1 is reached")
        cluster.run(learner, cluster.join(first))
        cluster.ready(learner, waiting)
        assert ids.items() < cluster.voters(waiting).items()


@pytest.mark.release
def test_wrong_credentials_end_the_joiner(tmp_path):
    with Members(tmp_path, 2, is_secure=True) as cluster:
        first, second = cluster.members
        cluster.run(first)
        cluster.ready(first)
        cluster.enable_auth(first)
        (tmp_path / "wrong").write_text("not-the-password")
        for flags in ([], [f"--join-password-file={tmp_path / 'wrong'}"]):
            cluster.run(second, cluster.join(first), *flags)
            assert cluster.ends_with(second, "refuses the credentials of --join") == 1
        assert "not-the-password" not in second.log_path.read_text()
        assert set(cluster.voters(first)) == {"m1"}


@pytest.mark.release
def test_learner_is_promoted_while_the_member_of_the_flag_is_down(tmp_path):
    with Members(tmp_path, 4, NO_DELAY, is_secure=True) as cluster:
        *voters, joiner = cluster.members
        for member in voters:
            cluster.run(member, cluster.initial(*voters))
        cluster.ready(*voters)
        cluster.enable_auth(voters[0])
        flags = (cluster.join(voters[0]), *cluster.credentials)
        cluster.run(joiner, *flags, command=killed_at("created member"))
        cluster.ends_with(joiner, "created member")
        cluster.stop_member(voters[0])
        cluster.run(joiner, *flags)
        cluster.ready(joiner)


@pytest.mark.release
def test_member_that_answers_but_cannot_check_a_password_is_not_removed(tmp_path):
    """The peer URL leads to the joiner. At the client URL is a member without a quorum, as after a cut."""
    with Members(tmp_path, 5, NO_DELAY) as cluster:
        first, second, third, isolated, partner = cluster.members
        twin = cluster.extra("twin")
        voters = cluster.initial(first, second, third)
        cluster.run(first, voters)
        cluster.run(second, voters)
        cluster.run(third, voters, f"--advertise-client-urls={isolated.url}")
        for member in (isolated, partner):
            cluster.run(member, cluster.initial(isolated, partner))
        cluster.ready(first, second, third, isolated, partner)
        before = cluster.voters(first)
        for member in (first, isolated):
            cluster.enable_auth(member)
        cluster.kill(partner)
        cluster.kill(third)
        (tmp_path / "password").write_text(PASSWORD)
        cluster.run(
            twin,
            cluster.join(first, second),
            f"--join-password-file={tmp_path / 'password'}",
            "--name=m3",
            f"--listen-peer-urls={third.peer_url}",
            f"--initial-advertise-peer-urls={third.peer_url}",
        )
        eventually(lambda: "removed the" in cluster.log(twin) or "not replaced" in cluster.log(twin), 60)
        with Client(first.url, user="root", password=PASSWORD) as client:
            assert {one.name: one.id for one in client.member_list()} == before
        cluster.kill(isolated)
        cluster.ready(twin)
