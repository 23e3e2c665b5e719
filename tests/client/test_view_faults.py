"""Every state of a view equals the store at its revision, while members, connections and clients fail."""

import bisect
import json
from collections import Counter

import pytest

from tests.client.faults import FAULTS, WAIT_S_MAX, WorkerStage
from tests.support.waiting import eventually

pytestmark = pytest.mark.release

KINDS = ("sync", "asyncio", "sync")
WRITES_BETWEEN_FAULTS = 5


def states_of(history):
    """Return the revisions of a history, and what a view has to contain at each."""
    states, contents = {0: {}}, {}
    for event in history:
        key = event.key.decode()
        contents.pop(key, None)
        if key.startswith("view/") and event.value.isdigit():
            contents[key] = int(event.value)
        states[event.revision] = dict(contents)
    return list(states), list(states.values())


def run(servers, seed, kinds, faults):
    with WorkerStage(servers, seed) as stage:

        def count_own_writes():
            return Counter(
                pid for pid, source, *_ in map(json.loads, stage.printed()) if source == "own write"
            )

        def wait_until_all_views_follow():
            before = count_own_writes()

            def count_following():
                return sum(count >= WRITES_BETWEEN_FAULTS for count in (count_own_writes() - before).values())

            eventually(lambda: count_following() >= len(kinds), WAIT_S_MAX)

        for kind in kinds:
            stage.start_client("tests.client.view_worker", kind)
        stage.run_faults(faults, wait_until_all_views_follow)
        stage.stop_clients()
        revisions, states = states_of(stage.history())
        lines = [json.loads(line) for line in stage.printed()]
    newest = {}
    for pid, source, revision, contents in lines:
        assert source in ("read", "own write", "changes")
        assert contents == states[bisect.bisect_right(revisions, revision) - 1], (source, revision)
        assert revision >= newest.get((pid, source), 0), "a view has gone back"
        newest[pid, source] = revision
    assert len({pid for pid, source in newest if source == "changes"}) >= len(kinds)


def test_views_are_exact_under_brief_faults(candidate_servers):
    run(candidate_servers, 1, KINDS[:2], ("kill_leader", "compact"))


@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=pytest.mark.explore)])
def test_views_are_exact_under_all_faults(either_servers, seed):
    run(either_servers, seed, KINDS, FAULTS * 2)
