"""What `doctor` finds in clusters of etcdpy and of etcd in which one thing is wrong."""

import re
from contextlib import ExitStack
from email.utils import formatdate, parsedate_to_datetime

import pytest

from etcdpy.client import rpcs
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.testing.ports import free_ports
from tests.doctor.stage import IMPATIENT, Shared, Stage, codes
from tests.support.console import PASSWORD, enable_auth
from tests.support.groups import installed_program
from tests.support.programs import built_kind
from tests.support.waiting import eventually

pytestmark = pytest.mark.cluster
slow, external = pytest.mark.slow, pytest.mark.external

QUOTA_BYTES = 10_000_000
QUOTA = f"--quota-backend-bytes={QUOTA_BYTES}"
# A busy machine can cause these in any cluster. `test_rules.py` has their limits.
BY_LOAD = {"slow-network", "frequent-elections", "slow-disk"}


def dead_member(stage):
    cluster = stage.cluster()
    cluster.kill(cluster.followers()[0])
    return (cluster.leader().endpoint,)


def frozen_leader(stage):
    cluster = stage.cluster()
    endpoint = cluster.followers()[0].endpoint
    cluster.pause(cluster.leader())
    return endpoint, *IMPATIENT


def lost_quorum(stage, *flags):
    cluster = stage.cluster()
    leader, followers = cluster.leader(), cluster.followers()
    if flags:
        enable_auth(stage.client(leader))
    for follower in followers:
        cluster.kill(follower)
    return leader.endpoint, *IMPATIENT, *flags


def no_quorum_and_no_metrics(stage):
    """The client port serves no HTTP, so only a refusal can tell that there is no leader."""
    server = stage.server(f"--listen-client-http-urls=http://127.0.0.1:{free_ports(1)[0]}")
    enable_auth(stage.client(server))
    root = stage.client(server, user="root", password=PASSWORD)
    root.member_add([f"http://127.0.0.1:{free_ports(1)[0]}"])
    return server.endpoint, *IMPATIENT, f"--user=root:{PASSWORD}"


def delay_member(cluster, member, delay_s):
    """Delay the connections from and to a member, or end them."""
    member_id = cluster.id_of(member)
    for name, relay in cluster.relays.items():
        relay.delay_s = lambda sender, name=name: delay_s if name == member.name or sender == member_id else 0


def cut_off_member(stage):
    cluster = stage.cluster(relayed=True)
    leader = cluster.leader()
    delay_member(cluster, cluster.followers()[0], None)
    return leader.endpoint, *IMPATIENT


def no_peer_network(stage):
    cluster = stage.cluster(relayed=True)
    for relay in cluster.relays.values():
        relay.delay_s = lambda sender: None
    return cluster.members[0].endpoint, *IMPATIENT


def lagging_member(stage):
    cluster = stage.cluster("--election-timeout=5000", relayed=True)
    leader = cluster.leader()
    delay_member(cluster, cluster.followers()[0], 3)
    stage.client(leader).put("key", "value")
    return leader.endpoint, *IMPATIENT


def slow_network(stage):
    cluster = stage.cluster("--election-timeout=700", relayed=True)
    for relay in cluster.relays.values():
        relay.delay_s = lambda sender: 0.15
    return (cluster.members[0].endpoint,)


def unstarted(stage, *, learner):
    server = stage.server()
    stage.client(server).member_add([f"http://127.0.0.1:{free_ports(1)[0]}"], learner=learner)
    return server.endpoint, *(() if learner else IMPATIENT)


def forgotten_learner(stage):
    cluster = stage.cluster(kinds=[stage.kind])
    cluster.join(cluster.new_member("late", stage.kind), learner=True)
    return (cluster.members[0].endpoint,)


def elections(stage):
    cluster = stage.cluster()
    for _ in range(4):
        cluster.move_leader(cluster.followers()[0])
    return (cluster.members[0].endpoint,)


def alarm(stage, kind):
    server = stage.server()
    client = stage.client(server)
    member_id = client.member_list()[0].id
    client.call(rpcs.ALARM, pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=member_id, alarm=kind))
    return (server.endpoint,)


def nearly_full(stage):
    server = stage.server(QUOTA)
    client = stage.client(server)
    for number in range(100):
        client.put(f"key{number}", bytes(100_000))
        client.call(rpcs.HASH, pb.HashRequest())  # etcd commits, and updates its size
        if client.status().db_size > 0.82 * QUOTA_BYTES:
            break
    return (server.endpoint,)


def rewritten(stage, *, compacts):
    server = stage.server(QUOTA)
    client = stage.client(server)
    for _ in range(30):
        client.put("key", bytes(100_000))
    if compacts:
        client.call(rpcs.HASH, pb.HashRequest())
        client.compact(client.status().header.revision, physical=True)
        for _ in range(2):  # etcd frees pages with later commits
            client.put("key", "small")
            client.call(rpcs.HASH, pb.HashRequest())
    return (server.endpoint,)


def slow_disk(stage):
    calls = "fdatasync,io_submit"
    tracer = (installed_program("strace"), "-Dfo/dev/null", "--seccomp-bpf", f"--trace={calls}")
    server = stage.server(prefix=(*tracer, f"--inject={calls}:delay_enter=40000"))
    client = stage.client(server)
    for _ in range(20):
        client.put("key", "value")
    return (server.endpoint,)


def clock_drift(stage):
    def later(found):
        return (
            b"Date: "
            + formatdate(parsedate_to_datetime(found[1].decode()).timestamp() + 2, usegmt=True).encode()
        )

    cluster = stage.cluster()
    relay = stage.relay(cluster.members[0].client_port)
    relay.rewrite = lambda data: re.sub(rb"Date: ([^\r]+)", later, data)
    return (f"127.0.0.1:{relay.port}",)


def expiring(stage, port):
    authority = stage.shared.authority
    short = stage.shared.issued(-80, 10)
    if port == "client":
        return stage.secure_server(short), f"--cacert={authority.ca}"
    return (stage.secure_peer_server(short)[0].endpoint,)


def open_port(stage, port):
    """The server listens on all addresses of a network namespace that has only loopback."""
    socket_url = f"unix://{stage.directory}/socket"
    clients = socket_url + (",http://0.0.0.0:2379" if port == "client" else "")
    peers = ["--listen-peer-urls=http://0.0.0.0:2380"] if port == "peer" else []
    namespace = (installed_program("unshare"), "-rn", "sh", "-c", 'ip link set lo up && exec "$@"', "sh")
    stage.server(f"--listen-client-urls={clients}", *peers, "--unsafe-no-fsync", prefix=namespace)
    return (socket_url,)


def different_data(stage):
    cluster = stage.cluster()
    stage.client(cluster.leader()).put("key", "A" * 40)
    cluster.wait_for_revision(2)
    damaged = cluster.followers()[0]
    cluster.stop_member(damaged)
    path = cluster.directory / damaged.name / "member/snap/db"
    path.write_bytes(path.read_bytes().replace(b"A" * 40, b"B" * 40))
    cluster.start_member(damaged)
    return damaged.endpoint, "--hash"


def advertising(stage, port):
    """One follower advertises this port, or else that of the leader."""
    cluster = stage.cluster()
    leader, follower = cluster.leader(), cluster.followers()[0]
    cluster.stop_member(follower)
    cluster.flags += (f"--advertise-client-urls=http://127.0.0.1:{port or leader.client_port}",)
    cluster.start_member(follower)
    return (leader.endpoint,)


def trouble(expected, prepare, *marks, name=""):
    return pytest.param(set(expected.split()), prepare, marks=marks, id=name or expected)


TROUBLES = [
    trouble("dead-member", dead_member, slow),
    trouble("dead-member", frozen_leader, slow, name="frozen leader"),
    trouble("no-quorum dead-member", lost_quorum, slow),
    trouble(
        "no-quorum", lambda s: lost_quorum(s, f"--user=root:{PASSWORD}"), slow, name="no quorum to log in"
    ),
    trouble("no-quorum", no_quorum_and_no_metrics, slow, name="no quorum, login or metrics"),
    trouble("no-leader", no_peer_network, slow),
    trouble("cut-off-member", cut_off_member, slow),
    trouble("lagging-member", lagging_member, slow),
    trouble("unreachable-member", lambda s: advertising(s, free_ports(1)[0]), slow),
    trouble("unreachable-member", lambda s: advertising(s, 0), slow, name="the URL of another member"),
    trouble("no-quorum even-size unstarted-member", lambda s: unstarted(s, learner=False), slow),
    trouble("learner", lambda s: unstarted(s, learner=True), external, name="unstarted learner"),
    trouble("learner", forgotten_learner, slow),
    trouble("even-size", lambda s: (s.cluster(kinds=[s.kind] * 2).members[0].endpoint,), slow),
    trouble(
        "mixed-versions",
        lambda s: (s.cluster(kinds=[s.kind, s.kind, built_kind("3.6")]).members[0].endpoint,),
        slow,
        external,
    ),
    trouble("different-clusters", lambda s: (f"{s.server().endpoint},{s.server().endpoint}",), slow),
    trouble("alarm-nospace", lambda s: alarm(s, pb.NOSPACE), slow),
    trouble("alarm-corrupt", lambda s: alarm(s, pb.CORRUPT), external),
    trouble("different-data", different_data, slow),
    trouble("quota", nearly_full, slow),
    trouble("fragmented", lambda s: rewritten(s, compacts=True), slow),
    trouble("never-compacted", lambda s: rewritten(s, compacts=False), external),
    trouble("slow-disk", slow_disk, slow, external),
    trouble("slow-network", slow_network, slow),
    trouble("frequent-elections", elections, slow),
    trouble("clock-drift", clock_drift, slow),
    trouble("certificate-expires", lambda s: expiring(s, "client"), slow),
    trouble("certificate-expires", lambda s: expiring(s, "peer"), external, name="peer certificate"),
    trouble("open-client-port", lambda s: open_port(s, "client"), slow, external),
    trouble("open-peer-port", lambda s: open_port(s, "peer"), slow, external),
]


def wait_for(stage, arguments, expected):
    """Return the first report with exactly these findings. etcd measures round trips twice a minute."""
    reports = []

    def found():
        reports.append(stage.doctor(*arguments))
        return codes(reports[-1]) - (BY_LOAD - expected)

    eventually(lambda: found() == expected, 90 if "slow-network" in expected else 30)
    return reports[-1]


@pytest.mark.parametrize(("expected", "prepare"), TROUBLES)
def test_doctor_names_the_trouble(stage, expected, prepare):
    report = wait_for(stage, prepare(stage), expected)
    assert report["status"] != "healthy"


@external
def test_a_cluster_from_health_to_the_loss_of_its_quorum(stage):
    cluster = stage.cluster("--auto-compaction-retention=1h")
    first, second, third = cluster.members
    stage.client(first).put("key", "value")
    assert codes(stage.doctor(first.endpoint, "--hash")) <= BY_LOAD
    report = wait_for(stage, [second.endpoint], set())
    assert ([one["name"] for one in report["members"]], report["failures_survived"]) == (
        ["m1", "m2", "m3"],
        1,
    )
    dead = f"{cluster.id_of(third):x}"
    cluster.kill(third)
    report = wait_for(stage, [first.endpoint], {"dead-member"})
    assert (report["status"], report["failures_survived"]) == ("warning", 0)
    assert report["findings"][0].items() >= {"members": [dead], "cause": "closed-port"}.items()
    cluster.kill(second)
    report = wait_for(stage, [first.endpoint, *IMPATIENT], {"no-quorum", "dead-member"})
    assert (report["status"], report["failures_survived"]) == ("failing", None)


@slow
def test_a_mixed_cluster_is_healthy_and_stays_unchanged(stage, candidate, reference):
    cluster = stage.cluster(kinds=[stage.kind, candidate, reference])
    stage.client(cluster.leader()).put("key", "value")
    eventually(lambda: set(cluster.versions()) == {"3.7.0"})
    before = cluster.status(cluster.leader())
    assert codes(stage.doctor(cluster.members[0].endpoint, "--hash")) <= BY_LOAD
    after = cluster.status(cluster.leader())
    assert after.raftIndex - after.raftTerm == before.raftIndex - before.raftTerm


@slow
def test_a_token_is_not_sent_to_an_advertised_url_without_tls(stage):
    cluster = stage.cluster()
    first, second, _ = cluster.members
    authority, url = stage.shared.authority, f"https://127.0.0.1:{free_ports(1)[0]}"
    relay, flags = stage.relay(second.client_port), cluster.flags
    for member, more in (
        (first, (f"--listen-client-urls={first.url},{url}", *authority.member().server_flags)),
        (second, (f"--advertise-client-urls=http://127.0.0.1:{relay.port}",)),
    ):
        cluster.stop_member(member)
        cluster.flags = (*flags, *more)
        cluster.start_member(member)
    enable_auth(stage.client(first))
    user = f"--user=root:{PASSWORD}"

    report = wait_for(stage, [url, user, f"--cacert={authority.ca}"], {"not-examined"})
    assert "the login was not sent" in report["findings"][0]["text"]
    assert b"/metrics" in relay.received
    assert b"token" not in relay.received

    wait_for(stage, [first.endpoint, user], set())
    assert b"token" in relay.received
    assert PASSWORD.encode() not in relay.received


@slow
@external
@pytest.mark.parametrize("release", ["3.5.1", "3.5", "3.6"])
def test_older_releases_of_etcd_are_healthy(release, tmp_path, ctl):
    with ExitStack() as stack:
        stage = Stage(Shared(built_kind(release), tmp_path, stack), tmp_path, stack, ctl)
        cluster = stage.cluster()
        client = stage.client(cluster.leader())
        for value in "abc":
            client.put("key", value)
        client.compact(4, physical=True)
        enable_auth(client)
        report = wait_for(stage, [cluster.members[0].endpoint, f"--user=root:{PASSWORD}", "--hash"], set())
        assert {one["check"] for one in report["unchecked"]} <= {"round trips"}
