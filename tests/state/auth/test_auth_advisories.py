"""etcd's security advisories about auth, and similar attacks.

etcd 3.5.1, with which other tests compare, is vulnerable to most of them. So these tests run only against
etcdpy and expect the responses of the fixed releases.
"""

import urllib.request
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import election_pb2, health_pb2, lock_pb2
from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client, Refusal
from tests.support.server import Server

from .conftest import DENIED, QUICK_PASSWORDS, READWRITE, USER_EMPTY, create_clients, grant, make_user

if TYPE_CHECKING:
    from pathlib import Path

    from google.protobuf.message import Message

    from tests.support.programs import Kind

    from .conftest import Clients

pytestmark = pytest.mark.land


SECRET = b"secret"


@pytest.fixture(scope="module", autouse=True)
def secrets(clients: Clients) -> None:
    clients.root.put(SECRET, b"1")
    clients.root.put(b"drop/secret", b"2")
    clients.root.put(b"lonely", b"3")


def read(key: bytes, range_end: bytes = b"") -> pb.RequestOp:
    return pb.RequestOp(request_range=pb.RangeRequest(key=key, range_end=range_end))


def put(key: bytes, **fields: object) -> pb.RequestOp:
    return pb.RequestOp(request_put=pb.PutRequest(key=key, **fields))  # type: ignore[arg-type]


def delete(key: bytes, **fields: object) -> pb.RequestOp:
    return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key, **fields))  # type: ignore[arg-type]


def nested(request: pb.TxnRequest) -> pb.RequestOp:
    return pb.RequestOp(request_txn=request)


INNERMOST = pb.TxnRequest(success=[put(SECRET)])
NESTED: dict[str, pb.TxnRequest] = {
    "read": pb.TxnRequest(success=[read(SECRET)]),
    "read in the branch not taken": pb.TxnRequest(failure=[read(SECRET)]),
    "put": pb.TxnRequest(success=[put(SECRET)]),
    "delete": pb.TxnRequest(success=[delete(SECRET)]),
    "delete of more": pb.TxnRequest(success=[delete(b"ann/", range_end=b"\0")]),
    "compare": pb.TxnRequest(compare=[pb.Compare(key=SECRET)]),
    "compare of more": pb.TxnRequest(compare=[pb.Compare(key=b"ann/", range_end=b"\0")]),
    "deeper": pb.TxnRequest(success=[nested(pb.TxnRequest(failure=[nested(INNERMOST)]))]),
}


@pytest.mark.parametrize("name", NESTED)
def test_cve_2026_33343_nested_txn_needs_permissions(clients: Clients, name: str) -> None:
    """GHSA-rfx7-8w68-q57q: etcd did not check the requests in a nested Txn."""
    before = clients.root.revision()
    inner = NESTED[name]
    for request in (
        inner,
        pb.TxnRequest(success=[nested(inner)]),
        pb.TxnRequest(success=[put(b"ann/x")], failure=[nested(inner)]),
    ):
        assert clients.ann.outcome(request) == DENIED
        assert clients.anonymous.outcome(request) == USER_EMPTY
    assert clients.root.revision() == before


def test_cve_2026_33343_permitted_nested_txn_is_executed(clients: Clients) -> None:
    inner = pb.TxnRequest(success=[put(b"ann/y", value=b"1"), read(b"lonely")])
    response = clients.ann.ask(pb.TxnRequest(success=[nested(inner)]), pb.TxnResponse)
    assert response.responses[0].response_txn.responses[1].response_range.kvs[0].value == b"3"


def test_cve_2026_44283_prev_kv_needs_the_permission_to_read(clients: Clients) -> None:
    """GHSA-x35m-3gp4-4fh5, first part."""
    requests: list[Message] = [
        pb.PutRequest(key=b"drop/secret", prev_kv=True),
        pb.DeleteRangeRequest(key=b"drop/secret", prev_kv=True),
        pb.TxnRequest(success=[put(b"drop/secret", prev_kv=True)]),
        pb.TxnRequest(success=[delete(b"drop/secret", prev_kv=True)]),
        pb.TxnRequest(success=[nested(pb.TxnRequest(success=[put(b"drop/secret", prev_kv=True)]))]),
    ]
    for request in requests:
        assert clients.ann.outcome(request) == DENIED
    assert clients.root.range(b"drop/secret").kvs[0].value == b"2"
    assert clients.ann.ask(pb.TxnRequest(success=[put(b"drop/other")]), pb.TxnResponse).succeeded


def test_cve_2026_44283_attaching_a_key_needs_write_permission_for_all_keys_of_the_lease(
    clients: Clients,
) -> None:
    """GHSA-x35m-3gp4-4fh5, second part."""
    lease = clients.root.ask(pb.LeaseGrantRequest(TTL=600), pb.LeaseGrantResponse).ID
    clients.root.put(b"leased", lease=lease)
    for request in (
        pb.PutRequest(key=b"ann/l", lease=lease),
        pb.TxnRequest(success=[put(b"ann/l", lease=lease)]),
        pb.TxnRequest(failure=[nested(pb.TxnRequest(success=[put(b"ann/l", lease=lease)]))]),
    ):
        assert clients.ann.outcome(request) == DENIED
    assert clients.root.range(b"ann/l").count == 0


def test_range_stream_needs_the_permissions_of_a_range(clients: Clients) -> None:
    """RangeStream is newer than the advisories."""
    path = "/etcdserverpb.KV/RangeStream"
    clients.ann.put(b"ann/streamed")
    refused = {
        pb.RangeRequest(key=SECRET).SerializeToString(): DENIED,
        pb.RangeRequest(key=b"ann/", range_end=b"\0", serializable=True).SerializeToString(): DENIED,
        pb.RangeRequest(key=b"ann/", range_end=b"ann1", count_only=True).SerializeToString(): DENIED,
    }
    for data, expected in refused.items():
        request = pb.RangeRequest.FromString(data)
        assert clients.ann.stream(path, request, pb.RangeStreamResponse) == expected
        assert clients.anonymous.stream(path, request, pb.RangeStreamResponse) == USER_EMPTY
    request = pb.RangeRequest(key=b"ann/streamed")
    (response,) = clients.ann.stream(path, request, pb.RangeStreamResponse)
    assert isinstance(response, pb.RangeStreamResponse)
    assert response.range_response.count == 1


def test_health_checks_need_no_token(clients: Clients) -> None:
    for path in ("/health", "/health?serializable=true", "/version"):
        with urllib.request.urlopen(f"http://{clients.server.endpoint}{path}", timeout=60) as response:
            assert response.status == 200
    checked = clients.anonymous.stream(
        "/grpc.health.v1.Health/Check", health_pb2.HealthCheckRequest(), health_pb2.HealthCheckResponse
    )
    assert checked == [health_pb2.HealthCheckResponse(status=health_pb2.HealthCheckResponse.SERVING)]


def test_cve_2026_73499_watch_without_an_end_needs_permission_for_all_keys(clients: Clients) -> None:
    """GHSA-xg4h-6gfc-h4m8: etcd checked only the first key."""
    watches: list[tuple[bytes, bytes, bool]] = [
        (b"lonely", b"", True),
        (b"ann/", b"ann0", True),
        (b"ann/a", b"ann/b", True),
        (b"lonely", b"\0", False),
        (b"ann/", b"\0", False),
        (b"ann/", b"ann1", False),
        (b"", b"", False),
        (b"", b"\0", False),
        (SECRET, b"", False),
    ]
    stream = clients.ann.watch_stream()
    try:
        for key, range_end, _ in watches:
            stream.create(key=key, range_end=range_end, start_revision=1)
        assert stream.wait(lambda: sum(one.created for one in stream.responses) == len(watches))
    finally:
        stream.close()
    created = [one for one in stream.responses if one.created]
    assert [not one.canceled for one in created] == [is_allowed for _, _, is_allowed in watches]
    for one in created:
        if one.canceled:
            assert one.watch_id == -1
            assert one.cancel_reason == (
                "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
            )
    keys = {event.kv.key for one in stream.responses for event in one.events}
    assert all(key == b"lonely" or key.startswith(b"ann/") for key in keys)


ADMIN_ONLY: list[Message] = [
    pb.CompactionRequest(revision=1),
    pb.DefragmentRequest(),
    pb.HashRequest(),
    pb.HashKVRequest(),
    pb.MoveLeaderRequest(targetID=1),
    pb.DowngradeRequest(action=pb.DowngradeRequest.VALIDATE, version="3.5"),
    pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=1, alarm=pb.NOSPACE),
    pb.AlarmRequest(action=pb.AlarmRequest.DEACTIVATE, memberID=1, alarm=pb.NOSPACE),
    pb.MemberAddRequest(peerURLs=["http://127.0.0.1:1"]),
    pb.MemberRemoveRequest(ID=1),
    pb.MemberUpdateRequest(ID=1, peerURLs=["http://127.0.0.1:1"]),
    pb.MemberPromoteRequest(ID=1),
    pb.AuthDisableRequest(),
    pb.AuthEnableRequest(),
    pb.AuthUserAddRequest(name="mallory", password="x"),
    pb.AuthUserListRequest(),
    pb.AuthUserGetRequest(name="root"),
    pb.AuthUserDeleteRequest(name="ann"),
    pb.AuthUserChangePasswordRequest(name="root", password="mine"),
    pb.AuthUserGrantRoleRequest(user="ann", role="root"),
    pb.AuthUserRevokeRoleRequest(name="ann", role="ann"),
    pb.AuthRoleAddRequest(name="mallory"),
    pb.AuthRoleGetRequest(role="root"),
    pb.AuthRoleListRequest(),
    pb.AuthRoleDeleteRequest(role="ann"),
    grant("ann", READWRITE, b"\0", b"\0"),
    pb.AuthRoleRevokePermissionRequest(role="ann", key=b"lonely"),
]


@pytest.mark.parametrize("request_", ADMIN_ONLY, ids=lambda one: f"{type(one).__name__}")
def test_cve_2026_33413_administrative_calls_need_the_role_root(clients: Clients, request_: Message) -> None:
    """GHSA-q8m4-xhhv-38mg: etcd did not check the user of maintenance and cluster calls."""
    assert clients.ann.outcome(request_) == DENIED
    assert clients.anonymous.outcome(request_) == USER_EMPTY


def test_cve_2026_33413_snapshot_needs_the_role_root(clients: Clients) -> None:
    assert clients.ann.snapshot() == DENIED
    assert clients.anonymous.snapshot() == USER_EMPTY
    assert isinstance(clients.root.snapshot(), bytes)


FOR_USERS: list[Message] = [
    pb.MemberListRequest(),
    pb.MemberListRequest(linearizable=True),
    pb.StatusRequest(),
    pb.AlarmRequest(),
    pb.LeaseGrantRequest(TTL=600),
    pb.LeaseTimeToLiveRequest(ID=4711),
]


@pytest.mark.parametrize("request_", FOR_USERS, ids=lambda one: f"{type(one).__name__}")
def test_cve_2026_33413_other_calls_need_a_user(clients: Clients, request_: Message) -> None:
    assert clients.anonymous.outcome(request_) == USER_EMPTY
    assert not isinstance(clients.ann.outcome(request_), Refusal)


def test_cve_2026_33413_lease_calls_need_permission_for_all_keys_of_the_lease(clients: Clients) -> None:
    with Client(clients.server.endpoint) as bob:
        make_user(clients.root, "bob", grant("bob", READWRITE, b"bob/", b"bob0"))
        clients.ann.log_in("ann", "annpw")
        bob.log_in("bob", "bobpw")
        own = bob.ask(pb.LeaseGrantRequest(TTL=600), pb.LeaseGrantResponse).ID
        bob.put(b"bob/1", lease=own)
        for refused, expected in ((clients.ann, DENIED), (clients.anonymous, USER_EMPTY)):
            assert refused.outcome(pb.LeaseRevokeRequest(ID=own)) == expected
            assert refused.keep_alive(own) == expected
            assert refused.outcome(pb.LeaseLeasesRequest()) == expected
        kept = bob.keep_alive(own)
        assert isinstance(kept, pb.LeaseKeepAliveResponse)
        assert kept.TTL == 600
        assert not isinstance(clients.root.keep_alive(own), Refusal)
        assert clients.root.ask(pb.LeaseLeasesRequest(), pb.LeaseLeasesResponse).leases
        bob.ask(pb.LeaseRevokeRequest(ID=own), pb.LeaseRevokeResponse)


def test_cve_2023_32082_key_names_of_a_lease_need_the_permission_to_read(clients: Clients) -> None:
    """GHSA-3p4g-rcw5-8298: LeaseTimeToLive returned them to every client."""
    lease = clients.root.ask(pb.LeaseGrantRequest(TTL=600), pb.LeaseGrantResponse).ID
    clients.root.put(b"ann/mine", lease=lease)
    with_keys = pb.LeaseTimeToLiveRequest(ID=lease, keys=True)
    assert list(clients.ann.ask(with_keys, pb.LeaseTimeToLiveResponse).keys) == [b"ann/mine"]
    clients.root.put(SECRET, b"1", lease=lease)
    assert clients.ann.outcome(with_keys) == DENIED
    assert clients.anonymous.outcome(with_keys) == USER_EMPTY
    without = clients.ann.ask(pb.LeaseTimeToLiveRequest(ID=lease), pb.LeaseTimeToLiveResponse)
    assert (without.grantedTTL, list(without.keys)) == (600, [])
    assert len(clients.root.ask(with_keys, pb.LeaseTimeToLiveResponse).keys) == 2


def test_cve_2021_28235_passwords_are_not_logged_or_stored(candidate: Kind, tmp_path: Path) -> None:
    """etcd wrote them to its log of requests."""
    flags = (QUICK_PASSWORDS, "--log-level=debug")
    with Server(candidate, tmp_path, flags) as server, create_clients(server) as clients:
        clients.root.call(pb.AuthUserAddRequest(name="kim", password="one-of-a-kind"))
        clients.root.call(pb.AuthUserChangePasswordRequest(name="kim", password="another-of-a-kind"))
        with Client(server.endpoint) as kim:
            kim.log_in("kim", "another-of-a-kind")
            assert isinstance(
                kim.outcome(pb.AuthenticateRequest(name="kim", password="wrong-of-a-kind")), Refusal
            )
        server.stop()
    files = [path for path in tmp_path.rglob("*") if path.is_file()]
    assert len(files) > 3
    for path in files:
        assert b"of-a-kind" not in path.read_bytes(), path


def test_cached_permissions_are_removed_after_changes(clients: Clients) -> None:
    """etcd's cache of a user's permissions was not cleared after changes of roles and after snapshots."""
    make_user(clients.root, "cat", grant("cat", READWRITE, b"cat"))
    with Client(clients.server.endpoint) as cat:
        cat.log_in("cat", "catpw")
        cat.put(b"cat", b"1")
        clients.root.call(pb.AuthRoleRevokePermissionRequest(role="cat", key=b"cat"))
        assert cat.outcome(pb.PutRequest(key=b"cat")) == DENIED
        clients.root.call(grant("cat", READWRITE, b"cat"))
        cat.put(b"cat", b"2")
        clients.root.call(pb.AuthUserRevokeRoleRequest(name="cat", role="cat"))
        assert cat.outcome(pb.RangeRequest(key=b"cat")) == DENIED
        clients.root.call(pb.AuthUserGrantRoleRequest(user="cat", role="cat"))
        cat.put(b"cat", b"3")
        clients.root.call(pb.AuthRoleDeleteRequest(role="cat"))
        assert cat.outcome(pb.RangeRequest(key=b"cat", serializable=True)) == DENIED


def test_new_watches_are_refused_after_a_permission_was_revoked(clients: Clients) -> None:
    make_user(clients.root, "dot", grant("dot", READWRITE, b"dot"), grant("dot", READWRITE, b"kept"))
    with Client(clients.server.endpoint) as dot:
        dot.log_in("dot", "dotpw")
        stream, unused = dot.watch_stream(), dot.watch_stream()
        try:
            stream.create(key=b"kept", watch_id=1)
            assert stream.wait(lambda: len(stream.responses) == 1)
            clients.root.call(pb.AuthRoleRevokePermissionRequest(role="dot", key=b"dot"))
            stream.create(key=b"dot", watch_id=2)
            assert stream.wait(lambda: len(stream.responses) == 2)
            assert stream.responses[1].canceled
            clients.root.put(b"kept", b"seen")
            assert stream.wait(lambda: len(stream.responses) == 3)
            assert stream.responses[2].watch_id == 1
            clients.root.call(pb.AuthUserDeleteRequest(name="dot"))
            assert stream.wait(lambda: stream.ended is not None)
            assert stream.ended.code == "UNAVAILABLE"
            unused.create(key=b"kept", watch_id=1)
            assert unused.wait(lambda: len(unused.responses) == 1)
            assert unused.responses[0].cancel_reason == (
                "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token"
            )
        finally:
            unused.close()
            stream.close()


def test_locks_and_elections_need_the_permissions_of_their_keys(clients: Clients) -> None:
    """Errors of internal calls in these services have the code UNKNOWN."""
    for refused, text in ((clients.ann, DENIED.text), (clients.anonymous, USER_EMPTY.text)):
        requests: list[Message] = [
            lock_pb2.LockRequest(name=b"secrets"),
            election_pb2.CampaignRequest(name=b"secrets", value=b"v"),
        ]
        for request in requests:
            assert refused.outcome(request) == Refusal("UNKNOWN", text)
    assert clients.root.range(b"secrets", b"secretz").count == 0
    assert clients.ann.ask(lock_pb2.LockRequest(name=b"ann/lock"), lock_pb2.LockResponse).key


def test_permissions_are_checked_during_an_alarm(candidate: Kind, tmp_path: Path) -> None:
    """In etcd 3.5 a NOSPACE alarm disabled the permission checks of applied requests."""
    with Server(candidate, tmp_path, (QUICK_PASSWORDS,)) as server, create_clients(server) as clients:
        clients.root.put(SECRET, b"1")
        member = clients.root.ask(pb.MemberListRequest(), pb.MemberListResponse).members[0].ID
        for alarm in (pb.NOSPACE, pb.CORRUPT):
            activate = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=member, alarm=alarm)
            clients.root.call(activate)
            if alarm == pb.NOSPACE:
                assert clients.ann.outcome(pb.DeleteRangeRequest(key=SECRET)) == DENIED
            assert clients.ann.outcome(pb.AuthDisableRequest()) == DENIED
            assert clients.ann.outcome(pb.AuthUserGrantRoleRequest(user="ann", role="root")) == DENIED
        assert clients.root.range(SECRET).count == 1


def test_cve_2020_15113_data_directories_are_private(clients: Clients) -> None:
    member = clients.server.data_directory / "member"
    for directory in (member / "snap", member / "wal"):
        assert directory.stat().st_mode & 0o077 == 0, directory
