"""A learner with `--learner-serves-clients`, beside a leader that runs etcdpy or etcd."""

import asyncio
import json
import subprocess
import sys
import urllib.request
from contextlib import contextmanager
from dataclasses import replace

import aiohttp
import grpc
import pytest

from etcdpy.client import Client, PermissionDenied, Settings
from etcdpy.proto import election_pb2, lock_pb2
from etcdpy.testing.ports import free_ports
from tests.operations.doctor.stage import BY_LOAD
from tests.operations.join.members import NO_DELAY, Members
from tests.support import client as raw
from tests.support.console import PASSWORD, enable_auth
from tests.support.programs import built_kind, clean_environment
from tests.support.proxies import GrpcProxy
from tests.support.quorum import MixedCluster
from tests.support.scrape import fetch
from tests.support.waiting import eventually

pytestmark = pytest.mark.release


FLAGS = ("--unsafe-no-fsync", "--bcrypt-cost=4")
SERVES = "--learner-serves-clients"
SECONDS_MAX = 30
LEADERS = [
    "etcdpy",
    pytest.param("3.7", marks=pytest.mark.land),
    *(pytest.param(release, marks=[pytest.mark.release]) for release in ("3.6", "3.5")),
]


def with_flags(kind, *flags):
    return replace(kind, command=(*kind.command, *flags))


def add_learner(cluster, name, kind):
    cluster.join(learner := cluster.new_member(name, kind), learner=True)
    return learner


@contextmanager
def one_voter_and_a_replica(directory, leader_kind, replica_kind, *flags):
    with MixedCluster(directory, [leader_kind], (*FLAGS, *flags)) as cluster:
        add_learner(cluster, "replica", with_flags(replica_kind, SERVES))
        yield cluster


@pytest.fixture(scope="module", params=LEADERS)
def cluster(request, candidate, tmp_path_factory):
    kind = candidate if request.param == "etcdpy" else built_kind(request.param)
    # A replica forgets a leader that has been silent for an election timeout, as on a stalled machine.
    directory, patient = tmp_path_factory.mktemp("replica"), "--election-timeout=5000"
    with one_voter_and_a_replica(directory, kind, candidate, patient) as running:
        yield running


@pytest.fixture
def at_voter(cluster):
    with Client(cluster.members[0].url, timeout=SECONDS_MAX) as client:
        yield client


@pytest.fixture
def at_replica(cluster):
    with Client(cluster.members[1].url, timeout=SECONDS_MAX) as client:
        yield client


def post(member, path, body):
    request = urllib.request.Request(member.url + path, json.dumps(body).encode())
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(request, timeout=SECONDS_MAX) as response:
        return json.load(response)


def test_reads_and_watches_see_the_writes_of_both_members(at_voter, at_replica):
    with at_replica.watch("both") as watch:
        for number in range(20):
            writer, reader = (at_voter, at_replica) if number % 2 else (at_replica, at_voter)
            writer.put("both", str(number))
            assert reader.get("both").value == next(watch).value == b"%d" % number
    assert at_replica.status().is_learner


def test_leases_are_renewed_at_the_leader(at_voter, at_replica):
    lease = at_replica.grant(600)
    at_replica.put("leased", "", lease=lease)
    eventually(lambda: at_replica.time_to_live(lease).ttl < 599)
    assert at_replica.keep_alive_once(lease) == 600
    assert lease in at_replica.leases()
    at_replica.revoke(lease)
    assert not at_voter.get("leased")


def test_locks_and_elections_pass_to_a_client_of_the_replica(cluster, at_voter, at_replica):
    held, waiting = at_voter.grant(600), at_replica.grant(600)
    calls = {
        "/v3lockpb.Lock/Lock": lambda lease: lock_pb2.LockRequest(name=b"lock", lease=lease),
        "/v3electionpb.Election/Campaign": lambda lease: election_pb2.CampaignRequest(
            name=b"vote", lease=lease
        ),
    }
    voter, replica = (grpc.insecure_channel(member.endpoint) for member in cluster.members)
    with voter, replica:
        waits = []
        for path, request in calls.items():
            voter.unary_unary(path)(request(held).SerializeToString(), timeout=SECONDS_MAX)
            waits.append(replica.unary_unary(path).future(request(waiting).SerializeToString(), SECONDS_MAX))
        eventually(lambda: len(at_voter.time_to_live(waiting, keys=True).keys) == len(calls))
        assert not any(wait.done() for wait in waits)
        at_voter.revoke(held)
        assert all(b"/%x" % waiting in wait.result() for wait in waits)


def test_the_gateway_and_its_websocket_are_served(cluster):
    replica = cluster.members[1]
    revision = post(replica, "/v3/kv/put", {"key": "anNvbg==", "value": "MQ=="})["header"]["revision"]
    assert post(replica, "/v3/kv/range", {"key": "anNvbg=="})["kvs"][0]["value"] == "MQ=="

    async def first_event():
        async with (
            aiohttp.ClientSession() as session,
            session.ws_connect(f"{replica.url}/v3/watch") as socket,
        ):
            await socket.send_json({"create_request": {"key": "anNvbg==", "start_revision": revision}})
            assert (await socket.receive_json(timeout=SECONDS_MAX))["result"]["created"]
            return (await socket.receive_json(timeout=SECONDS_MAX))["result"]["events"][0]

    assert asyncio.run(first_event())["kv"]["value"] == "MQ=="


def test_the_replica_is_healthy_and_ready(cluster):
    replica = cluster.members[1]
    eventually(
        lambda: [fetch(replica.endpoint, path).status for path in ("/health", "/readyz")] == [200, 200]
    )
    eventually(lambda: cluster.ctl("endpoint", "health", "--cluster", members=[replica]) is not None)


def test_a_client_that_follows_the_members_stays_at_the_replica(cluster, at_voter, at_replica):
    voter, replica = cluster.members
    assert at_replica.sync_endpoints() == (replica.url, voter.url)
    assert at_voter.sync_endpoints() == (voter.url,)
    with Client(settings=Settings(endpoints=replica.url, follow_members=0.1, timeout=SECONDS_MAX)) as client:
        client.put("followed", "")
        eventually(lambda: client.endpoints == (replica.url, voter.url))


def test_the_grpc_proxy_works_through_the_replica(cluster, candidate, at_voter, at_replica, tmp_path):
    with (
        GrpcProxy(candidate, tmp_path, [cluster.members[1].endpoint]) as proxy,
        Client(proxy.endpoint, timeout=SECONDS_MAX) as client,
        client.watch("proxied") as watch,
    ):
        at_voter.put("proxied", "1")
        assert next(watch).value == b"1"
        assert client.put("proxied", "2").header.member_id == at_replica.status().header.member_id


@pytest.mark.parametrize("asked", [0, 1], ids=["voter", "replica"])
def test_doctor_examines_the_replica_and_does_not_count_it(cluster, asked):
    options = [f"--endpoints={cluster.members[asked].url}", "--dial-timeout=30s", "--command-timeout=30s"]
    command = [sys.executable, "-m", "etcdpy.commands.ctl.main", *options, "doctor", "--hash", "-wjson"]
    result = subprocess.run(command, env=clean_environment(), capture_output=True, check=False)
    assert_is_examined(json.loads(result.stdout))


def test_the_console_of_the_replica_examines_the_cluster(cluster):
    assert_is_examined(post(cluster.members[1], "/console/findings", {}))


def assert_is_examined(report):
    assert {one["code"] for one in report["findings"]} <= {*BY_LOAD, "mixed-versions"}, report
    assert report["summary"].startswith("It has one voting member.")
    assert any(note.startswith("replica is a read replica") for note in report["notes"])


def test_tokens_of_either_member_are_valid_at_both(cluster, at_replica):
    enable_auth(at_replica)
    try:
        for issuer in cluster.members:
            with raw.Client(issuer.endpoint) as client:
                token = client.log_in("alice", PASSWORD).token
            for member in reversed(cluster.members):
                with raw.Client(member.endpoint) as client:
                    client.token = token
                    assert client.range(b"/allowed/").count == 0
        with Client(cluster.members[1].url, user="alice", password=PASSWORD, timeout=SECONDS_MAX) as alice:
            assert not alice.get("/allowed/a")
            with pytest.raises(PermissionDenied):
                alice.put("/allowed/a", "")
    finally:
        with Client(cluster.members[1].url, user="root", password=PASSWORD, timeout=SECONDS_MAX) as root:
            root.auth_disable()


def test_v2_keys_are_served(candidate, tmp_path):
    with one_voter_and_a_replica(tmp_path, candidate, candidate, "--enable-v2") as cluster:
        voter, replica = (member.endpoint for member in cluster.members)
        for value, (writer, reader) in enumerate([(voter, replica), (replica, voter)]):
            assert fetch(writer, f"/v2/keys/k?value={value}", "PUT").status in (200, 201)
            assert json.loads(fetch(reader, "/v2/keys/k?quorum=true").text)["node"]["value"] == str(value)


def open_watch(client):
    """Return a stream that watches `k`. On a busy machine, a replica can lose its leader briefly."""
    streams = []

    def is_created():
        streams.append(stream := client.watch_stream())
        stream.create(key=b"k")
        return stream.wait(lambda: bool(stream.responses))

    eventually(is_created)
    return streams[-1]


def test_a_replica_that_is_cut_off_says_so_and_ends_the_watches_that_need_a_leader(candidate, tmp_path):
    with one_voter_and_a_replica(tmp_path, candidate, candidate, "--max-learners=2") as cluster:
        voter, replica = cluster.members
        plain = add_learner(cluster, "plain", candidate)
        assert not any("plain" in note for note in post(plain, "/console/findings", {})["notes"])
        with raw.Client(replica.endpoint) as client:
            patient = open_watch(client)
            client.metadata = (("hasleader", "true"),)
            requiring = open_watch(client)

            cluster.pause(voter)
            eventually(lambda: requiring.ended)
            assert requiring.ended == raw.Refusal("UNAVAILABLE", "etcdserver: no leader")
            assert "RAFT NO LEADER" in fetch(replica.endpoint, "/health").text
            assert (
                "linearizable_read failed: etcdserver: no leader" in fetch(replica.endpoint, "/readyz").text
            )
            assert fetch(replica.endpoint, "/livez").status == 200
            assert cluster.status(plain).leader, "without the flag, a learner keeps its leader, as in etcd"

            cluster.resume(voter)
            eventually(lambda: fetch(replica.endpoint, "/readyz").status == 200)
            client.metadata = ()
            client.put(b"k", b"back")
            assert patient.wait(lambda: any(response.events for response in patient.responses))
            assert "non_learner failed" in fetch(plain.endpoint, "/readyz").text


def test_a_restarted_replica_is_ready_only_when_it_has_caught_up(candidate, tmp_path):
    probes = f"127.0.0.1:{free_ports(1)[0]}"
    kind = with_flags(candidate, f"--listen-metrics-urls=http://{probes}")
    with one_voter_and_a_replica(tmp_path, candidate, kind) as cluster:
        voter, replica = cluster.members
        cluster.kill(replica)
        with raw.Client(voter.endpoint) as client:
            client.put(b"missed", b"1")
        cluster.pause(voter)
        cluster.launch(replica)
        eventually(lambda: fetch(probes, "/livez").status == 200)
        assert fetch(probes, "/readyz").status == 503
        cluster.resume(voter)
        eventually(lambda: fetch(probes, "/readyz").status == 200)
        cluster.wait_ready(replica)
        with raw.Client(replica.endpoint) as client:
            assert client.range(b"missed", serializable=True).count == 1


def test_only_an_operator_promotes_a_replica_and_its_watches_continue(candidate, tmp_path):
    with Members(tmp_path, 3, NO_DELAY, "--max-learners=2") as cluster:
        voter, replica, joining = cluster.members
        cluster.run(voter, cluster.initial(voter))
        cluster.ready(voter)
        with cluster.connect(voter) as client:
            replica_id = client.member_add([replica.peer_url], learner=True).id
        cluster.run(replica, SERVES, cluster.initial(voter, replica), "--initial-cluster-state=existing")
        cluster.ready(replica)
        with cluster.connect(replica, timeout=SECONDS_MAX) as client, client.watch("k") as watch:
            cluster.run(joining, cluster.join(replica))
            cluster.ready(joining)
            assert [one.id for one in client.member_list() if one.is_learner] == [replica_id]
            eventually(lambda: client.member_promote(replica_id))
            eventually(lambda: not client.status().is_learner)
            client.put("k", "voter")
            assert next(watch).value == b"voter"
