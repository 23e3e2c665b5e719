"""What `doctor` finds in clusters of etcdpy and of etcd in which one thing is wrong."""

import contextlib
import os
import re
import shutil
import socket
import subprocess
from contextlib import ExitStack
from email.utils import formatdate, parsedate_to_datetime
from pathlib import Path

import pytest

from etcdpy.client import rpcs
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.testing.ports import free_ports
from tests.operations.doctor.stage import (
    BY_LOAD,
    CLUSTER,
    IMPATIENT,
    QUOTA,
    QUOTA_BYTES,
    RelayedCluster,
    Shared,
    Stage,
    StagedCluster,
    codes,
    finding,
    wait_for,
)
from tests.support.console import PASSWORD, enable_auth
from tests.support.programs import OLD_CASE, built_kind
from tests.support.scrape import fetch
from tests.support.tiers import installed_program
from tests.support.waiting import eventually

pytestmark = pytest.mark.land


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


def different_data(stage, *flags):
    cluster = stage.cluster()
    stage.client(cluster.leader()).put("key", "A" * 40)
    cluster.wait_for_revision(2)
    damaged = cluster.followers()[0]
    cluster.change_value(damaged, b"A" * 40, b"B" * 40)
    return damaged.endpoint, *flags


def two_leaders(stage, *, gives_all):
    """One member is forced while the others run on behind a broken network."""
    cluster = stage.cluster()
    forced, other, _ = cluster.members
    cluster.restart(forced, "--force-new-cluster", f"--listen-peer-urls=http://127.0.0.1:{free_ports(1)[0]}")
    return (",".join(cluster.endpoints) if gives_all else other.endpoint,)


def restored_beside_old_members(stage, *, alone):
    """The restored member serves alone, or waits for two others that were not restored."""
    cluster = stage.cluster()
    restored, other, _ = cluster.members
    snapshot, directory = stage.directory / "snapshot", cluster.directory / restored.name
    assert stage.ctl(f"--endpoints={restored.endpoint}", "snapshot", "save", str(snapshot))[0] == 0
    cluster.kill(restored)
    shutil.rmtree(directory)
    peers = ",".join(f"{one.name}={one.peer_url}" for one in ([restored] if alone else cluster.members))
    flags = (f"--data-dir={directory}", f"--name={restored.name}", f"--initial-cluster={peers}")
    flags += (f"--initial-advertise-peer-urls={restored.peer_url}", "--bump-revision=0")
    flags += () if alone else ("--initial-cluster-token=restored",)
    tool = Path(stage.kind.command[0]).with_name("etcdpyutl" if is_etcdpy(stage) else "etcdutl")
    subprocess.run([tool, "snapshot", "restore", snapshot, *flags], check=True, capture_output=True)
    cluster.launch(restored)
    return other.endpoint, *IMPATIENT


def is_etcdpy(stage):
    return "etcdpy" in stage.kind.name


def waiting_for_a_quorum(stage):
    """Two of five run, and one of them has been restarted."""
    cluster = stage.cluster(kinds=[stage.kind] * 5)
    for member in cluster.members[1:]:
        cluster.kill(member)
    cluster.launch(cluster.members[1])
    return cluster.members[0].endpoint, *IMPATIENT


def broken_link(stage):
    cluster = stage.cluster(relayed=True)
    one, other = cluster.followers()
    cluster.refuse({(cluster.id_of(one), other.name), (cluster.id_of(other), one.name)})
    return (one.endpoint,)


def with_own_flag(stage, flag):
    cluster = stage.cluster()
    cluster.restart(cluster.followers()[0], flag)
    return (cluster.members[0].endpoint,)


def advertising(stage, port):
    """One follower advertises this port, or else that of the leader."""
    cluster = stage.cluster()
    leader, follower = cluster.leader(), cluster.followers()[0]
    cluster.stop_member(follower)
    cluster.flags += (f"--advertise-client-urls=http://127.0.0.1:{port or leader.client_port}",)
    cluster.start_member(follower)
    return (leader.endpoint,)


def trouble(expected, prepare, name=""):
    return pytest.param(set(expected.split()), prepare, id=name or expected)


TROUBLES = [
    trouble("dead-member", dead_member),
    trouble("dead-member", frozen_leader, name="frozen leader"),
    trouble("no-quorum dead-member", lost_quorum),
    trouble("no-quorum", lambda s: lost_quorum(s, f"--user=root:{PASSWORD}"), name="no quorum to log in"),
    trouble("no-quorum", no_quorum_and_no_metrics, name="no quorum, login or metrics"),
    trouble("no-leader", no_peer_network),
    trouble("cut-off-member", cut_off_member),
    trouble("lagging-member", lagging_member),
    trouble("unreachable-member", lambda s: advertising(s, free_ports(1)[0])),
    trouble("unreachable-member", lambda s: advertising(s, 0), name="the URL of another member"),
    trouble("no-quorum even-size unstarted-member", lambda s: unstarted(s, learner=False)),
    trouble("learner", lambda s: unstarted(s, learner=True), name="unstarted learner"),
    trouble("learner", forgotten_learner),
    trouble("even-size", lambda s: (s.cluster(kinds=[s.kind] * 2).members[0].endpoint,)),
    trouble(
        "mixed-versions",
        lambda s: (s.cluster(kinds=[s.kind, s.kind, built_kind("3.6")]).members[0].endpoint,),
    ),
    trouble("different-clusters", lambda s: (f"{s.server().endpoint},{s.server().endpoint}",)),
    trouble("alarm-nospace", lambda s: alarm(s, pb.NOSPACE)),
    trouble("alarm-corrupt", lambda s: alarm(s, pb.CORRUPT)),
    trouble("different-data", lambda s: different_data(s, "--hash")),
    trouble("different-data", different_data, name="different data without --hash"),
    trouble("split-cluster force-flag", lambda s: two_leaders(s, gives_all=True)),
    trouble("split-cluster force-flag", lambda s: two_leaders(s, gives_all=False), name="found leader"),
    trouble("different-clusters", lambda s: restored_beside_old_members(s, alone=True), name="restored"),
    trouble(
        "different-clusters",
        lambda s: restored_beside_old_members(s, alone=False),
        name="restored and waiting",
    ),
    trouble("no-quorum dead-member waiting-member", waiting_for_a_quorum),
    trouble("broken-link", broken_link),
    trouble("different-flags", lambda s: with_own_flag(s, "--quota-backend-bytes=1000000000")),
    trouble("quota", nearly_full),
    trouble("fragmented", lambda s: rewritten(s, compacts=True)),
    trouble("never-compacted", lambda s: rewritten(s, compacts=False)),
    trouble("slow-disk", slow_disk),
    trouble("slow-network", slow_network),
    trouble("frequent-elections", elections),
    trouble("clock-drift", clock_drift),
    trouble("certificate-expires", lambda s: expiring(s, "client")),
    trouble("certificate-expires", lambda s: expiring(s, "peer"), name="peer certificate"),
    trouble("open-client-port", lambda s: open_port(s, "client")),
    trouble("open-peer-port", lambda s: open_port(s, "peer")),
]


@pytest.mark.release
@pytest.mark.parametrize(("expected", "prepare"), TROUBLES)
def test_doctor_names_the_trouble(stage, expected, prepare):
    if expected == {"different-data"} and "etcdpy" in stage.kind.name:
        expected = {"outvoted-member"}  # the members decide within seconds
    report = wait_for(stage, prepare(stage), expected)
    assert report["status"] != "healthy"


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


@pytest.mark.release
def test_a_mixed_cluster_is_healthy_and_stays_unchanged(stage, candidate, reference):
    cluster = stage.cluster(kinds=[stage.kind, candidate, reference])
    stage.client(cluster.leader()).put("key", "value")
    eventually(lambda: set(cluster.versions()) == {"3.7.0"})
    # Each member gets a test write. `--hash` also asks it for users and roles, and twice for its auth status.
    for flags, entries in (([], 3), (["--hash"], 3 + 3 * 4)):
        before = cluster.status(cluster.leader())
        assert codes(stage.doctor(cluster.members[0].endpoint, *flags)) <= BY_LOAD
        after = cluster.status(cluster.leader())
        assert after.header.revision == before.header.revision
        assert after.raftIndex - after.raftTerm == before.raftIndex - before.raftTerm + entries


@pytest.mark.release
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


@pytest.mark.release
@pytest.mark.parametrize("release", [OLD_CASE, "3.5", "3.6"])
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
        assert {one["check"] for one in report["unchecked"]} <= {"round trips", "the volume", "some flags"}


@pytest.mark.release
def test_a_member_that_waits_to_join_is_not_told_to_start(stage, candidate):
    cluster = stage.cluster(kinds=[stage.kind, candidate, candidate])
    first, second, third = cluster.members
    cluster.kill(third)
    shutil.rmtree(cluster.directory / third.name)
    cluster.own_flags[third.name].append(f"--join=http://127.0.0.1:{free_ports(1)[0]}")
    cluster.kill(second)
    cluster.launch(third)
    report = wait_for(stage, [first.endpoint, *IMPATIENT], {"no-quorum", "dead-member", "waiting-member"})
    assert finding(report, "waiting-member")["text"] == "m3 runs without data, and waits to join."


@pytest.mark.release
def test_names_that_only_the_members_resolve_are_no_trouble(stage, monkeypatch):
    """As a compose cluster looks from its host: `localhost` stands for the name of a container."""
    cluster = StagedCluster(stage.directory / "cluster", [stage.kind] * 3, CLUSTER)
    for member in cluster.members:
        member.peer_host = "localhost"
        cluster.own_flags[member.name].append(f"--advertise-client-urls=http://localhost:{free_ports(1)[0]}")
    stage.stack.enter_context(cluster).leader()
    resolve = socket.getaddrinfo

    def resolve_on_host(host, *arguments):
        if host == "localhost":
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return resolve(host, *arguments)

    monkeypatch.setattr(socket, "getaddrinfo", resolve_on_host)
    report = wait_for(stage, [cluster.members[0].endpoint], set())
    assert (report["title"], report["failures_survived"]) == (
        "Nothing was found, but not all members were examined",
        None,
    )
    assert wait_for(stage, [",".join(cluster.endpoints)], set())["failures_survived"] == 1
    cluster.kill(cluster.members[2])
    report = wait_for(stage, [cluster.members[0].endpoint], {"dead-member"})
    assert "start it with its data directory" in finding(report, "dead-member")["remedy"]


def with_small_volume(stage, size, cluster_class=StagedCluster):
    """Return a cluster, and a function that leaves a number of bytes free on its last member's volume.

    The volume is a file system in a mount namespace of that member.
    """
    volume = stage.directory / "volume"
    volume.mkdir()
    mount = f'mount -t tmpfs -o size=200m tmpfs {volume} && exec "$@"'
    cluster = cluster_class(stage.directory / "cluster", [stage.kind] * size, CLUSTER)
    last = cluster.members[-1]
    last.command_prefix = (installed_program("unshare"), "-rm", "sh", "-c", mount, "sh")
    cluster.own_flags[last.name].append(f"--data-dir={volume}/data")
    for relay in getattr(cluster, "relays", {}).values():
        stage.stack.enter_context(relay)
    stage.stack.enter_context(cluster).leader()
    inside = Path(f"/proc/{last.process.pid}/root{volume}")

    def leave_free(left):
        with (inside / f"filler{left}").open("wb") as file:
            for _ in range(100):  # the member may write between these two calls
                with contextlib.suppress(OSError):
                    return os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(inside).free - left)
        pytest.fail("the volume cannot be filled")

    return cluster, leave_free


@pytest.mark.release
def test_a_volume_that_fills_up(own_stage):
    cluster, leave_free = with_small_volume(own_stage, 3)
    for left, code, survived in ((20_000_000, "volume-low", 1), (0, "volume-full", 0)):
        leave_free(left)
        assert wait_for(own_stage, [cluster.members[0].endpoint], {code})["failures_survived"] == survived


@pytest.mark.release
def test_a_volume_is_full_when_the_next_log_segment_does_not_fit(own_stage):
    cluster, leave_free = with_small_volume(own_stage, 3)
    client = own_stage.client(cluster.members[0])
    for _ in range(60):  # a Txn that changes nothing fills only the log
        client.call(rpcs.TXN, pb.TxnRequest(failure=[{"request_put": {"key": b"k", "value": bytes(10**6)}}]))
    leave_free(50_000_000)
    assert wait_for(own_stage, [cluster.members[0].endpoint], {"volume-full"})["failures_survived"] == 0


@pytest.mark.release
@pytest.mark.parametrize("is_link_broken", [False, True])
def test_five_members_with_a_full_volume(own_stage, is_link_broken):
    cluster, leave_free = with_small_volume(own_stage, 5, RelayedCluster)
    first, victim, _, fourth, full = cluster.members
    if cluster.leader() is not first:
        cluster.move_leader(first)
    if is_link_broken:
        cluster.refuse({(cluster.id_of(full), fourth.name)})
    leave_free(2_000_000)
    expected = {"volume-full", "broken-link"} if is_link_broken else {"volume-full"}
    assert wait_for(own_stage, [first.endpoint], expected)["failures_survived"] == (not is_link_broken)
    cluster.kill(victim)
    if is_link_broken:
        eventually(lambda: "alarm-nospace" in codes(own_stage.doctor(first.endpoint)))
    else:
        client = own_stage.client(first)
        for number in range(50):
            client.put(f"key{number}", bytes(100_000))


@pytest.mark.release
def test_a_dial_that_etcd_reports_as_lost_still_counts(stage):
    cluster = stage.cluster(relayed=True)
    leader, (one, other) = cluster.leader(), cluster.followers()
    series = f'Remote="{cluster.id_of(one):x}"}} 0'
    cluster.refuse({(cluster.id_of(one), other.name)})
    if not is_etcdpy(stage):
        eventually(lambda: series in fetch(other.endpoint, "/metrics").text)
    report = wait_for(stage, [leader.endpoint], {"broken-link"})
    assert report["failures_survived"] == 1
    assert finding(report, "broken-link")["text"] == (
        f"{one.name} cannot connect to {other.name} at {other.peer_url}."
    )
    cluster.kill(leader)
    eventually(lambda: stage.client(one).put("key", "value"))
