"""The checks of the router, and their order."""

import pytest

from etcdpy.api.rpc.grpc.errors import Unprocessed
from etcdpy.api.rpc.grpc.router import (
    CHECKED_STREAMS_MAX,
    LEADERLESS_CHECKS_MAX,
    Router,
    RpcType,
    TrackedStreams,
)
from etcdpy.api.rpc.services import Health, make_router
from etcdpy.proto.rpc_pb2 import PutRequest, RangeRequest, StatusRequest
from etcdpy.server.interfaces.proposals import Result
from tests.api.rpc.fakes import FakeMember, FakeSnapshot, RecordingCall

pytestmark = pytest.mark.land

NOT_CAPABLE = "etcdserver: not capable"
LEARNER = "etcdserver: rpc not supported for learner"
VERSION = "etcdserver: invalid client api version"
NO_LEADER = "etcdserver: no leader"
NO_SPACE = "etcdserver: mvcc: database space exceeded"
NO_KEY = "etcdserver: key is not provided"


@pytest.fixture
def member() -> FakeMember:
    return FakeMember()


@pytest.fixture
def router(member: FakeMember) -> Router:
    return make_router(member, Health())


def start(router: Router, path: str, data: bytes = b"", **metadata: str) -> RecordingCall:
    method = router.method(path)
    assert method is not None
    call = RecordingCall(path, {name.replace("_", "-"): value for name, value in metadata.items()})
    router.start(method, call, data)
    return call


def error_text(call: RecordingCall) -> str | None:
    return None if call.error is None else call.error.message


def test_every_rpc_of_etcd_is_served(router: Router) -> None:
    services: dict[str, int] = {}
    for path in router.paths:
        service = path.split("/")[1]
        services[service] = services.get(service, 0) + 1
    assert services == {
        "etcdserverpb.KV": 6,
        "etcdserverpb.Watch": 1,
        "etcdserverpb.Lease": 5,
        "etcdserverpb.Cluster": 5,
        "etcdserverpb.Maintenance": 8,
        "etcdserverpb.Auth": 17,
        "v3lockpb.Lock": 2,
        "v3electionpb.Election": 5,
        "grpc.health.v1.Health": 3,
        "etcdpy.Learner": 1,
        "etcdpy.Overload": 1,
        "etcdpy.Recovery": 1,
        "etcdpy.Top": 1,
        "etcdpy.Usage": 1,
    }


def test_a_removed_member_sends_its_clients_elsewhere(member: FakeMember, router: Router) -> None:
    member.is_removed = True
    call = start(router, "/etcdserverpb.KV/Put")
    assert isinstance(call.error, Unprocessed)
    assert call.error.ends_connection


def test_checks_run_in_the_order_of_etcd(member: FakeMember, router: Router) -> None:
    # Everything is wrong with this Put. One cause after the other is removed, which reveals the next error.
    member.is_capable = False
    member.is_learner = True
    member.leader_id = 0
    member.has_free_space = False
    metadata = {"client_api_version": "3.\udcff", "hasleader": "true"}
    path = "/etcdserverpb.KV/Put"
    found = [error_text(start(router, path, **metadata))]
    member.is_capable = True
    found.append(error_text(start(router, path, **metadata)))
    member.is_learner = False
    found.append(error_text(start(router, path, **metadata)))
    metadata["client_api_version"] = "3.6"
    found.append(error_text(start(router, path, **metadata)))
    member.leader_id = 1
    found.append(error_text(start(router, path, **metadata)))
    member.has_free_space = True
    found.append(error_text(start(router, path, **metadata)))
    assert found == [NOT_CAPABLE, LEARNER, VERSION, NO_LEADER, NO_SPACE, NO_KEY]
    data = PutRequest(key=b"a").SerializeToString()
    assert error_text(start(router, path, data, **metadata)) is None


def test_client_version_may_be_any_valid_text(router: Router) -> None:
    data = StatusRequest().SerializeToString()
    path = "/etcdserverpb.Maintenance/Status"
    assert error_text(start(router, path, data, client_api_version="3.6")) is None
    assert error_text(start(router, path, data, client_api_version="drei")) is None
    assert error_text(start(router, path, data, client_api_version="ü")) is None


def test_hasleader_has_an_effect_only_if_it_is_true(member: FakeMember, router: Router) -> None:
    member.leader_id = 0
    data = RangeRequest(key=b"a").SerializeToString()
    path = "/etcdserverpb.KV/Range"
    assert error_text(start(router, path, data, hasleader="true")) == NO_LEADER
    assert error_text(start(router, path, data, hasleader="1")) is None


def test_learner_serves_only_status_snapshot_reports_and_serializable_ranges(
    member: FakeMember, router: Router
) -> None:
    member.is_learner = True
    member.snapshot = FakeSnapshot(b"x")
    served = set()
    for path in router.paths:
        method = router.method(path)
        assert method is not None
        if error_text(start(router, path)) != LEARNER:
            served.add(path.rpartition("/")[2])
    assert served == {"Status", "Snapshot", "Scan", "SlowedClients", "Count", "CatchUp"}
    path = "/etcdserverpb.KV/Range"
    local = RangeRequest(key=b"a", serializable=True).SerializeToString()
    assert error_text(start(router, path, local)) is None
    assert error_text(start(router, path, RangeRequest(key=b"a").SerializeToString())) == LEARNER


def test_read_replica_serves_every_method(member: FakeMember, router: Router) -> None:
    member.is_learner = member.is_read_replica = True
    member.snapshot = FakeSnapshot(b"x")
    assert [path for path in router.paths if error_text(start(router, path)) == LEARNER] == []


def test_stream_that_requires_a_leader_ends_after_some_time_without_one(
    member: FakeMember, router: Router
) -> None:
    path = "/etcdserverpb.Watch/Watch"
    requiring = start(router, path, hasleader="true")
    other = start(router, path)
    requirement = router.leader_requirement
    member.leader_id = 0
    for _ in range(LEADERLESS_CHECKS_MAX - 1):
        requirement.check()
    member.leader_id = 1
    requirement.check()
    member.leader_id = 0
    for _ in range(LEADERLESS_CHECKS_MAX - 1):
        requirement.check()
    assert error_text(requiring) is None
    requirement.check()
    assert error_text(requiring) == NO_LEADER
    assert not other.closed


def test_malformed_requests_are_an_internal_error(router: Router) -> None:
    for path in router.paths:
        method = router.method(path)
        assert method is not None
        if method.kind is RpcType.UNARY and path.endswith(
            ("/Put", "/Range", "/Txn", "/LeaseGrant", "/UserAdd")
        ):
            call = start(router, path, b"\x0a\xff")
            assert call.error is not None
            assert int(call.error.code) == 13
            reason = "proto: cannot parse invalid wire-format data"
            assert call.error.message == f"grpc: error unmarshalling request: {reason}"


def test_ended_streams_are_forgotten_a_part_at_a_time() -> None:
    streams = TrackedStreams()
    calls = [RecordingCall() for _ in range(2 * CHECKED_STREAMS_MAX)]
    for call in calls:
        streams.add(call)
    for call in calls[1:]:
        call.cancel()
    streams.forget_some_ended()
    assert len(streams.calls) == CHECKED_STREAMS_MAX + 1
    streams.forget_some_ended()
    assert streams.calls == calls[:1]


def test_a_client_counts_its_logins_until_their_results(member: FakeMember, router: Router) -> None:
    """The overload report looks at a connection's calls only if it has many."""
    results = []
    member.authenticate = lambda request, done, caller: results.append(done)
    call = start(router, "/etcdserverpb.Auth/Authenticate")
    assert call.client.logins == 1
    results[0](Result())
    assert (call.client.logins, call.is_finished) == (0, True)
