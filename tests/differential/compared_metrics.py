"""Which metrics of etcd and etcdpy are compared, and the requests that move them."""

from typing import TYPE_CHECKING

from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client, Refusal, WatchStream

if TYPE_CHECKING:
    from tests.support.scrape import Labels, Scrape

ETCD_ONLY = {
    "go_": "metrics of the Go runtime",
    "etcd_grpc_proxy_": "metrics of etcd's grpc-proxy, which are always zero in a server",
}
ETCDPY_ONLY = {
    "etcdpy_": "metrics of limits that etcd does not have",
    "etcd_debugging_mvcc_range_total": "etcd 3.5 has it",
}
LATER_GATE = ("name", "NonBlockingDefrag")  # of etcd 3.8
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


def metric_types(page: Scrape, ignored_prefixes: dict[str, str]) -> set[tuple[str, str, str]]:
    """Return names, types and help texts of all metrics."""
    found = {(name, kind, page.helps[name]) for name, kind in page.types.items()}
    return {metric for metric in found if not metric[0].startswith(tuple(ignored_prefixes))}


def series_labels(page: Scrape, ignored_prefixes: dict[str, str]) -> set[tuple[str, Labels]]:
    """Return names and labels of all series, including the buckets of histograms."""
    return {
        (name, labels)
        for name, labels in page.values
        if not name.startswith(tuple(ignored_prefixes)) and LATER_GATE not in labels
    }


def comparable_values(page: Scrape) -> dict[tuple[str, Labels], float]:
    """Return all values that do not depend on time or on the database."""
    ignored_prefixes = (*ETCD_ONLY, *ETCDPY_ONLY, *DIFFERENT_LABELS, *DIFFERENT_VALUES)
    endings = ("_bucket", "_seconds_sum", "_milliseconds_sum")
    return {
        (name, labels): value
        for (name, labels), value in page.values.items()
        if not name.startswith(ignored_prefixes) and not name.endswith(endings) and LATER_GATE not in labels
    }
