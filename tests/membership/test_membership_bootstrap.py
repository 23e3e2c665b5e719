"""Creating a new cluster from flags, and joining a running one."""

from dataclasses import replace

import pytest

from etcdpy.raft.messages import ConfChangeType
from etcdpy.state.cluster.bootstrap import (
    BootstrapError,
    check_advertised_urls,
    check_not_bootstrapped,
    initial_conf_changes,
    join_cluster,
    new_cluster,
)
from etcdpy.state.cluster.founding import FoundingReport, Stage
from etcdpy.state.cluster.member import MemberRecord, decode_context
from etcdpy.state.cluster.urls import parse_initial_cluster

THREE = ",".join(f"n{number}=http://10.0.0.{number}:2380" for number in (1, 2, 3))


def test_new_cluster_has_the_ids_and_first_entries_of_etcd() -> None:
    cluster = new_cluster(parse_initial_cluster(THREE), "etcd-cluster", "n2")
    assert f"{cluster.id:x}" == "cd11e86392339c47"
    ids = [member.id for member in cluster.members]
    assert ids == sorted(ids)
    assert cluster.local.peer_urls == ("http://10.0.0.2:2380",)
    assert len(cluster.others) == 2
    changes = initial_conf_changes(reversed(cluster.members))
    assert [change.node_id for change in changes] == ids
    assert {change.type for change in changes} == {ConfChangeType.ADD_NODE}
    assert [decode_context(change.context).member for change in changes] == list(cluster.members)


@pytest.mark.parametrize(
    ("text", "name", "message"),
    [
        (THREE, "n4", 'couldn\'t find local name "n4" in the initial cluster configuration'),
        (
            "a=http://10.0.0.1:1,b=http://10.0.0.1:1",
            "a",
            "initial cluster a=http://10.0.0.1:1,b=http://10.0.0.1:1 has duplicate url",
        ),
        (
            "a=http://10.0.0.1:1,a=http://10.0.0.1:1",
            "a",
            "initial cluster a=http://10.0.0.1:1,a=http://10.0.0.1:1 has duplicate url",
        ),
    ],
)
def test_invalid_initial_clusters_are_refused(text: str, name: str, message: str) -> None:
    with pytest.raises(BootstrapError) as caught:
        new_cluster(parse_initial_cluster(text), "t", name)
    assert str(caught.value) == message
    with pytest.raises(BootstrapError) as caught:
        join_cluster(parse_initial_cluster(text), name, 1, [])
    assert str(caught.value) == message


def test_joining_takes_ids_from_the_cluster_and_names_from_the_flags() -> None:
    running = [
        MemberRecord(7, ("http://10.0.0.2:2380",), "old", ("http://c:1",)),
        MemberRecord(3, ("http://10.0.0.3:2380",)),
        MemberRecord(5, ("http://10.0.0.1:2380",), is_learner=True),
    ]
    cluster = join_cluster(parse_initial_cluster(THREE), "n3", 99, running)
    assert cluster.id == 99
    assert [(member.id, member.name) for member in cluster.members] == [(3, "n3"), (5, "n1"), (7, "n2")]
    assert cluster.local.id == 3
    assert cluster.members[1].is_learner


def test_joining_compares_resolved_addresses() -> None:
    urls_by_name = parse_initial_cluster("a=http://a.test:1")
    addresses = {"http://a.test:1": "http://192.0.2.1:1"}
    running = [MemberRecord(7, ("http://192.0.2.1:1",))]
    with pytest.raises(BootstrapError, match="unmatched member while checking PeerURLs"):
        join_cluster(urls_by_name, "a", 1, running)
    assert join_cluster(urls_by_name, "a", 1, running, lambda url: addresses.get(url, url)).local.id == 7


def test_joining_a_cluster_with_other_members_is_refused() -> None:
    with pytest.raises(BootstrapError, match=r"error validating peerURLs .*: member count is unequal"):
        join_cluster(parse_initial_cluster(THREE), "n1", 1, [MemberRecord(1, ("http://10.0.0.1:2380",))])


ADVERTISED, LISTED = "http://localhost:2380", "http://127.0.0.1:2381"


def test_advertised_urls_must_be_in_the_initial_cluster() -> None:
    check_advertised_urls([ADVERTISED], {"a": [ADVERTISED]}, "a")
    with pytest.raises(BootstrapError) as caught:
        check_advertised_urls([ADVERTISED], {"a": [LISTED]}, "a")
    assert str(caught.value) == (
        f"--initial-cluster has a={LISTED} but missing from --initial-advertise-peer-urls={ADVERTISED} "
        f'(resolved urls: "{ADVERTISED}" != "{LISTED}")'
    )
    with pytest.raises(BootstrapError) as caught:
        check_advertised_urls([ADVERTISED, LISTED], {"a": [ADVERTISED]}, "a")
    assert str(caught.value) == (
        f"--initial-advertise-peer-urls has {LISTED} but missing from --initial-cluster=a={ADVERTISED}"
    )


def test_member_that_has_lost_its_data_is_refused() -> None:
    local = new_cluster(parse_initial_cluster(THREE), "t", "n1").local
    check_not_bootstrapped(local, [local])
    with pytest.raises(BootstrapError, match=f"^member {local.id:x} has already been bootstrapped$"):
        check_not_bootstrapped(local, [replace(local, client_urls=("http://c:1",))])


def test_other_members_may_have_started_before() -> None:
    cluster = new_cluster(parse_initial_cluster(THREE), "t", "n1")
    assert {member.name for member in cluster.others} == {"n2", "n3"}
    check_not_bootstrapped(cluster.local, [replace(cluster.others[0], client_urls=("http://c:1",))])


@pytest.mark.parametrize("name", ["n1", "n2", "n3"])
def test_each_member_finds_itself(name: str) -> None:
    cluster = new_cluster(parse_initial_cluster(THREE), "t", name)
    assert cluster.local.name == name
    assert join_cluster(parse_initial_cluster(THREE), name, cluster.id, iter(cluster.members)) == cluster


def test_two_running_members_cannot_match_one_name() -> None:
    running = [MemberRecord(1, ("http://a:1",)), MemberRecord(2, ("http://A:1",))]
    with pytest.raises(BootstrapError, match="unmatched member"):
        join_cluster(parse_initial_cluster("a=http://a:1,b=http://b:1"), "a", 1, running, str.lower)


def test_a_repeated_advertised_url_is_refused() -> None:
    with pytest.raises(BootstrapError, match=f"^failed to resolve {LISTED},{LISTED},{ADVERTISED} to match"):
        check_advertised_urls([LISTED, ADVERTISED, LISTED], {"a": [ADVERTISED, LISTED]}, "a")


@pytest.mark.parametrize("was_called", [False, True])
def test_only_a_valid_founding_report_shows_that_a_peer_has_no_data(was_called: bool) -> None:
    report = FoundingReport(Stage.EMPTY, 1, 2, ("http://c:1",), "process", was_called)
    assert FoundingReport.from_response(200, report.encode()) == report
    for status, body in [(404, report.encode()), (200, b"<html>"), (200, b'{"stage":"empty"}')]:
        assert FoundingReport.from_response(status, body) == FoundingReport(Stage.USED)
