"""After the same requests, `/metrics` of etcd and etcdpy are equal: names, types, help texts, labels, values.

The tables below list the exceptions with their reasons.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import election_pb2, lock_pb2
from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client, Refusal, WatchStream
from tests.support.scrape import Labels, Scrape, fetch, scrape
from tests.support.server import pair

if TYPE_CHECKING:
    from collections.abc import Iterator

    from google.protobuf.message import Message

    from tests.support.programs import Kind

ETCD_ONLY = {
    "go_": "metrics of the Go runtime",
    "etcd_grpc_proxy_": "metrics of etcd's grpc-proxy, which are always zero in a server",
}
ETCDPY_ONLY = {
    "etcdpy_": "metrics of limits that etcd does not have",
    "etcd_debugging_mvcc_range_total": "deprecated",
    "etcd_debugging_store_reads_total": "deprecated",
    "etcd_debugging_store_writes_total": "deprecated",
}
DIFFERENT_LABELS = {
    "etcd_server_go_version": "the label is the version of the language",
    "etcd_server_id": "the label is the id of the server",
    "etcd_network_known_peers": "the labels are ids of servers",
}
DIFFERENT_VALUES = {
    "etcd_debugging_disk_backend_commit_": "commits depend on time and on the database",
    "etcd_debugging_lease_renewed_total": "etcd sometimes renews the lease of a Lock or Campaign call",
    "etcd_debugging_mvcc_db_compaction_last": "a time",
    "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds": "the steps of a compaction differ",
    "etcd_debugging_server_watch_send_loop_watch_stream_": (
        "etcd does not count a response that was ready before the creation of its watch was sent"
    ),
    "etcd_disk_backend_commit_duration_seconds": "commits depend on time",
    "etcd_disk_wal_": "etcd writes each batch in two steps, and batches depend on time",
    "etcd_mvcc_db_": "the databases differ",
    "etcd_network_client_grpc_sent_bytes_total": "the size of a snapshot depends on the database",
    "etcd_server_proposals_applied_total": "see PROPOSAL_DIFFERENCE_MAX",
    "etcd_server_proposals_committed_total": "see PROPOSAL_DIFFERENCE_MAX",
    "etcd_server_heartbeat_send_failures_total": "depends on the load of the machine",
    "etcd_server_slow_apply_total": "depends on the load of the machine",
    "etcd_server_slow_read_indexes_total": "depends on the load of the machine",
    "os_fd_": "depends on the process",
    "process_": "depends on the process",
}
PROPOSAL_DIFFERENCE_MAX = 4
"""Members also propose their attributes and the cluster version, and may repeat these proposals."""
DASHBOARDS = (
    *("etcd_server_has_leader", "etcd_server_is_leader", "etcd_server_leader_changes_seen_total"),
    *("etcd_server_proposals_failed_total", "etcd_server_proposals_pending"),
    *("etcd_server_proposals_committed_total", "etcd_server_proposals_applied_total"),
    *("etcd_server_heartbeat_send_failures_total", "etcd_server_slow_apply_total"),
    *("etcd_server_slow_read_indexes_total", "etcd_server_quota_backend_bytes", "etcd_server_version"),
    *("etcd_server_health_success", "etcd_server_health_failures", "etcd_cluster_version"),
    *("etcd_disk_wal_fsync_duration_seconds_bucket", "etcd_disk_wal_fsync_duration_seconds_sum"),
    *("etcd_disk_backend_commit_duration_seconds_bucket", "etcd_disk_backend_commit_duration_seconds_sum"),
    *("etcd_mvcc_db_total_size_in_bytes", "etcd_mvcc_db_total_size_in_use_in_bytes"),
    "etcd_debugging_mvcc_keys_total",
    *("etcd_debugging_mvcc_watcher_total", "etcd_debugging_mvcc_slow_watcher_total"),
    *("etcd_debugging_snap_save_total_duration_seconds_sum", "etcd_debugging_mvcc_events_total"),
    *("etcd_network_client_grpc_received_bytes_total", "etcd_network_client_grpc_sent_bytes_total"),
    *("grpc_server_started_total", "grpc_server_handled_total"),
    *("process_resident_memory_bytes", "process_cpu_seconds_total", "process_open_fds", "process_max_fds"),
    *("process_start_time_seconds", "process_virtual_memory_bytes"),
)
"""Metrics used by the dashboards and alert rules of the etcd project."""
CLUSTER_DASHBOARDS = (
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_sent_bytes_total",
    "etcd_network_peer_round_trip_time_seconds_bucket",
    "etcd_network_active_peers",
)
"""Metrics used by the dashboards and alert rules that exist only in clusters."""


def run_requests(client: Client) -> None:
    """Make calls of the most important kinds, including some that fail."""
    for number in range(20):
        client.put(b"key%d" % number, b"value")
        client.range(b"key%d" % number)
    client.range(b"key", b"kez")
    client.range(b"key", b"kez", serializable=True)
    client.delete(b"key0")
    client.delete(b"key1", b"key2")
    client.delete(b"nothing")
    write = [pb.RequestOp(request_put=pb.PutRequest(key=b"a", value=b"1"))]
    read = [pb.RequestOp(request_range=pb.RangeRequest(key=b"a"))]
    for success in (write + read, read, []):
        client.call(pb.TxnRequest(success=success))
    assert isinstance(client.outcome(pb.PutRequest(key=b"")), Refusal)
    assert isinstance(client.outcome(pb.RangeRequest(key=b"a", revision=1_000_000)), Refusal)
    for identity in (71, 72, 73):
        client.call(pb.LeaseGrantRequest(ID=identity, TTL=600))
    client.put(b"leased", lease=71)
    client.keep_alive(72)
    client.call(pb.LeaseRevokeRequest(ID=71))
    assert isinstance(client.outcome(pb.LeaseRevokeRequest(ID=79)), Refusal)
    client.call(pb.CompactionRequest(revision=10, physical=True))
    client.call(pb.StatusRequest())
    client.call(pb.MemberListRequest())


def watch_events(client: Client, *earlier: WatchStream) -> WatchStream:
    """Create two watches on one stream, which stays open, and wait for three events on each.

    The streams of `earlier` calls get these events too.
    """
    stream = client.watch_stream()
    stream.create(key=b"w")
    stream.create(key=b"w", range_end=b"x")
    assert stream.wait(lambda: sum(response.created for response in stream.responses) == 2)
    before = {one: count_events(one) for one in (stream, *earlier)}
    for number in (1, 2, 3):
        client.put(b"w", b"%d" % number)
        # Events that arrive together at a member are sent in one response.
        for one, count in before.items():
            assert one.wait(lambda: count_events(one) == count + 2 * number)  # noqa: B023
    return stream


def count_events(stream: WatchStream) -> int:
    return sum(len(response.events) for response in stream.responses)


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


def metric_types(page: Scrape, ignored_prefixes: dict[str, str]) -> set[tuple[str, str, str]]:
    """Return names, types and help texts of all metrics."""
    found = {(name, kind, page.helps[name]) for name, kind in page.types.items()}
    return {metric for metric in found if not metric[0].startswith(tuple(ignored_prefixes))}


def series_labels(page: Scrape, ignored_prefixes: dict[str, str]) -> set[tuple[str, Labels]]:
    """Return names and labels of all series, including the buckets of histograms."""
    return {(name, labels) for name, labels in page.values if not name.startswith(tuple(ignored_prefixes))}


def comparable_values(page: Scrape) -> dict[tuple[str, Labels], float]:
    """Return all values that do not depend on time or on the database."""
    ignored_prefixes = (*ETCD_ONLY, *ETCDPY_ONLY, *DIFFERENT_LABELS, *DIFFERENT_VALUES)
    endings = ("_bucket", "_seconds_sum", "_milliseconds_sum")
    return {
        (name, labels): value
        for (name, labels), value in page.values.items()
        if not name.startswith(ignored_prefixes) and not name.endswith(endings)
    }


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


def test_metric_names_types_and_help_are_equal(pages: tuple[Scrape, Scrape]) -> None:
    theirs, ours = pages
    assert metric_types(theirs, ETCD_ONLY) == metric_types(ours, ETCDPY_ONLY)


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
