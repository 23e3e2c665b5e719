"""`--force-new-cluster`: all log entries are kept, and all other members are removed."""

import random
from contextlib import suppress
from dataclasses import replace
lazy from collections.abc import Iterable

import pytest

from etcdpy.proto.raft_pb2 import Entry as WireEntry
from etcdpy.proto.raft_pb2 import HardState as WireHardState
from etcdpy.raft import codec as raft_codec
from etcdpy.raft.messages import ConfChange, ConfChangeType, EntryType
from etcdpy.server.startup.force_new_cluster import new_cluster_entries, other_voters
from etcdpy.state.cluster.member import ChangeContext, MemberRecord, encode_context
from etcdpy.state.cluster.membership import Membership, MembershipError
from tests.support.memory_buckets import MemoryBuckets

TERM = 4


def add(identity: int, *, is_learner: bool = False, is_promote: bool = False) -> ConfChange:
    member = MemberRecord(identity, (f"http://127.0.0.1:{identity}",), is_learner=is_learner)
    kind = ConfChangeType.ADD_LEARNER_NODE if is_learner else ConfChangeType.ADD_NODE
    return ConfChange(kind, identity, encode_context(ChangeContext(member, is_promote=is_promote)))


def membership_of(*identities: int) -> Membership:
    membership = Membership(MemoryBuckets())
    for identity in identities:
        membership.apply(add(identity))
    return membership


def normal(index: int) -> WireEntry:
    return WireEntry(Term=TERM, Index=index, Type=EntryType.NORMAL, Data=b"acknowledged")


def changing(index: int, change: ConfChange) -> WireEntry:
    data = raft_codec.encode_conf_change(change)
    return WireEntry(Term=TERM, Index=index, Type=EntryType.CONF_CHANGE, Data=data)


def test_entries_after_the_saved_commit_index_are_kept() -> None:
    """They may have been acknowledged, because the commit index is only saved with the next entries."""
    hard_state = WireHardState(term=TERM, vote=2, commit=5)
    log = [normal(5), normal(6), normal(7)]
    entries, after = new_cluster_entries(1, [], membership_of(1, 2, 3), 5, hard_state, log, 7)
    assert [(entry.term, entry.index) for entry in entries] == [(TERM, 8), (TERM, 9)]
    removed = [raft_codec.decode_conf_change(entry.data) for entry in entries]
    assert [(change.type, change.node_id) for change in removed] == [
        (ConfChangeType.REMOVE_NODE, 2),
        (ConfChangeType.REMOVE_NODE, 3),
    ]
    assert (after.term, after.vote, after.commit) == (TERM, 2, 9)


def test_members_added_by_entries_that_are_not_applied_are_removed() -> None:
    hard_state = WireHardState(term=TERM, vote=1, commit=5)
    log = [
        changing(6, ConfChange(ConfChangeType.REMOVE_NODE, 2)),
        changing(7, add(9)),
    ]
    entries, after = new_cluster_entries(1, [], membership_of(1, 2), 5, hard_state, log, 7)
    removed = [raft_codec.decode_conf_change(entry.data) for entry in entries]
    assert [(change.type, change.node_id) for change in removed] == [(ConfChangeType.REMOVE_NODE, 9)]
    assert after.commit == 8


def test_a_member_may_be_a_voter_unless_its_removal_is_known_to_be_committed() -> None:
    log = [
        changing(6, ConfChange(ConfChangeType.REMOVE_NODE, 2)),
        changing(7, ConfChange(ConfChangeType.REMOVE_NODE, 3)),
        changing(8, add(9)),
        changing(9, add(9)),
    ]
    assert [one.id for one in other_voters(1, membership_of(1, 2, 3), 5, 6, log)] == [3, 9]


def random_changes(rng: random.Random) -> list[ConfChange]:
    """Return the changes of a cluster that member 9 has founded. Member 1 may be added, but not removed."""
    changes = [add(9)]
    for identity in rng.sample(range(1, 5), 3):
        changes.append(add(identity, is_learner=rng.random() < 0.6))
        target = rng.choice(changes).node_id
        later = [add(target, is_promote=True), replace(add(target), type=ConfChangeType.UPDATE_NODE)]
        if target not in (1, 9):
            later.append(ConfChange(ConfChangeType.REMOVE_NODE, target))
        changes += rng.sample(later, rng.randrange(3))
    return changes


def membership_after(changes: Iterable[ConfChange]) -> Membership:
    membership = Membership(MemoryBuckets(), learners_max=3)
    for change in changes:
        with suppress(MembershipError):
            membership.apply(change)
        assert membership.voters, "Raft needs a voter after each change"
    return membership


@pytest.mark.parametrize("seed", range(20))
def test_the_result_does_not_depend_on_how_much_of_the_log_the_database_has(seed: int) -> None:
    changes = random_changes(random.Random(seed))
    log = [changing(index, change) for index, change in enumerate(changes, start=1)]
    last = len(log)
    for applied in range(last + 1):
        state = WireHardState(term=TERM, commit=applied)
        stored = membership_after(changes[:applied])
        entries, _ = new_cluster_entries(1, ["http://127.0.0.1:1"], stored, applied, state, log, last)
        forced = membership_after([*changes, *(raft_codec.decode_conf_change(one.data) for one in entries)])
        assert forced.members == [MemberRecord(1, ("http://127.0.0.1:1",))]

        voters = [one for one in membership_after(changes).voters if one.id != 1]
        assert other_voters(1, stored, applied, last, log) == voters


def test_a_voter_is_looked_for_at_a_url_that_is_not_known_to_be_committed() -> None:
    moved = MemberRecord(2, ("http://127.0.0.1:22",))
    update = ConfChange(ConfChangeType.UPDATE_NODE, 2, encode_context(ChangeContext(moved)))
    assert other_voters(1, membership_of(1, 2), 5, 5, [changing(6, update)]) == [moved]
