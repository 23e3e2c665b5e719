"""Metrics of gRPC calls, which are counted like in go-grpc-prometheus."""

from typing import TYPE_CHECKING

import pytest
from google.protobuf.message import DecodeError

from etcdpy.api.rpc.grpc.call_metrics import OTHER_VERSION, VERSIONS_MAX, CallMetrics
from etcdpy.api.rpc.grpc.errors import Code, RpcError
from etcdpy.api.rpc.grpc.router import Method, Router, RpcType
from etcdpy.api.rpc.port.port import REQUEST_BYTES_MIN
from tests.api.rpc.grpc_wire import MemoryClient, NoMember, pack_message, router_of

if TYPE_CHECKING:
    from etcdpy.api.rpc.grpc.call import Call

pytestmark = pytest.mark.land

PATH = "/test.Service/Method"
VERSION = ("client-api-version", "3.5")


def samples(router: Router, *, extensive: bool = False) -> dict[str, str]:
    """Return all samples that are not zero. Names of the test's method are shortened."""
    families = router.metrics.families(extensive=extensive)
    lines = [line for family in families for line in family.text.splitlines()]
    pairs = [line.rsplit(" ", 1) for line in lines if not line.startswith("#")]
    return {_short(name): value for name, value in pairs if value != "0"}


def _short(name: str) -> str:
    family, _, rest = name.partition("{")
    code = rest.split('"')[1] if rest.startswith("grpc_code") else ""
    family = family.removeprefix("grpc_server_").removeprefix("etcd_network_client_grpc_")
    return f"{family} {code}" if code else name if "client_requests" in name else family


def test_unary_call_is_counted() -> None:
    router = router_of(RpcType.UNARY, lambda call, data: call.reply(b"result"))
    MemoryClient(router).call(b"req", VERSION)
    assert samples(router) == {
        "started_total": "1",
        "handled_total OK": "1",
        "msg_received_total": "1",
        "msg_sent_total": "1",
        "received_bytes_total": "3",
        "sent_bytes_total": "6",
        'etcd_server_client_requests_total{client_api_version="3.5",type="unary"}': "1",
    }


def test_failed_unary_call_is_counted_by_its_code() -> None:
    router = router_of(RpcType.UNARY, lambda call, data: call.fail(RpcError(Code.NOT_FOUND, "no")))
    MemoryClient(router).call(b"req")
    found = samples(router)
    assert found["handled_total NotFound"] == "1"
    assert found["msg_sent_total"] == "1"
    assert found['etcd_server_client_requests_total{client_api_version="unknown",type="unary"}'] == "1"


def test_messages_of_a_stream_are_counted() -> None:
    calls: list[Call] = []

    def begin(call: Call, data: bytes) -> None:
        calls.append(call)
        call.on_message = call.send

    router = router_of(RpcType.BIDI_STREAM, begin)
    client = MemoryClient(router)
    stream = client.open(VERSION)
    for message in (b"one", b"three"):
        client.body(stream, pack_message(message))
    client.body(stream, pack_message(b"four") + pack_message(b"five!"))
    calls[0].send_parts([b"a", b"bc", b"def"])
    client.flush()
    client.body(stream, b"", end=True)
    calls[0].finish()
    assert samples(router) == {
        "started_total": "1",
        "handled_total OK": "1",
        "msg_received_total": "5",  # the end of the stream counts as well
        "msg_sent_total": "5",
        "received_bytes_total": "17",
        "sent_bytes_total": "23",
        'etcd_server_client_requests_total{client_api_version="3.5",type="stream"}': "1",
    }


def test_reset_stream_is_counted_as_canceled() -> None:
    router = router_of(RpcType.BIDI_STREAM, lambda call, data: None)
    client = MemoryClient(router)
    client.reset(client.open())
    assert samples(router)["handled_total Canceled"] == "1"


def test_call_that_is_refused_without_a_leader_is_counted() -> None:
    router = router_of(RpcType.UNARY, lambda call, data: call.reply(b""))
    NoMember.leader_id = 0
    try:
        response = MemoryClient(router).call(b"req", ("hasleader", "true"))
    finally:
        NoMember.leader_id = 1
    assert response.status[0] == Code.UNAVAILABLE
    found = samples(router)
    assert found["started_total"] == found["handled_total Unavailable"] == "1"
    assert found['etcd_server_client_requests_total{client_api_version="unknown",type="unary"}'] == "1"


def test_stream_that_a_learner_refuses_is_counted_without_its_version() -> None:
    router = router_of(RpcType.BIDI_STREAM, lambda call, data: None)
    NoMember.is_learner = True
    try:
        MemoryClient(router).open(VERSION)
    finally:
        NoMember.is_learner = False
    assert samples(router) == {"started_total": "1", "handled_total FailedPrecondition": "1"}


def test_call_that_expires_before_its_request_is_complete_is_not_counted() -> None:
    router = router_of(RpcType.UNARY, lambda call, data: call.reply(b""))
    client = MemoryClient(router)
    client.open(("grpc-timeout", "0S"))
    client.open(("grpc-timeout", "1S"))
    client.advance(2)
    assert samples(router) == {}


@pytest.mark.parametrize(
    ("kind", "request_bytes_max"),
    [
        (RpcType.BIDI_STREAM, 100),
        (RpcType.UNARY, 10_000),
    ],  # refused because of the headers, because of the message
)
def test_call_that_fails_before_its_method_is_called_is_not_counted(
    kind: RpcType, request_bytes_max: int
) -> None:
    router = router_of(kind, lambda call, data: call.finish())
    expired = MemoryClient(router).call(b"", ("grpc-timeout", "0S"))
    client = MemoryClient(router, request_bytes_max=REQUEST_BYTES_MIN + request_bytes_max)
    assert client.layer.add_request_bytes(REQUEST_BYTES_MIN)  # of other calls
    too_large = client.call(bytes(10_000))
    assert [expired.status[0], too_large.status[0]] == [Code.DEADLINE_EXCEEDED, Code.RESOURCE_EXHAUSTED]
    assert samples(router) == {}


def test_unary_call_with_a_malformed_message_is_not_counted() -> None:
    def refuse(call: Call, data: bytes) -> None:
        raise DecodeError

    unary, stream = (router_of(kind, refuse) for kind in (RpcType.UNARY, RpcType.SERVER_STREAM))
    for router in (unary, stream):
        assert MemoryClient(router).call(b"req").status[0] == Code.INTERNAL
    assert samples(unary) == {}
    assert samples(stream)["handled_total Internal"] == "1"


def test_durations_are_recorded_if_the_clock_is_set() -> None:
    calls: list[Call] = []
    router = router_of(RpcType.UNARY, lambda call, data: calls.append(call))
    client = MemoryClient(router)
    router.clock = client.clock.time
    client.clock.advance(1)
    client.call(b"")
    client.clock.advance(0.02)
    calls[0].reply(b"")
    [text] = [f.text for f in router.metrics.families(extensive=True) if f.name.endswith("handling_seconds")]
    assert 'le="0.01"} 0\n' in text
    assert 'le="0.025"} 1\n' in text
    assert all(
        "handling" not in family.name or not family.text
        for family in router.metrics.families(extensive=False)
    )


def test_number_of_client_versions_is_limited() -> None:
    method = Method(PATH, RpcType.UNARY, lambda call, data: None)
    metrics = CallMetrics([method])
    for number in range(3 * VERSIONS_MAX):
        metrics.counts(method, f"v{number}").started += 1
    [requests] = [one for one in metrics.families(extensive=False) if "client_requests" in one.name]
    assert len(requests.text.splitlines()) == 2 + VERSIONS_MAX + 1
    assert f'client_api_version="{OTHER_VERSION}",type="unary"}} {2 * VERSIONS_MAX}' in requests.text


@pytest.mark.parametrize("service", ["v3lockpb.Lock", "v3electionpb.Election"])
def test_metrics_of_lock_and_election_appear_with_their_first_call(service: str) -> None:
    method = Method(f"/{service}/Method", RpcType.UNARY, lambda call, data: None)
    metrics = CallMetrics([method])
    assert service not in "".join(family.text for family in metrics.families(extensive=True))
    metrics.counts(method, None).started += 1
    assert service in "".join(family.text for family in metrics.families(extensive=True))
