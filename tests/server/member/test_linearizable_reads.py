"""Rounds of linearizable reads: every reader is called once, and not before its index is applied."""

import itertools

import pytest

from etcdpy.server.interfaces.errors import Stopped, Timeout
from etcdpy.server.member.linearizable_reads import RETRY_S, ReadQueue


class Readers:
    def __init__(self) -> None:
        self.counter = itertools.count(1)
        self.queue = ReadQueue(lambda: next(self.counter), timeout_s=7)
        self.results: dict[str, Exception | None] = {}

    def add(self, name: str, *, is_leader_check: bool = False) -> None:
        def done(error: Exception | None) -> None:
            assert name not in self.results, f"{name} was called twice"
            self.results[name] = error

        (self.queue.add_leader_check if is_leader_check else self.queue.add)(done)


def test_readers_share_a_round_and_wait_for_their_index() -> None:
    readers = Readers()
    readers.add("a")
    readers.add("b")
    context = readers.queue.next_round(now=0)
    assert context is not None
    readers.queue.confirm(context, index=5)
    readers.queue.release(applied=4)
    assert readers.results == {}
    readers.queue.release(applied=5)
    assert readers.results == {"a": None, "b": None}


@pytest.mark.parametrize("is_leader_check", [False, True])
def test_a_reader_that_arrives_during_a_round_waits_for_the_next_one(is_leader_check: bool) -> None:
    readers = Readers()
    readers.add("early", is_leader_check=is_leader_check)
    first = readers.queue.next_round(now=0)
    readers.add("late", is_leader_check=is_leader_check)
    assert readers.queue.next_round(now=0) is None
    assert first is not None
    readers.queue.confirm(first, index=1)
    readers.queue.release(applied=1)
    assert readers.results == {"early": None}
    second = readers.queue.next_round(now=0)
    assert second is not None
    assert second != first


def test_a_round_is_retried_and_either_response_counts() -> None:
    readers = Readers()
    readers.add("a")
    first = readers.queue.next_round(now=0)
    assert readers.queue.retry(now=RETRY_S / 2) is None
    second = readers.queue.retry(now=RETRY_S)
    assert second is not None
    assert second != first
    assert first is not None
    readers.queue.confirm(first, index=0)
    readers.queue.release(applied=0)
    assert readers.results == {"a": None}


def test_a_response_with_an_unknown_context_is_ignored() -> None:
    readers = Readers()
    readers.add("a")
    readers.queue.next_round(now=0)
    readers.queue.confirm(b"stranger", index=0)
    readers.queue.release(applied=9)
    assert readers.results == {}


def test_a_round_without_a_response_times_out() -> None:
    readers = Readers()
    readers.add("a")
    readers.queue.next_round(now=0)
    readers.add("next")
    assert readers.queue.retry(now=6)
    assert not readers.queue.retry(now=6 + RETRY_S / 2)
    readers.queue.expire(now=6.9)
    assert readers.results == {}
    readers.queue.expire(now=7)
    assert isinstance(readers.results["a"], Timeout)
    assert "next" not in readers.results
    assert readers.queue.next_round(now=7)


def test_fail_affects_all_readers() -> None:
    readers = Readers()
    readers.add("confirmed")
    context = readers.queue.next_round(now=0)
    assert context is not None
    readers.queue.confirm(context, index=3)
    readers.add("in a round")
    readers.queue.next_round(now=0)
    readers.add("arrived")
    readers.queue.fail(Stopped())
    readers.queue.release(applied=3)
    assert {name: type(error) for name, error in readers.results.items()} == {
        "confirmed": Stopped,
        "in a round": Stopped,
        "arrived": Stopped,
    }
