"""After the same requests, `/metrics` of etcd and etcdpy are equal: names, types, help texts, labels, values.

The tables in `compared_metrics.py` list the exceptions with their reasons.
"""

from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import election_pb2, lock_pb2
from etcdpy.proto import rpc_pb2 as pb
from tests.differential.compared_metrics import (
    DASHBOARDS,
    DIFFERENT_LABELS,
    DIFFERENT_VALUES,
    ETCD_ONLY,
    ETCDPY_ONLY,
    comparable_values,
    metric_types,
    run_requests,
    series_labels,
    watch_events,
)
from tests.support.client import Client, Refusal
from tests.support.scrape import Scrape, fetch, scrape
from tests.support.server import pair

if TYPE_CHECKING:
    from collections.abc import Iterator

    from google.protobuf.message import Message

    from tests.support.programs import Kind

pytestmark = pytest.mark.land

PROPOSAL_DIFFERENCE_MAX = 4
"""Members also propose their attributes and the cluster version, and may repeat these proposals."""


OTHER_REQUESTS: tuple[Message, ...] = (
    pb.RangeRequest(key=b"a", revision=2),
    pb.RangeRequest(),
    pb.TxnRequest(success=[pb.RequestOp(request_range=pb.RangeRequest(key=b"a", revision=2))]),
    pb.TxnRequest(compare=[pb.Compare(key=b"a", range_end=b"b", target=pb.Compare.VERSION)]),
    pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest(key=b"a"))] * 2),
    pb.PutRequest(key=b"a", lease=4711),
    pb.PutRequest(key=b"a", value=b"x" * 1_572_864),
    pb.CompactionRequest(revision=2),
    pb.CompactionRequest(revision=1_000_000),
    pb.LeaseTimeToLiveRequest(ID=72, keys=True),
    pb.LeaseTimeToLiveRequest(ID=99),
    pb.LeaseLeasesRequest(),
    pb.LeaseGrantRequest(ID=72, TTL=10),
    pb.LeaseGrantRequest(TTL=600),
    lock_pb2.LockRequest(name=b"lock", lease=72),
    election_pb2.CampaignRequest(name=b"election", lease=72),
    pb.AlarmRequest(),
    pb.HashKVRequest(),
    pb.HashRequest(),
    pb.DefragmentRequest(),
    pb.MoveLeaderRequest(targetID=5),
    pb.DowngradeRequest(version="3.6"),
    pb.DowngradeRequest(action=pb.DowngradeRequest.CANCEL),
    pb.MemberRemoveRequest(ID=5),
    pb.MemberUpdateRequest(ID=5, peerURLs=["http://127.0.0.1:1"]),
    pb.MemberPromoteRequest(ID=5),
    pb.AuthStatusRequest(),
    pb.AuthEnableRequest(),
    pb.AuthDisableRequest(),
    pb.AuthenticateRequest(name="user", password="one"),
    pb.AuthUserAddRequest(name="user", password="one"),
    pb.AuthUserGetRequest(name="user"),
    pb.AuthUserGetRequest(name="nobody"),
    pb.AuthUserListRequest(),
    pb.AuthUserChangePasswordRequest(name="user", password="two"),
    pb.AuthRoleAddRequest(name="role"),
    pb.AuthRoleGetRequest(role="role"),
    pb.AuthRoleListRequest(),
    pb.AuthRoleGrantPermissionRequest(name="role", perm={"key": b"a"}),
    pb.AuthUserGrantRoleRequest(user="user", role="role"),
    pb.AuthRoleRevokePermissionRequest(role="role", key=b"a"),
    pb.AuthUserRevokeRoleRequest(name="user", role="role"),
    pb.AuthRoleDeleteRequest(role="role"),
    pb.AuthUserDeleteRequest(name="user"),
)
"""One request of each other kind. Some of them fail."""
HTTP_PATHS = (
    "/health",
    "/health?serializable=true",
    "/livez",
    "/readyz",
    "/readyz/linearizable_read",
    "/version",
)


def stream_ranges(client: Client) -> None:
    """Read a range of three keys with RangeStream: all keys, their number, and the first one."""
    for fields in ({}, {"count_only": True}, {"limit": 1}):
        request = pb.RangeRequest(key=b"leased", range_end=b"z", **fields)
        answer = client.stream("/etcdserverpb.KV/RangeStream", request, pb.RangeStreamResponse)
        assert not isinstance(answer, Refusal)


def receive_all_watch_responses(client: Client) -> None:
    """Receive each kind of watch response, and close the stream."""
    stream = client.watch_stream()
    revision = client.put(b"p").header.revision

    def responses(count: int) -> bool:
        return stream.wait(lambda: len(stream.responses) == count)

    stream.create(key=b"p")
    assert responses(1)
    stream.create(key=b"b", range_end=b"a")  # refused
    assert responses(2)
    client.put(b"p")
    assert responses(3)
    stream.progress()
    assert responses(4)
    stream.cancel_watch(0)
    assert responses(5)
    stream.create(key=b"p", start_revision=revision)  # created, and two events
    assert responses(7)
    stream.create(key=b"p", start_revision=1)  # created, and cancelled because of the compaction
    assert responses(9)
    stream.close()


def proposal_difference(theirs: Scrape, ours: Scrape) -> float:
    name = "etcd_server_proposals_committed_total"
    return abs(theirs.value(name) - ours.value(name))


@pytest.fixture(scope="module", params=["basic", "extensive"])
def pages(
    request: pytest.FixtureRequest,
    reference: Kind,
    candidate: Kind,
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[tuple[Scrape, Scrape]]:
    """The metrics of an etcd and an etcdpy member after the same requests, with two open watches."""
    directory = tmp_path_factory.mktemp(request.param)
    with pair(reference, candidate, directory, [f"--metrics={request.param}"]) as servers:
        found = []
        for server in servers:
            with Client(server.endpoint) as client:
                run_requests(client)
                watch_events(client)
                stream_ranges(client)
                for message in OTHER_REQUESTS:
                    client.outcome(message)
                assert not isinstance(client.snapshot(), Refusal)
                receive_all_watch_responses(client)
                for path in HTTP_PATHS:
                    fetch(server.endpoint, path)
                found.append(scrape(server.endpoint))
        yield found[0], found[1]


@pytest.mark.release
def test_metric_names_types_and_help_are_equal(pages: tuple[Scrape, Scrape]) -> None:
    theirs, ours = pages
    assert metric_types(theirs, ETCD_ONLY) == metric_types(ours, ETCDPY_ONLY)


@pytest.mark.release
def test_series_are_equal(pages: tuple[Scrape, Scrape]) -> None:
    theirs, ours = pages
    assert theirs.label_names() - ours.label_names() == {
        label for label in theirs.label_names() if label[0].startswith(tuple(ETCD_ONLY))
    }
    assert series_labels(theirs, ETCD_ONLY | DIFFERENT_LABELS) == series_labels(
        ours, ETCDPY_ONLY | DIFFERENT_LABELS
    )


def test_values_are_equal(pages: tuple[Scrape, Scrape]) -> None:
    theirs, ours = map(comparable_values, pages)
    different = {name: (theirs[name], ours[name]) for name in theirs if theirs[name] != ours[name]}
    assert different == {}
    assert pages[1].value("etcd_debugging_lease_renewed_total") == 1
    assert proposal_difference(*pages) <= PROPOSAL_DIFFERENCE_MAX
    for ending in ("seconds_count", "per_event_seconds_count"):
        name = f"etcd_debugging_server_watch_send_loop_watch_stream_duration_{ending}"
        # Two watches begin in the past, so their responses may be early.
        assert 8 <= pages[0].value(name) <= pages[1].value(name) == 10


def test_every_exception_is_needed(pages: tuple[Scrape, Scrape]) -> None:
    theirs, ours = pages
    for prefix in (*ETCD_ONLY, *DIFFERENT_LABELS, *DIFFERENT_VALUES):
        assert any(name.startswith(prefix) for name in theirs.types), prefix
    for prefix in ETCD_ONLY:
        assert not any(name.startswith(prefix) for name in ours.types), prefix
    for prefix in ETCDPY_ONLY:
        assert not any(name.startswith(prefix) for name in theirs.types), prefix


def test_requests_are_counted(pages: tuple[Scrape, Scrape]) -> None:
    _, ours = pages
    assert ours.value("etcd_mvcc_put_total") >= 25
    assert ours.value("etcd_debugging_mvcc_watcher_total") == 2
    assert ours.value("etcd_debugging_mvcc_watch_stream_total") == 1
    assert ours.value("etcd_debugging_lease_granted_total") >= 3
    left = {"grpc_type": "bidi_stream", "grpc_service": "etcdserverpb.Lease", "grpc_method": "LeaseKeepAlive"}
    assert ours.value("grpc_server_handled_total", grpc_code="Canceled", **left) == 1


def test_metrics_of_dashboards_and_alerts_exist(pages: tuple[Scrape, Scrape]) -> None:
    _, ours = pages
    names = {name for name, _ in ours.values}
    assert [name for name in DASHBOARDS if name not in names] == []
    kinds = {dict(labels)["grpc_type"] for labels in ours.all_of("grpc_server_started_total")}
    assert {"unary", "bidi_stream"} <= kinds
    refused = {"grpc_service": "etcdserverpb.KV", "grpc_method": "Put", "grpc_code": "InvalidArgument"}
    assert ours.value("grpc_server_handled_total", grpc_type="unary", **refused) >= 1
