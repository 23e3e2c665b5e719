"""Each checker accepts a correct history and rejects wrong ones."""

import pytest

from tests.faults import checkers
from tests.faults.history import Change, History, LeaseEnd, Operation, Outcome, Promise
from tests.faults.run import find_violations

pytestmark = pytest.mark.land

A, B = Change(2, "k", "a", 1), Change(3, "k", "b", 2)
A_AGAIN = Change(3, "k", "a", 2)
DELETED = Change(3, "k", None, 0)


def write(value, start, revision=0, seen=None, *, outcome=None, expected=None):
    """Return a write that takes one second. Without a revision, its outcome is unknown."""
    outcome = outcome or (Outcome.OK if revision else Outcome.UNKNOWN)
    return Operation("c", "put", "k", (("k", value),), expected, start, start + 1, outcome, revision, seen)


def read(start, revision, seen, key="k"):
    return Operation("c", "get", key, (), None, start, start + 1, Outcome.OK, revision, seen)


def failing(**fields):
    """Return the names of the checks that reject this history."""
    return {name for name, checker in checkers.CHECKERS.items() if list(checker(History(**fields)))}


@pytest.mark.parametrize(
    ("operations", "log"),
    [
        ([write("a", 0, 2), read(2, 2, A), write("b", 4, 3, A), read(6, 3, B)], [A, B]),
        ([write("a", 0, 2), write("b", 2, 3, A), read(2.5, 2, A)], [A, B]),
        ([write("b", 0), write("a", 2, 2), read(4, 2, A), read(6, 3, B)], [A, B]),
        ([write("a", 0, 2), write("b", 0)], [A]),
        ([write("a", 0), write("a", 0)], [A, A_AGAIN]),
        ([write("a", 0, 2), write(None, 2, 3, A), write(None, 4, 3), read(6, 3, None)], [A, DELETED]),
        ([write("a", 0, 2), write("b", 2, 2, A, expected=0), write("b", 4, 3, A, expected=2)], [A, B]),
    ],
    ids=["in order", "overlap", "late write", "lost request", "equal requests", "deletes", "swaps"],
)
def test_correct_history_passes(operations, log):
    assert not failing(operations=operations, log=log)


@pytest.mark.parametrize(
    ("operations", "log"),
    [
        ([write("a", 0, 2)], [A, A_AGAIN]),
        ([write("a", 0, 3, A)], [A, A_AGAIN]),
        ([write("a", 0)], [A, A_AGAIN]),
        ([write("a", 0, outcome=Outcome.FAILED)], [A]),
        ([write("a", 0, 2), write("a", 0, 2)], [A]),
        ([write("a", 0, 2), read(2, 3, A_AGAIN), write("a", 4)], [A, A_AGAIN]),
        ([write("a", 0, 2), write("b", 2, expected=0)], [A, B]),
        (
            [write("a", 0, 2), write(None, 2), write("b", 4, 4)],
            [A, DELETED, Change(4, "k", "b", 1), Change(5, "k", None, 0)],
        ),
    ],
    ids=[
        "first acknowledged",
        "second acknowledged",
        "unknown outcome",
        "reported as failed",
        "shared revision",
        "equal request sent later",
        "false condition",
        "delete twice",
    ],
)
def test_revision_without_its_own_request_fails(operations, log):
    assert failing(operations=operations, log=log) == {"at most once"}


@pytest.mark.parametrize(
    ("operations", "log"),
    [
        ([write("a", 0, 2), write("b", 2, 3, A), read(4, 2, A)], [A, B]),
        ([write("a", 0, 2), write("b", 2, 3, A), read(4, 3, A)], [A, B]),
        ([write("a", 0, 2), write("b", 2), read(4, 3, B), read(6, 2, A)], [A, B]),
        ([write("a", 0, 2), read(2, 1, None, "other")], [A]),
        ([write("b", 0, 3, A), write("a", 2, 2)], [A, B]),
        ([read(0, 2, A), write("a", 2, 2)], [A]),
        ([write("a", 0, 2), write("b", 2, 3, A)], [A]),
        ([write("a", 0, 2), write("c", 2, 3, A)], [A, B]),
        ([write("a", 0, 2), write("b", 2, 3, None)], [A, B]),
        ([write("a", 0, 2), read(2, 9, A)], [A]),
    ],
    ids=[
        "stale read",
        "stale value with a new revision",
        "read goes back",
        "stale across keys",
        "writes reordered",
        "read before the write",
        "lost write",
        "replaced write",
        "wrong previous value",
        "future revision",
    ],
)
def test_history_that_is_not_linearizable_fails(operations, log):
    assert failing(operations=operations, log=log) == {"linearizability"}


@pytest.mark.parametrize("events", [[A], [B], [B, A], [A, A, B], [A, B, B], [A, A_AGAIN], []])
def test_watcher_must_receive_exactly_the_log(events):
    fields = {"operations": [write("a", 0), write("b", 0)], "log": [A, B]}
    assert not failing(**fields, watches={"m1": [A, B]})
    assert failing(**fields, watches={"m1": [A, B], "m2": events}) == {"watches"}


@pytest.mark.parametrize("second", [B._replace(revision=4), B._replace(version=3)])
def test_gap_in_the_log_fails(second):
    assert failing(operations=[write("a", 0), write("b", 0)], log=[A, second]) == {"watches"}


@pytest.mark.parametrize(
    ("ends", "expected"),
    [
        ([LeaseEnd(7, 13.0)], set()),
        ([LeaseEnd(8, 1.0)], set()),
        ([LeaseEnd(7, 14.0), LeaseEnd(7, 12.99)], {"leases"}),
        ([LeaseEnd(7, 12.5, term=3)], {"leases"}),
    ],
)
def test_lease_lasts_for_its_ttl_after_the_last_renewal_was_sent(ends, expected):
    assert failing(promises=[Promise(7, 11.0, 2, 2), Promise(7, 10.0, 2, 2)], lease_ends=ends) == expected


def test_only_promises_of_etcd_leaders_are_reported_without_failing():
    fields = {"promises": [Promise(7, 10.0, 2, 2), Promise(7, 11.0, 2, 3)], "etcd_terms": [3]}
    assert not failing(**fields, lease_ends=[LeaseEnd(7, 12.5)])
    assert len(checkers.early_ends_caused_by_etcd(History(**fields, lease_ends=[LeaseEnd(7, 12.5)]))) == 1
    assert failing(**fields, lease_ends=[LeaseEnd(7, 11.5)]) == {"leases"}


def test_late_revocation_by_etcd_excuses_only_that_lease():
    promises, ends = [Promise(7, 10.0, 2, 2), Promise(8, 10.0, 2, 2)], [LeaseEnd(7, 11.0), LeaseEnd(8, 11.0)]
    history = History(promises=promises, lease_ends=ends, etcd_revocations=[7])
    (counted,), (excused,) = checkers.check_leases(history), checkers.early_ends_caused_by_etcd(history)
    assert "lease=8" in counted
    assert "lease=7" in excused


def test_members_must_end_with_equal_hashes_and_the_keys_of_the_log():
    fields = {"operations": [write("a", 0), write("b", 0)], "log": [A, B]}
    assert not failing(**fields, hashes={"m1": 5, "m2": 5}, contents={"m1": [B]})
    assert failing(**fields, hashes={"m1": 5, "m2": 6}) == {"final state"}
    assert failing(**fields, contents={"m1": [B], "m2": [A]}) == {"final state"}
    assert failing(**fields, contents={"m1": []}) == {"final state"}


def test_run_fails_if_a_check_had_no_case():
    assert list(find_violations(History([write("a", 0, 2), read(2, 2, A)], {"m1": [A]}, log=[A]))) == [
        "the run had no writes with an unknown outcome",
        "the run had no resumed watches",
        "the run had no ended leases",
    ]
