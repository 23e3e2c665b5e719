"""`/metrics` of a leader and a follower in clusters of etcd and etcdpy are equal after the same requests.

The tests replace member ids in labels by the roles of the members.
"""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.differential.compared_metrics import (
    CLUSTER_DASHBOARDS,
    DASHBOARDS,
    ETCD_ONLY,
    ETCDPY_ONLY,
    comparable_values,
    metric_types,
    run_requests,
    series_labels,
    watch_events,
)
from tests.support.client import Client, Refusal
from tests.support.quorum import MixedCluster
from tests.support.scrape import Labels, Scrape, scrape
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from pathlib import Path

    from etcdpy.testing.cluster import ClusterMember
    from tests.support.programs import Kind

pytestmark = pytest.mark.release


LEADER, FOLLOWER, OTHER, LEARNER = "leader", "follower", "other", "learner"
ROLES = (LEADER, FOLLOWER)
# A second election in either cluster would change its roles and counters.
FLAGS = ("--metrics=extensive", "--strict-reconfig-check=false", "--election-timeout=5000")
ROUND_TRIPS = "etcd_network_peer_round_trip_time_seconds"
TIME_DEPENDENT = dict.fromkeys(
    (
        "etcd_cluster_version",
        "etcd_network_peer_sent_failures_total",
        "etcd_network_peer_received_failures_total",
        "etcd_network_disconnected_peers_total",
        "etcd_server_heartbeat_send_failures_total",
        "etcd_server_slow_apply_total",
        "etcd_server_slow_read_indexes_total",
    ),
    "depends on the start order of the members and on the load of the machine",
)
DIFFERENT_LABELS = {"etcd_server_go_version": "the label is the version of the language"}
DIFFERENT_VALUES = {
    "etcd_mvcc_txn_total": "etcd executes the reads of a Txn only on the member that received it",
    "etcd_mvcc_range_total": "see etcd_mvcc_txn_total; also, the test polls until a member has caught up",
    "etcd_network_client_grpc_received_bytes_total": "the test polls until a member has caught up",
    "etcd_network_peer_": "heartbeats and probes depend on time",
    "etcd_server_client_requests_total": "the test polls until a member has caught up",
    "etcd_server_health_success": "the test polls until a member is healthy",
    "etcd_server_range_duration_seconds": "the test polls until a member has caught up",
    "promhttp_metric_handler_requests_total": "the test polls until round trips have been measured",
}


@dataclass
class ClusterMetrics:
    """Metrics of one cluster."""

    pages: dict[str, Scrape]
    """Metrics by role of the member."""


def change_members(leader: Client, voter: int) -> int:
    """Add a learner that never starts, and try promotions that fail. Return the id of the learner."""
    request = pb.MemberAddRequest(peerURLs=["http://127.0.0.1:9"], isLearner=True)
    learner = leader.ask(request, pb.MemberAddResponse).member.ID
    leader.put(b"k")  # etcd ignores a membership change while the previous one is still in progress
    for identity in (5, learner, voter):
        refused = leader.outcome(pb.MemberPromoteRequest(ID=identity))
        assert isinstance(refused, Refusal)
    return learner


def replace_ids_by_roles(page: Scrape, roles: dict[str, str]) -> Scrape:
    def renamed(labels: Labels) -> Labels:
        return tuple((name, roles.get(value, value)) for name, value in labels)

    values = {(name, renamed(labels)): value for (name, labels), value in page.values.items()}
    return Scrape(page.types, page.helps, values)


def collect_metrics(kind: Kind, directory: Path) -> ClusterMetrics:
    with MixedCluster(directory, [kind] * 3, FLAGS) as cluster:
        leader = cluster.leader()
        follower, other = (member for member in cluster.members if member is not leader)
        members = {LEADER: leader, FOLLOWER: follower, OTHER: other}
        ids = {cluster.id_of(member): role for role, member in members.items()}
        with Client(leader.endpoint) as first, Client(follower.endpoint) as second:
            run_requests(second)
            watched = watch_events(second)
            voter = next(identity for identity, role in ids.items() if role == FOLLOWER)
            ids[change_members(first, voter)] = LEARNER
            watch_events(first, watched)
            cluster.wait_for_revision(first.revision())
            # Members measure round trips with probes every few seconds.
            for role in ROLES:
                peers = {
                    f"{identity:x}" for identity, its_role in ids.items() if its_role not in (role, LEARNER)
                }
                eventually(lambda: peers <= measured_peers(members[role]))  # noqa: B023
                eventually(lambda: has_link_heartbeat(members[role]))  # noqa: B023
            names = {f"{identity:x}": role for identity, role in ids.items()}
            return ClusterMetrics(
                {role: replace_ids_by_roles(scrape(members[role].endpoint), names) for role in ROLES}
            )


def has_link_heartbeat(member: ClusterMember) -> bool:
    """Return whether a link heartbeat has arrived, whose bytes are counted for the id 0."""
    return (("From", "0"),) in scrape(member.endpoint).all_of("etcd_network_peer_received_bytes_total")


def measured_peers(member: ClusterMember) -> set[str]:
    """Return the ids of the members whose round-trip time this member has measured."""
    return {dict(labels)["To"] for labels in scrape(member.endpoint).all_of(f"{ROUND_TRIPS}_count")}


@pytest.fixture(scope="module")
def clusters(
    reference: Kind, candidate: Kind, tmp_path_factory: pytest.TempPathFactory
) -> tuple[ClusterMetrics, ClusterMetrics]:
    kinds = (reference, candidate)
    directories = [tmp_path_factory.mktemp(kind.name) for kind in kinds]  # `mktemp` is not thread-safe
    with ThreadPoolExecutor(2) as pool:
        theirs, ours = pool.map(collect_metrics, kinds, directories)
    return theirs, ours


@pytest.fixture(params=ROLES)
def pages(
    request: pytest.FixtureRequest, clusters: tuple[ClusterMetrics, ClusterMetrics]
) -> tuple[Scrape, Scrape]:
    theirs, ours = clusters
    return theirs.pages[request.param], ours.pages[request.param]


def test_metric_names_types_and_help_are_equal(pages: tuple[Scrape, Scrape]) -> None:
    theirs, ours = pages
    assert metric_types(theirs, ETCD_ONLY | TIME_DEPENDENT) == metric_types(
        ours, ETCDPY_ONLY | TIME_DEPENDENT
    )


def test_series_are_equal(pages: tuple[Scrape, Scrape]) -> None:
    """This includes the labels of peers, methods, codes, reasons and histogram buckets."""
    theirs, ours = (
        {
            one
            for one in series_labels(page, only | DIFFERENT_LABELS | TIME_DEPENDENT)
            if not (is_estimated_by_etcd(*one) or depends_on_elections(*one))
        }
        for page, only in zip(pages, (ETCD_ONLY, ETCDPY_ONLY), strict=True)
    )
    assert theirs == ours


def depends_on_elections(name: str, labels: Labels) -> bool:
    """Return whether a series counts bytes between followers.

    These are votes, so they depend on the elections.
    """
    return (
        name.startswith("etcd_network_peer_")
        and name.endswith("_bytes_total")
        and OTHER in dict(labels).values()
    )


def is_estimated_by_etcd(name: str, labels: Labels) -> bool:
    """Return whether a series has round trips to the learner, for which etcd counts 0 s every 5 s."""
    return name.startswith(ROUND_TRIPS) and ("To", LEARNER) in labels


def test_values_of_members_are_equal(pages: tuple[Scrape, Scrape]) -> None:
    theirs, ours = (
        {
            (name, labels): value
            for (name, labels), value in comparable_values(page).items()
            if not (
                name.startswith((*TIME_DEPENDENT, *DIFFERENT_VALUES))
                or is_repeated_by_test(labels)
                or is_estimated_by_etcd(name, labels)
            )
        }
        for page in pages
    )
    assert {one: (theirs[one], ours[one]) for one in theirs if theirs[one] != ours[one]} == {}


def is_repeated_by_test(labels: Labels) -> bool:
    """Return whether the series counts calls that the test repeats until a condition holds."""
    values = dict(labels)
    return values.get("grpc_method", values.get("type")) in ("Status", "Range", "MemberList")


def test_reasons_of_failed_promotions(clusters: tuple[ClusterMetrics, ClusterMetrics]) -> None:
    reasons = {
        "membership: ID not found",
        "membership: can only promote a learner member",
        "etcdserver: can only promote a learner member which is in sync with leader",
    }
    for cluster in clusters:
        found = cluster.pages[LEADER].all_of("etcd_server_learner_promote_failures")
        assert {dict(labels)["Reason"] for labels in found} == reasons


def test_metrics_of_dashboards_and_alerts_exist(pages: tuple[Scrape, Scrape]) -> None:
    names = {name for name, _ in pages[1].values}
    assert [name for name in (*DASHBOARDS, *CLUSTER_DASHBOARDS) if name not in names] == []
