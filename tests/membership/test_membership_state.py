"""What a membership reports to its observer, to Raft and in a snapshot, and which quorums it accepts."""

import json
from itertools import combinations, product
from unittest.mock import Mock, call

import pytest

from etcdpy.raft.messages import ConfState
from etcdpy.state.cluster.member import (
    MalformedMember,
    MemberRecord,
    decode_context,
    decode_member,
    decode_members,
)
from etcdpy.state.cluster.membership import MemberExists, Membership
from etcdpy.state.cluster.v2_format import (
    ClusterState,
    MalformedStore,
    decode_request,
    dump_store,
    load_store,
    store_json,
)
from etcdpy.state.cluster.version import Version, decide_cluster_version
from tests.membership.changes import add, membership_of, promote
from tests.support.memory_buckets import MemoryBuckets


def test_the_observer_sees_only_applied_changes(buckets: MemoryBuckets) -> None:
    membership = Membership(buckets)
    membership.observer = observer = Mock()
    membership.apply(add(1))
    with pytest.raises(MemberExists):
        membership.apply(add(1))
    membership.publish_attributes(2, "b", [])
    membership.publish_attributes(1, "a", [])
    membership.set_cluster_version("3.6.0")
    assert observer.mock_calls == [
        call.configuration_changed(add(1)),
        call.attributes_published(1),
        call.version_changed(),
    ]


@pytest.mark.parametrize("size", range(1, 7))
def test_started_voters_must_be_a_majority_after_a_change(size: int) -> None:
    for started in range(size + 1):
        membership = membership_of(MemoryBuckets(), "a" * started + "-" * (size - started))
        membership.apply(add(9, learner=True, name="started"))
        assert membership.conf_state() == ConfState([*range(1, size + 1)], [9])
        assert membership.can_add_voter() == (2 * started > size + 1 or started == size == 1)
        assert membership.can_promote() == (2 * (started + 1) > size + 1)
        for id_ in (1, size):
            assert membership.can_remove_voter(id_) == (2 * (started - (id_ <= started)) > size - 1)


def test_a_snapshot_without_a_version_keeps_the_version_and_the_downgrade(buckets: MemoryBuckets) -> None:
    membership = membership_of(buckets, "ab")
    membership.set_cluster_version("3.6.0")
    membership.set_downgrade("3.5.0")
    members = {2: MemberRecord(2, ("http://new:1",))}
    membership.replace(ClusterState(members))
    for one in (membership, Membership(buckets)):
        assert one.state() == ClusterState(members, frozenset(), Version(3, 6))
        assert one.downgrade_target == Version(3, 5)


def test_a_dump_omits_empty_attributes() -> None:
    for name, urls in product(["", "a"], [[], ["http://c:1"]]):
        state = ClusterState({1: MemberRecord(1, ("http://a:1",), name, tuple(urls))})
        assert load_store(dump_store(state)) == state
        (members,) = json.loads(dump_store(state))["Root"]["Children"]["0"]["Children"].values()
        leaf = members["Children"]["1"]["Children"].get("attributes")
        fields = {key: value for key, value in [("name", name), ("clientURLs", urls)] if value}
        assert (leaf and json.loads(leaf["Value"])) == (fields or None)


def test_a_dump_has_the_index_and_the_events_of_the_v2_store() -> None:
    dump = json.loads(store_json(ClusterState(), {}, 7, {"EventHistory": None}))
    del dump["Root"]
    assert dump == {"WatcherHub": {"EventHistory": None}, "CurrentIndex": 7, "CurrentVersion": 2}
    dump = json.loads(dump_store(ClusterState()))
    assert "WatcherHub" not in dump
    assert dump["Root"]["CreatedIndex"] == dump["Root"]["ModifiedIndex"] == dump["CurrentIndex"]


@pytest.mark.parametrize("children", [[1], {"version": 1}, {"version": {"Value": 1}}, {"members": 1}])
def test_a_dump_with_wrong_types_is_refused(children: object) -> None:
    with pytest.raises(MalformedStore):
        load_store(json.dumps({"Root": {"Children": {"0": {"Children": children}}}}).encode())


@pytest.mark.parametrize(
    ("method", "path", "value", "reason"),
    [
        ("DELETE", "/0/version", "3.5.0", "no meaning"),
        ("DELETE", "/0/members/1/attributes", "{}", "no meaning"),
        ("PUT", "/1/members/1/attributes", "{}", "no meaning"),
        ("PUT", "/0/members/1/raftAttributes", "{}", "no meaning"),
        ("PUT", "/0/version", "3", "dotted-tri"),
    ],
)
def test_other_v2_requests_change_no_member(method: str, path: str, value: str, reason: str) -> None:
    with pytest.raises(MalformedStore, match=reason):
        decode_request(method, path, value)


def test_json_with_wrong_types_is_refused_and_null_is_a_missing_field() -> None:
    for decode, data in [
        (decode_context, b'{"isPromote":1}'),
        (decode_members, b"[1]"),
        (decode_members, b"1"),
        (decode_member, b'{"peerURLs":["a",1]}'),
    ]:
        with pytest.raises(MalformedMember):
            decode(data)
    assert decode_member(b'{"id":null,"name":null,"isLearner":null}') == MemberRecord(0)


def test_versions_are_strictly_ordered() -> None:
    texts = ["2.9.0", "3.0.0-2", "3.0.0-10", "3.0.0-a", "3.0.0-a.1", "3.0.0", "3.0.1", "3.1.0", "4.0.0"]
    for older, newer in combinations(map(Version.parse, texts), 2):
        assert (older < newer, newer < older, older < Version.parse(str(older))) == (True, False, False)
    assert Version(3, 0).previous_minor is None


@pytest.mark.parametrize(
    ("current", "minimum", "expected"), [(6, 6, Version(3, 5)), (7, 6, None), (6, 7, None), (5, 6, None)]
)
def test_a_downgrade_is_one_step_below_the_cluster_and_its_oldest_member(
    current: int, minimum: int, expected: Version | None
) -> None:
    assert decide_cluster_version(Version(3, current), Version(3, minimum), Version(3, 5, 2)) == expected


def test_a_learner_keeps_its_attributes_in_a_dump_and_at_its_promotion(buckets: MemoryBuckets) -> None:
    membership = Membership(buckets)
    learner = membership.apply(add(2**64 - 1, learner=True, url="http://a:1", name="a"))
    assert load_store(dump_store(membership.state())) == membership.state()
    assert membership.apply(promote(learner.id)) == MemberRecord(learner.id, ("http://a:1",), "a")
