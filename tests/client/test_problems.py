"""The list of a client's problems, and its log lines."""

import dataclasses
import json

import pytest

from etcdpy.client import AsyncClient, Client


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_a_problem_is_listed_by_all_copies_and_logged_once_like_its_end(kind, caplog):
    client = kind()
    reporter = client.namespace("app/")._caller.problems.reporter("the part")
    reporter.resolve()
    reporter.report("first")
    (first,) = client.problems()
    reporter.report("second")
    listed = [dataclasses.asdict(problem) for problem in client.namespace("other/").problems()]
    assert json.loads(json.dumps(listed)) == [{"what": "the part", "why": "second", "since": first.since}]
    reporter.resolve()
    reporter.resolve()
    assert client.problems() == []
    reporter.report("third")
    assert [text[:21] for text in caplog.messages] == [
        "the part: first",
        "the part: works again",
        "the part: third",
    ]


@pytest.mark.parametrize("ending", ["drop", "close"])
def test_the_end_of_a_problem_is_also_logged_if_its_part_ends(ending, caplog):
    known = Client()._caller.problems
    for name, grace_s in (("logged", 0), ("a blip", 1000)):
        reporter = known.reporter(name)
        reporter.report("broken", grace_s=grace_s)
        for _ in range(2):
            getattr(reporter, ending)()
    assert caplog.messages == ["logged: broken", "logged: no longer in use"]


def test_a_problem_that_ends_within_its_grace_is_neither_listed_nor_logged(caplog):
    known = Client()._caller.problems
    reporter = known.reporter("the part")
    reporter.report("a blip", grace_s=1000)
    assert known.current() == []
    reporter.resolve()
    assert caplog.messages == []
    reporter.report("a blip", grace_s=1000)
    reporter.report("a refusal")
    reporter.report("a blip", grace_s=1000)
    assert len(known.current()) == 1
    assert caplog.messages == ["the part: a refusal"]


def test_closed_parts_and_clients_have_no_problems():
    with Client() as client:
        closed, other = (client._caller.problems.reporter(name) for name in ("closed", "other"))
        closed.report("early")
        closed.close()
        closed.report("late")
        other.report("early")
        assert [problem.what for problem in client.problems()] == ["other"]
    other.report("late")
    assert client.problems() == []


def test_a_child_keeps_only_the_problems_of_parts_that_go_on_in_it(caplog):
    known = Client()._caller.problems
    leases = known.reporter("the leases")
    leases.report("in the parent")
    known.reporter("a view", survives_fork=True).report("invalid")
    known.after_fork()
    assert [problem.what for problem in known.current()] == ["a view"]
    leases.report("in the child")
    assert caplog.messages[-1] == "the leases: in the child"
