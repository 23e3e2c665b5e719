"""Responses of the peer port are the same from etcd and from etcdpy.

Members of etcd compare the response bodies with fixed texts, so every byte counts.
"""

import http.client
import json
import urllib.error
import urllib.request
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import raft_pb2
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.lease_pb2 import LeaseInternalRequest
from tests.support.client import Client
from tests.support.server import Server, pair

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.support.programs import Kind

pytestmark = pytest.mark.release


UNKNOWN_MEMBER = "1234"
HEADERS = {"X-Server-From": UNKNOWN_MEMBER, "X-Server-Version": "3.5.0", "X-Min-Cluster-Version": "3.0.0"}

REQUESTS: list[tuple[str, str, bytes | None, dict[str, str]]] = [
    ("GET", "/nowhere", None, {}),
    ("POST", "/members", b"", {}),
    ("POST", "/version", b"", {}),
    ("GET", "/raft", None, {}),
    ("GET", "/raft/snapshot", None, {}),
    ("POST", "/raft", b"", {}),
    ("POST", "/raft", b"", {"X-Server-Version": "2.0.0"}),
    ("POST", "/raft", b"", {**HEADERS, "X-Min-Cluster-Version": "4.0.0"}),
    ("POST", "/raft", b"", {**HEADERS, "X-Etcd-Cluster-ID": "abc"}),
    ("POST", "/raft", b"\xff\xff", {**HEADERS, "X-Etcd-Cluster-ID": "{cluster}"}),
    ("GET", "/raft/stream/other/" + UNKNOWN_MEMBER, None, {**HEADERS, "X-Etcd-Cluster-ID": "{cluster}"}),
    ("GET", "/raft/stream/message/xyz", None, {**HEADERS, "X-Etcd-Cluster-ID": "{cluster}"}),
    ("GET", "/raft/stream/msgapp/" + UNKNOWN_MEMBER, None, {**HEADERS, "X-Etcd-Cluster-ID": "{cluster}"}),
    ("GET", "/raft/stream/msgapp/" + UNKNOWN_MEMBER, None, {**HEADERS, "X-Etcd-Cluster-ID": "abc"}),
    ("POST", "/members/promote/99", b"", {}),
    ("POST", "/members/promote/xyz", b"", {}),
    ("POST", "/leases", pb.LeaseKeepAliveRequest(ID=99).SerializeToString(), {}),
    ("POST", "/leases", b"\xff", {}),
    ("POST", "/leases/internal", b"\xff", {}),
    (
        "POST",
        "/leases/internal",
        LeaseInternalRequest(LeaseTimeToLiveRequest=pb.LeaseTimeToLiveRequest(ID=99)).SerializeToString(),
        {},
    ),
    ("GET", "/members/hashkv", b'{"revision":1000}', {}),
    ("GET", "/members/hashkv", b"no json", {}),
    ("GET", "/downgrade/enabled", None, {}),
]


def send_request(
    server: Server, method: str, path: str, body: bytes | None, headers: dict[str, str]
) -> tuple[int, str, bytes]:
    with Client(server.endpoint) as client:
        cluster = f"{client.ask(pb.StatusRequest(), pb.StatusResponse).header.cluster_id:x}"
    request = urllib.request.Request(
        f"http://127.0.0.1:{server.peer_port}{path}",
        data=body,
        method=method,
        headers={
            "Content-Type": "application/x",
            **{name: value.format(cluster=cluster) for name, value in headers.items()},
        },
    )
    try:
        with urllib.request.urlopen(request, timeout=60) as response:
            return response.status, response.headers.get("Content-Type", ""), response.read()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.headers.get("Content-Type", ""), read_body(error)


def read_body(error: urllib.error.HTTPError) -> bytes:
    """Return the body of an error. etcd closes the connection before the end of some of them."""
    try:
        return error.read()
    except http.client.IncompleteRead as incomplete:
        return incomplete.partial


@pytest.mark.parametrize("request_", REQUESTS, ids=lambda request_: f"{request_[0]} {request_[1]}")
def test_responses_are_equal(
    both_servers: tuple[Server, Server], request_: tuple[str, str, bytes | None, dict[str, str]]
) -> None:
    theirs, ours = (send_request(server, *request_) for server in both_servers)
    assert (ours[0], ours[2]) == (theirs[0], theirs[2])


def test_hashes_and_members_are_equal(both_servers: tuple[Server, Server]) -> None:
    results = []
    for server in both_servers:
        with Client(server.endpoint) as client:
            client.put(b"k", b"v")
        hashes = json.loads(send_request(server, "GET", "/members/hashkv", b'{"revision":0}', {})[2])
        members = json.loads(send_request(server, "GET", "/members", None, {})[2])
        versions = json.loads(send_request(server, "GET", "/version", None, {})[2])
        assert versions["etcdserver"].startswith("3.")
        results.append((hashes["hash"], hashes["header"], hashes["compact_revision"], sorted(members[0])))
    assert results[0] == results[1]


@pytest.fixture(scope="module")
def servers_with_removed_member(
    reference: Kind, candidate: Kind, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[list[tuple[Server, str, str]]]:
    """Servers with the ids of a learner that was never started and of a removed member."""
    with pair(reference, candidate, tmp_path_factory.mktemp("removed")) as servers:
        found = []
        for server in servers:
            with Client(server.endpoint) as client:
                ids = []
                for port in (9, 10):
                    request = pb.MemberAddRequest(peerURLs=[f"http://127.0.0.1:{port}"], isLearner=True)
                    ids.append(client.ask(request, pb.MemberAddResponse).member.ID)
                    client.put(b"k")  # etcd ignores a membership change until the previous one is finished
                    if port == 9:
                        client.call(pb.MemberRemoveRequest(ID=ids[0]))
                        client.put(b"k")
            found.append((server, f"{ids[1]:x}", f"{ids[0]:x}"))
        yield found


def send_as_member(server: Server, sender: str, kind: str) -> tuple[int, bytes]:
    """Send a raft message, or open a stream, with the id of another member as the sender."""
    with Client(server.endpoint) as client:
        header = client.ask(pb.StatusRequest(), pb.StatusResponse).header
    headers = {**HEADERS, "X-Server-From": sender, "X-Etcd-Cluster-ID": "{cluster}"}
    if kind == "wrong":
        response = send_request(
            server, "GET", f"/raft/stream/message/{sender}", None, {**headers, "X-Raft-To": "1"}
        )
    elif kind == "stream":
        headers["X-Raft-To"] = f"{header.member_id:x}"
        response = send_request(server, "GET", f"/raft/stream/message/{sender}", None, headers)
    else:
        message = raft_pb2.Message(type=raft_pb2.MsgHeartbeatResp, to=header.member_id, term=1)
        setattr(message, "from", int(sender, 16))
        response = send_request(server, "POST", "/raft", message.SerializeToString(), headers)
    return response[0], response[2]


@pytest.mark.parametrize(
    ("kind", "is_removed", "expected"),
    [
        ("message", True, (500, b"error processing raft message\n")),
        ("message", False, (204, b"")),
        ("stream", True, (410, b"removed member\n")),
        ("wrong", False, (412, b"to field mismatch\n")),
    ],
)
def test_removed_members_and_wrong_receivers_are_refused(
    servers_with_removed_member: list[tuple[Server, str, str]],
    kind: str,
    is_removed: bool,
    expected: tuple[int, bytes],
) -> None:
    for server, learner, removed in servers_with_removed_member:
        assert send_as_member(server, removed if is_removed else learner, kind) == expected, server.kind.name
