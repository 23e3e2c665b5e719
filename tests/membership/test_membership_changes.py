"""Membership changes: refused and applied ones, and their content in the backend."""

from typing import TYPE_CHECKING

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from etcdpy.raft.messages import ConfChange, ConfChangeType
from etcdpy.state.cluster.bootstrap import new_member
from etcdpy.state.cluster.member import (
    ChangeContext,
    MalformedMember,
    MemberRecord,
    encode_context,
    encode_member,
)
from etcdpy.state.cluster.membership import (
    CorruptMembership,
    MemberExists,
    MemberNotFound,
    MemberNotLearner,
    MemberRemoved,
    Membership,
    MembershipError,
    PeerUrlExists,
    TooManyLearners,
)
from etcdpy.state.cluster.urls import BadUrl
from etcdpy.state.cluster.v2_format import ClusterState, dump_store, load_store
from etcdpy.state.cluster.version import BadVersion, Version
from etcdpy.storage.backend import Backend, Bucket
from tests.membership.changes import add, membership_of, promote, url_of
from tests.support.memory_buckets import MemoryBuckets
from tests.support.tiers import examples

if TYPE_CHECKING:
    from pathlib import Path


def update(id_: int, url: str) -> ConfChange:
    context = encode_context(ChangeContext(MemberRecord(id_, (url,))))
    return ConfChange(ConfChangeType.UPDATE_NODE, id_, context)


def remove(id_: int) -> ConfChange:
    return ConfChange(ConfChangeType.REMOVE_NODE, id_)


@pytest.fixture
def membership(buckets: MemoryBuckets) -> Membership:
    """Voters 1 and 2, which have started, and learner 3, which has not; 9 was removed."""
    membership = Membership(buckets)
    for change in (add(1, name="a"), add(2), add(3, learner=True), add(9), remove(9)):
        membership.apply(change)
    membership.publish_attributes(2, "b", ["http://127.0.0.1:1"])
    return membership


@pytest.mark.parametrize(
    ("change", "error", "text"),
    [
        (add(9), MemberRemoved, "membership: ID removed"),
        (remove(9), MemberRemoved, "membership: ID removed"),
        (add(1, url="http://127.0.0.1:7"), MemberExists, "membership: ID exists"),
        (add(4, url=url_of(1)), PeerUrlExists, "membership: peerURL exists"),
        (add(4, learner=True), TooManyLearners, "membership: too many learner members in cluster"),
        (promote(4), MemberNotFound, "membership: ID not found"),
        (promote(1), MemberNotLearner, "membership: can only promote a learner member"),
        (remove(4), MemberNotFound, "membership: ID not found"),
        (update(4, "http://127.0.0.1:7"), MemberNotFound, "membership: ID not found"),
        (update(1, url_of(2)), PeerUrlExists, "membership: peerURL exists"),
    ],
)
def test_refused_changes_have_the_error_of_etcd_and_no_effect(
    membership: Membership, change: ConfChange, error: type[MembershipError], text: str
) -> None:
    before = membership.state()
    with pytest.raises(error) as caught:
        membership.apply(change)
    assert str(caught.value) == text
    assert membership.state() == before


def test_changes_are_applied_and_stored(membership: Membership, buckets: MemoryBuckets) -> None:
    assert [member.id for member in membership.voters] == [1, 2]
    assert [member.id for member in membership.learners] == [3]
    assert membership.is_removed(9)
    assert 9 not in membership
    membership.apply(promote(3))
    membership.apply(update(3, "http://127.0.0.1:7"))
    membership.apply(update(1, url_of(1)))
    assert membership.get(3) == MemberRecord(3, ("http://127.0.0.1:7",))
    assert membership.apply(remove(1)).name == "a"
    assert [member.id for member in membership.members] == [2, 3]
    assert buckets.rows[Bucket.MEMBERS] == {
        b"2": b'{"id":2,"peerURLs":["http://127.0.0.1:2382"],"name":"b","clientURLs":["http://127.0.0.1:1"]}',
        b"3": b'{"id":3,"peerURLs":["http://127.0.0.1:7"]}',
    }
    assert buckets.rows[Bucket.MEMBERS_REMOVED] == {b"1": b"removed", b"9": b"removed"}


def test_updated_learner_remains_a_learner(membership: Membership) -> None:
    membership.apply(update(3, "http://127.0.0.1:7"))
    assert membership.get(3) == MemberRecord(3, ("http://127.0.0.1:7",), is_learner=True)


def test_learner_limit_is_configurable(buckets: MemoryBuckets) -> None:
    membership = Membership(buckets, learners_max=2)
    for id_ in (1, 2):
        membership.apply(add(id_, learner=True))
    with pytest.raises(TooManyLearners):
        membership.check(add(3, learner=True))


def test_attributes_of_unknown_members_are_ignored(membership: Membership) -> None:
    before = membership.state()
    assert not membership.publish_attributes(9, "x", [])
    assert not membership.publish_attributes(10, "x", [])
    assert membership.state() == before


def test_invalid_utf8_in_a_name_is_replaced(membership: Membership) -> None:
    assert membership.publish_attributes(2, "b\udcff", [])
    assert membership.state().members[2].name == "b\ufffd"


@pytest.mark.parametrize("context", [b"", b"{}", b'{"id":5}', b"[]"])
def test_malformed_changes_are_refused(membership: Membership, context: bytes) -> None:
    with pytest.raises(MalformedMember):
        membership.apply(ConfChange(ConfChangeType.ADD_NODE, 4, context))


@pytest.mark.parametrize(
    ("version", "expected"), [("3.4.0", True), ("3.5.0", True), ("3.6.0", False), ("3.7.0", False)]
)
def test_members_of_3_5_are_possible_up_to_cluster_version_3_5(
    membership: Membership, version: str, expected: bool
) -> None:
    assert membership.may_include_3_5
    membership.set_cluster_version(version)
    assert membership.may_include_3_5 is expected


def test_cluster_version_and_downgrade_are_stored(membership: Membership, buckets: MemoryBuckets) -> None:
    assert membership.cluster_version is None
    membership.set_cluster_version("3.6.0")
    membership.set_downgrade("3.5.0")
    assert buckets.rows[Bucket.CLUSTER] == {
        b"clusterVersion": b"3.6.0",
        b"downgrade": b'{"target-version":"3.5.0","enabled":true}',
    }
    loaded = Membership(buckets)
    assert loaded.cluster_version == Version(3, 6)
    assert loaded.downgrade_target == Version(3, 5)
    membership.set_downgrade(None)
    assert buckets.rows[Bucket.CLUSTER][b"downgrade"] == b'{"target-version":"","enabled":false}'
    assert Membership(buckets).downgrade_target is None
    with pytest.raises(BadVersion):
        membership.set_cluster_version("3")


@pytest.mark.parametrize(
    ("bucket", "key", "value"),
    [
        (Bucket.MEMBERS, b"zz", b"{}"),
        (Bucket.MEMBERS, b"1", b"{"),
        (Bucket.MEMBERS_REMOVED, b"", b""),
        (Bucket.CLUSTER, b"clusterVersion", b"3"),
        (Bucket.CLUSTER, b"downgrade", b"[]"),
        (Bucket.CLUSTER, b"downgrade", b'{"enabled":true}'),
    ],
)
def test_corrupt_buckets_are_refused(
    buckets: MemoryBuckets, bucket: Bucket, key: bytes, value: bytes
) -> None:
    buckets.put(bucket, key, value)
    with pytest.raises(CorruptMembership):
        Membership(buckets)


def test_membership_is_loaded_from_a_backend_on_disk(tmp_path: Path, membership: Membership) -> None:
    membership.set_cluster_version("3.6.0")
    state = membership.state()
    backend = Backend.open(tmp_path / "db", call_soon=lambda call: call())
    Membership(backend).replace(state)
    assert Membership(backend).state() == state
    backend.flush_sync()
    backend.close()
    backend = Backend.open(tmp_path / "db", call_soon=lambda call: call())
    assert Membership(backend).state() == state
    backend.close()


def test_snapshot_replaces_the_membership(membership: Membership, buckets: MemoryBuckets) -> None:
    state = ClusterState({5: MemberRecord(5, (url_of(5),), "e")}, frozenset({1, 9}), Version(3, 5))
    membership.replace(state)
    assert membership.state() == state
    assert Membership(buckets).state() == state
    assert load_store(dump_store(membership.state())) == state


@pytest.mark.parametrize(
    ("names", "can_add", "can_remove_last", "can_promote"),
    [
        ("a", True, False, True),
        ("ab", True, True, True),
        ("a-", False, True, True),
        ("abc", True, True, True),
        ("ab-", False, True, True),
        ("a--", False, False, False),
        ("abc-", True, True, True),
        ("ab--", False, True, True),
    ],
)
def test_changes_of_voters_need_a_quorum_of_started_members(
    buckets: MemoryBuckets, names: str, can_add: bool, can_remove_last: bool, can_promote: bool
) -> None:
    membership = membership_of(buckets, names)
    assert membership.can_add_voter() is can_add
    assert membership.can_remove_voter(len(names)) is can_remove_last
    assert membership.can_promote() is can_promote


def test_new_member_has_the_id_of_etcd_and_sorted_urls() -> None:
    member = new_member(["http://10.0.0.2:2380", "http://10.0.0.1:2380"], 1_700_000_000, is_learner=True)
    assert member.peer_urls == ("http://10.0.0.1:2380", "http://10.0.0.2:2380")
    assert format(member.id, "x") == "110e931718b7c063"
    assert member.is_learner
    with pytest.raises(BadUrl):
        new_member([], 0)


small_ids = st.integers(min_value=1, max_value=6)


class RandomChanges(RuleBasedStateMachine):
    """Random changes keep the invariants of the membership, and memory and backend stay equal."""

    def __init__(self) -> None:
        super().__init__()
        self.buckets = MemoryBuckets()
        self.membership = Membership(self.buckets)
        self.removed: set[int] = set()

    @rule(id_=small_ids, learner=st.booleans(), place=small_ids)
    def add(self, id_: int, learner: bool, place: int) -> None:
        self.maybe_apply(add(id_, learner=learner, url=url_of(place)))

    @rule(id_=small_ids)
    def promote(self, id_: int) -> None:
        self.maybe_apply(promote(id_))

    @rule(id_=small_ids, place=small_ids)
    def update(self, id_: int, place: int) -> None:
        self.maybe_apply(update(id_, url_of(place)))

    @rule(id_=small_ids)
    def remove(self, id_: int) -> None:
        if self.maybe_apply(remove(id_)):
            self.removed.add(id_)

    @rule(id_=small_ids)
    def publish(self, id_: int) -> None:
        known = id_ in self.membership
        assert self.membership.publish_attributes(id_, f"m{id_}", ["http://c:1"]) is known

    def maybe_apply(self, change: ConfChange) -> bool:
        before = self.membership.state()
        try:
            self.membership.apply(change)
        except MembershipError:
            assert self.membership.state() == before
            return False
        return True

    @invariant()
    def ids_and_urls_are_unique(self) -> None:
        members = self.membership.members
        urls = [url for member in members for url in member.peer_urls]
        assert len(urls) == len(set(urls))
        assert len(self.membership.learners) <= 1
        assert self.membership.removed_ids == self.removed
        assert not self.removed & {member.id for member in members}

    @invariant()
    def equals_the_stored_membership(self) -> None:
        assert Membership(self.buckets).state() == self.membership.state()
        stored = self.buckets.rows[Bucket.MEMBERS]
        assert stored == {
            format(member.id, "x").encode(): encode_member(member) for member in self.membership.members
        }


TestRandomChanges = RandomChanges.TestCase
TestRandomChanges.settings = settings(
    derandomize=True, deadline=None, max_examples=examples(60), stateful_step_count=25
)
