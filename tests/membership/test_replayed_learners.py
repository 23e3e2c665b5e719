"""A new member replays a log whose learners were judged with other limits, and gets the others' list."""

from contextlib import suppress
from unittest.mock import Mock

from hypothesis import example, given
from hypothesis import strategies as st

from etcdpy.raft.messages import ConfChange, ConfChangeType
from etcdpy.state.cluster.membership import Membership, MembershipError
from tests.membership.changes import add, promote, url_of
from tests.support.memory_buckets import MemoryBuckets

NEW = 99
# The limit of the old members, what they do, and a number that chooses the URL or the member.
STEPS = st.tuples(st.integers(1, 3), st.sampled_from(["add", "add", "promote", "remove"]), st.integers(0, 5))


def apply(membership, change):
    with suppress(MembershipError):
        member = membership.apply(change)
        assert membership.voters, "Raft cannot remove its last voter"
        return member
    return None


def play(steps):
    """Return the old members' list and their log, which has the refused changes too, as that of etcd has."""
    old = Membership(MemoryBuckets())
    old.observer = Mock()
    log = [add(1)]
    old.apply(log[0])
    for number, (old.learners_max, action, choice) in enumerate(steps, start=2):
        removable = old.members if len(old.voters) > 1 else old.learners
        if action == "add":
            change = add(number, learner=True, url=url_of(100 + choice))
        elif action == "promote" and old.learners:
            change = promote(old.learners[choice % len(old.learners)].id)
        elif action == "remove" and removable:
            change = ConfChange(ConfChangeType.REMOVE_NODE, removable[choice % len(removable)].id)
        else:
            continue
        log.append(change)
        apply(old, change)
    taken = {url for member in old.members for url in member.peer_urls}
    free = next(url for url in map(url_of, range(100, 107)) if url not in taken)
    old.learners_max = len(old.learners) + 1
    log.append(add(NEW, learner=True, url=free))
    old.apply(log[-1])
    return old, log


def replay(old, log, limit):
    new = Membership(MemoryBuckets(), learners_max=limit)
    new.observer = Mock()
    new.expect(NEW, (member.id for member in old.members))
    for change in log:
        apply(new, change)
    return new


TWO_LEARNERS = [(2, "add", 0), (2, "add", 1), (2, "promote", 0), (2, "promote", 0)]


@given(st.lists(STEPS, max_size=14), st.integers(1, 4))
@example(TWO_LEARNERS, 1)
@example([(1, "add", 1), (1, "add", 0), (1, "promote", 0)], 2)  # the refused learner has our URL
@example([(2, "add", 0), (2, "add", 1), (2, "promote", 1), (2, "remove", 0), (2, "add", 2)], 1)
@example([*TWO_LEARNERS, (2, "remove", 0), (2, "remove", 0), (2, "add", 2), (2, "promote", 0)], 1)
@example([*TWO_LEARNERS[:3], (2, "add", 1), (2, "remove", 2)], 2)  # a deferred learner has the URL
@example([*TWO_LEARNERS[:3], (1, "add", 2), (2, "remove", 2)], 1)  # a deferred learner has the only place
def test_new_member_has_the_list_of_the_others_with_any_limit(steps, limit):
    old, log = play(steps)
    assert replay(old, log, limit).state() == old.state()


def test_v2_store_counts_the_changes_of_a_deferred_learner():
    old, log = play([(2, "add", 0), (2, "add", 1), (2, "remove", 1)])
    new = replay(old, log[:3], 2)
    assert 3 not in new
    assert new.publish_attributes(3, "m3", [])
    for change in log[3:]:
        new.apply(change)
    assert new.observer.configuration_changed.mock_calls == old.observer.configuration_changed.mock_calls
    new.observer.attributes_published.assert_called_once_with(3)


def test_v2_store_counts_the_changes_after_a_refused_learner():
    old, log = play([(1, "add", 0), (1, "add", 1), (1, "promote", 0), (1, "add", 2), (1, "remove", 2)])
    new = replay(old, log, 1)
    assert new.observer.configuration_changed.mock_calls == old.observer.configuration_changed.mock_calls


def test_own_limit_applies_again_after_the_join():
    new = replay(*play([]), 2)
    assert apply(new, add(200, learner=True))
    assert not apply(new, add(201, learner=True))
