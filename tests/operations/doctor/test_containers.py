"""Open ports of members that run in a container network, as in the Compose cluster."""

from dataclasses import replace

import pytest

from etcdpy.operations.doctor.causes import FailureCause
from etcdpy.operations.doctor.metrics import parse_metrics
from etcdpy.operations.doctor.report import Severity
from etcdpy.server.report.container import has_container_network
from tests.operations.doctor.reports import codes, member, report, silent

pytestmark = pytest.mark.land

FLAGS = {"listen-client-urls": "http://0.0.0.0:2379", "listen-peer-urls": "http://0.0.0.0:2380"}


def contained(number, reached_at="127.0.0.1", name="m{}", has_container_network=True):
    host = name.format(number)
    return member(
        number,
        metrics={"flags": FLAGS, "has_container_network": has_container_network},
        contact={"url": f"http://{reached_at.format(number)}:{number}2379", "port": None},
        client_urls=(f"http://{host}:2379",),
        peer_urls=(f"http://{host}:2380",),
        peer_ports={},
    )


@pytest.mark.parametrize("reached_at", ["127.0.0.1", "localhost", "0.0.0.0", "m{}"])
def test_the_compose_cluster_is_healthy_and_its_open_ports_are_notes(reached_at):
    members = [contained(number, reached_at) for number in (1, 2, 3)]
    found = report(*members, has_container_network=reached_at == "m{}")
    assert (found.level, found.findings) == (Severity.HEALTHY, ())
    clients, peers = found.notes
    assert clients.startswith("Clients of m1, m2, m3 need no login.")
    assert "Enable authentication before you publish" in clients
    assert peers.startswith("Peers of m1, m2, m3 need no certificate")


@pytest.mark.parametrize(
    ("cause", "is_inside", "is_open"),
    [
        (FailureCause.UNKNOWN_NAME, False, False),
        (FailureCause.CLOSED_PORT, True, False),
        (FailureCause.CLOSED_PORT, False, True),
    ],
)
def test_members_that_are_not_reached_are_judged_by_their_peers(cause, is_inside, is_open):
    hidden = [
        replace(silent(number, cause), peer_urls=(f"http://m{number}:2380",), peer_ports={})
        for number in (2, 3)
    ]
    assert ("open-peer-port" in codes(contained(1), *hidden, has_container_network=is_inside)) == is_open
    found = report(contained(1, has_container_network=False), *hidden)
    assert {(2,), (3,)} <= {
        finding.member_ids for finding in found.findings if finding.code == "open-peer-port"
    }


def test_a_login_or_certificates_leave_no_note():
    (note,) = report(contained(1), is_auth_enabled=True).notes
    assert note.startswith("Peers of m1")
    secure = member(1, metrics={"has_container_network": True})
    found = report(replace(secure, client_urls=("https://m1:2379",), peer_urls=("https://m1:2380",)))
    assert (found.findings, found.notes) == ((), ())


def test_a_port_that_responds_at_a_network_address_is_open():
    (finding,) = report(contained(1, reached_at="192.0.2.7")).findings
    assert finding.code == "open-client-port"
    assert "publish the container's port only on 127.0.0.1" in finding.remedy
    assert "listen on" not in finding.remedy


def test_a_short_name_that_works_outside_containers_is_that_of_a_machine():
    assert codes(contained(1, reached_at="node1", name="node{}")) == "open-client-port open-peer-port"
    given = contained(1, name="node{}")
    found = report(given, contained(2, reached_at="node2", name="node{}"), endpoints=(given.contact,))
    assert {one.code for one in found.findings} >= {"open-client-port", "open-peer-port"}


@pytest.mark.parametrize(
    "changes",
    [
        {"has_container_network": False},
        {"name": "10.0.0.{}"},
        {"name": "[fd00::{}]"},
        {"name": "m{}.example"},
    ],
)
def test_ports_that_other_machines_are_meant_to_reach_are_open(changes):
    assert codes(contained(1, **changes)) == "open-client-port open-peer-port"


@pytest.mark.parametrize(
    ("paths", "expected"),
    [
        ((".dockerenv", "sys/class/net/eth0"), True),
        (("run/.containerenv", "sys/class/net/eth0"), True),
        ((".dockerenv", "sys/class/net/docker0", "sys/class/net/eth0/device"), False),
        ((".dockerenv",), False),
        (("sys/class/net/eth0",), False),
    ],
)
def test_a_container_with_its_own_network_is_recognised(tmp_path, paths, expected):
    for path in paths:
        (tmp_path / path).mkdir(parents=True)
    # Without the cache, because pytest 8 gives the path of a passed test to the next one.
    assert has_container_network.__wrapped__(tmp_path) is expected


def test_doctor_reads_whether_a_member_has_a_container_network():
    assert parse_metrics('etcd_server_id{server_id="1"} 1\netcdpy_container_network 1').has_container_network
