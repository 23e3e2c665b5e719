"""All recipes in several processes under faults. The checks read the complete history of the store."""

import contextlib
from collections import Counter

import pytest

from etcdpy.client import op, prefix
from tests.client.faults import FAULTS, WAIT_S_MAX, WorkerStage
from tests.client.recipe_worker import DEFECTS
from tests.support.waiting import eventually

pytestmark = pytest.mark.release

CLIENTS = [("sync", "2"), ("asyncio", "3"), ("sync", "3")]
PROGRESS = {b"held/lock", b"held/election", b"held/semaphore", b"result"}
ITEMS = b"jobs.queue/items/"


def check_holders(history, kind):
    """An entry is a holder from its first fenced write until its key is deleted."""
    entries, holders = {}, {}
    for event in history:
        if event.type == "delete":
            entries.pop(event.key, None)
            holders.pop(event.key, None)
        elif event.key != b"held/" + kind:
            entries[event.key] = event.kv.create_revision
        else:
            key, revision, limit = event.value.split()
            assert entries.get(key) == int(revision), f"a former holder has written: {event}"
            holders[key] = int(limit)
            assert len(holders) <= min(holders.values()), f"too many holders at {event}: {holders}"
            line = key.rpartition(b"/")[0] + b"/"
            older = [one for one in entries if one.startswith(line) and entries[one] < int(revision)]
            assert len(older) < int(limit), f"too many holders or waiters are older at {event}: {older}"


def check_queue(history, acknowledged):
    """Every item is added once, delivered in order, and removed together with its only result."""
    values, deliveries, results, newest = {}, Counter(), {}, {}
    for event in history:
        folder, _, value = event.key.partition(b"/")
        if event.key.startswith(ITEMS) and event.type == "put":
            assert event.value not in values.values(), f"added twice: {event}"
            values[event.key] = event.value
        elif event.key.endswith(b"/item") and event.type == "put":
            value = values[ITEMS + event.value]
            deliveries[value] += 1
            if deliveries[value] == 1 and value in acknowledged:
                producer, number = value.split(b"-")
                assert int(number) > newest.get(producer, -1), f"out of order: {value}"
                newest[producer] = int(number)
        elif folder in (b"working", b"result", b"late"):
            is_current = folder != b"late" and int(event.value) == deliveries[value] and value not in results
            assert is_current, f"a former worker has written: {event}"
            if folder == b"result":
                results[value] = event.revision
    removed = {values[one.key]: one.revision for one in history if one.key in values and one.type == "delete"}
    assert removed == results
    assert not (lost := {*acknowledged, *values.values()} - set(results)), f"items are lost: {lost}"


def run_recipes(servers, faults, seed=1, defect=(), served_within_s=WAIT_S_MAX):
    with WorkerStage(servers, seed) as stage:

        def wait_for_progress():
            start = len(stage.events)

            def missing():
                keys = {event.key for event in stage.events[start:]}
                return PROGRESS - keys - {key.partition(b"/")[0] for key in keys}

            eventually(lambda: not missing(), served_within_s)

        for arguments in CLIENTS:
            stage.start_client("tests.client.recipe_worker", *arguments, *defect)
        stage.run_faults(faults, wait_for_progress)
        stage.stop_clients(served_within_s)  # every waiter is served
        # The keys of killed clients expire, and items that they have held return.
        eventually(
            lambda: not any(kv.lease and b"/added/" not in kv.key for kv in stage.client.get(prefix("")))
        )
        eventually(lambda: finish_items(stage.client) or True)  # an election may interrupt it
        history = stage.history()
        for kind in (b"lock", b"election", b"semaphore"):
            check_holders(history, kind)
        check_queue(history, {line.encode() for line in stage.printed()})


def finish_items(client):
    """Finish the items that the workers have left."""
    with client.lease(60) as lease, contextlib.suppress(TimeoutError):
        queue = client.queue("jobs", lease=lease)
        while True:
            item = queue.get(0)
            item.done(op.put(b"result/" + item.value, str(item.deliveries)))


def test_recipes_under_short_faults(candidate_servers):
    run_recipes(candidate_servers, ["kill_leader", "compact", "kill_client"])


def test_recipes_under_all_faults(either_servers, seed, request):
    run_recipes(either_servers, FAULTS * (request.config.getoption("--rounds") or 3), seed)


@pytest.mark.explore
@pytest.mark.parametrize(
    ("defect", "complaint"),
    [
        ("unfenced holder", "a former holder has written"),
        ("unfenced worker", "a former worker has written"),
        ("one holder too many", "too many holders"),
        ("limits of others ignored", "too many holders"),
        ("waiter never woken", "waited 20 s"),
        ("item never returns", "items are lost"),
    ],
)
def test_checks_notice_a_broken_recipe(candidate_servers, monkeypatch, defect, complaint):
    if defect == "item never returns":  # the test finishes the last items itself
        monkeypatch.setattr(*DEFECTS[defect])
    with pytest.raises(AssertionError, match=complaint):
        run_recipes(candidate_servers, ["cut_connections"] * 2, defect=[defect], served_within_s=20)
