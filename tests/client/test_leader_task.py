"""`client.while_leader`: the task runs exactly while its client leads."""

import asyncio
import queue
import sys
import threading

import pytest

from etcdpy.client import Client, PermissionDenied, op, prefix
from etcdpy.client.recipes import leader_task
from etcdpy.client.recipes.election import BaseElection
from tests.support.waiting import eventually

pytestmark = pytest.mark.land

WAIT_S = 30
TTL_S = 600


class Job:
    """A task for either client, which reports its starts and ends.

    Args:
        outcomes: what the first runs do at once: raise an exception, or return for None.
    """

    def __init__(self, client, *outcomes, name="job"):
        self.events = queue.SimpleQueue()
        self.elections = []
        self.may_end = threading.Event()
        self.may_end.set()
        self._outcomes = list(outcomes)
        task = self._in_thread if isinstance(client, Client) else self._in_task
        self.handle = client.while_leader(name, task, value="me", ttl=TTL_S)

    def expect(self, *events):
        assert tuple(self.events.get(timeout=WAIT_S) for _ in events) == events

    def _begin(self, election):
        self.elections.append(election)
        self.events.put("start")
        if not self._outcomes:
            return True
        if error := self._outcomes.pop(0):
            raise error
        return False

    def _in_thread(self, election, stop):
        if self._begin(election):
            stop.wait()
            self.events.put("stop")
            self.may_end.wait()

    async def _in_task(self, election):
        if self._begin(election):
            try:
                await asyncio.Event().wait()
            finally:
                self.events.put("stop")
                await asyncio.to_thread(self.may_end.wait)


@pytest.fixture(autouse=True)
def short_pause(monkeypatch):
    monkeypatch.setattr(leader_task, "CAMPAIGN_PAUSE_S", 0.01)
    monkeypatch.setattr(leader_task, "REMOVAL_WAIT_S", WAIT_S)


@pytest.fixture
def short_settling(monkeypatch):
    monkeypatch.setattr(leader_task, "SETTLE_S", 0.02)


@pytest.fixture
def admin(either_server):
    with either_server.client(timeout=WAIT_S) as client:
        client.delete(prefix(""))
        yield client


@pytest.fixture
def client(either_server, admin, connect_running):
    return connect_running(either_server.endpoint, timeout=WAIT_S)


def candidates(admin):
    return admin.get(prefix("job/"), sort_by="create").kvs


@pytest.mark.release
def test_successor_starts_only_after_the_task_has_ended(client, admin):
    first = Job(client)
    first.expect("start")
    second = Job(client)
    eventually(lambda: len(candidates(admin)) == 2)
    first.may_end.clear()
    closing = threading.Thread(target=first.handle.close)
    closing.start()
    first.expect("stop")
    assert (len(candidates(admin)), first.handle.is_leader, second.handle.is_leader) == (2, True, False)
    first.may_end.set()
    second.expect("start")
    closing.join()
    second.handle.close()
    assert (candidates(admin), first.handle.wait(0)) == ([], True)


@pytest.mark.parametrize("how", ["revoked", "deleted", "expired"])
def test_lost_leadership_stops_the_task_and_campaigns_again(client, admin, clock, how):
    job = Job(client)
    job.expect("start")
    (leader,) = candidates(admin)
    assert leader.value == b"me"
    job.may_end.clear()
    if how == "expired":
        clock.advance(2 * TTL_S)
        job.expect("stop")
    if how == "deleted":
        admin.delete(leader.key)
    else:
        admin.revoke(leader.lease)
    if how != "expired":
        job.expect("stop")
    assert not job.handle.is_leader
    job.may_end.set()
    job.expect("start")
    assert [admin.txn(run.condition, op.get("k")).succeeded for run in job.elections] == [False, True]
    job.handle.close()


def test_deleted_key_is_noticed_after_a_refused_read(client, admin, monkeypatch):
    wait_for_event = BaseElection._wait_for_event
    refusals = [PermissionDenied("etcdserver: permission denied")]

    async def refuse_once(*arguments):
        if refusals:
            raise refusals.pop()
        return await wait_for_event(*arguments)

    monkeypatch.setattr(BaseElection, "_wait_for_event", refuse_once)
    job = Job(client)
    job.expect("start")
    eventually(lambda: not refusals)
    admin.delete(prefix("job/"))
    job.expect("stop", "start")
    job.handle.close()


def test_exception_is_logged_and_waiting_for_a_return_ends_the_campaigns(client, admin, caplog):
    job = Job(client, ZeroDivisionError("a bug"), None)
    assert job.handle.wait(WAIT_S)
    job.expect("start", "start")
    assert (job.events.empty(), candidates(admin)) == (True, [])
    assert "ZeroDivisionError: a bug" in caplog.text


def reasons(client):
    return " ".join(f"{problem.what}: {problem.why}" for problem in client.problems())


def test_returned_task_keeps_the_leadership_and_runs_again_after_a_loss(shared_server, connect_running):
    client = connect_running(shared_server.endpoint, timeout=WAIT_S)
    job = Job(client, None, None, name="returns")
    job.expect("start")
    eventually(lambda: job.handle._has_returned)
    assert (job.handle.is_leader, client.delete(prefix("returns/")).deleted) == (True, 1)
    job.expect("start")
    job.handle.close()


def test_failing_task_backs_off_and_is_logged_once(shared_server, connect_running, monkeypatch, caplog):
    monkeypatch.setattr(leader_task, "SETTLE_S", WAIT_S)
    monkeypatch.setattr(leader_task, "PAUSE_S_MAX", 0.05)
    client = connect_running(shared_server.endpoint, timeout=WAIT_S)
    job = Job(client, *[ZeroDivisionError("a secret")] * 3, name="fails")
    job.expect(*["start"] * 4)
    assert (job.handle._pause_s, len(caplog.messages)) == (0.05, 1)
    assert reasons(client) == "the leader's task of b'fails': it has raised ZeroDivisionError"
    job.handle.close()
    assert client.problems() == []


def test_problems_end_once_a_campaign_lasts(shared_server, connect_running, short_settling, caplog):
    client = connect_running(shared_server.endpoint, timeout=WAIT_S)
    job = Job(client, ZeroDivisionError(), name="heals")
    job.expect("start", "start")
    client.delete(prefix("heals/"))
    job.expect("stop", "start")
    eventually(lambda: not client.problems())
    assert "the campaign for b'heals': works again" in caplog.text
    assert "the leader's task of b'heals': works again" in caplog.text
    job.handle.close()


def test_exit_of_a_task_is_a_problem(shared_server, monkeypatch):
    ends = queue.SimpleQueue()
    monkeypatch.setattr(threading, "excepthook", ends.put)
    with shared_server.client() as client:
        assert client.while_leader("exits", lambda election, stop: sys.exit(3)).wait(WAIT_S)
        assert ends.get(timeout=WAIT_S).exc_type is SystemExit
        assert "SystemExit" in reasons(client)


def test_deposed_task_that_runs_on_is_a_problem(shared_server, connect_running, short_settling):
    client = connect_running(shared_server.endpoint, timeout=WAIT_S)
    job = Job(client, name="slow")
    job.expect("start")
    job.may_end.clear()
    client.delete(prefix("slow/"))
    eventually(lambda: "still runs, and another replica may lead" in reasons(client))
    job.may_end.set()
    eventually(lambda: not client.problems())
    job.handle.close()


def test_only_a_timeout_lets_close_resign_before_the_task_ends(
    shared_server, connect_running, short_settling
):
    client = connect_running(shared_server.endpoint, timeout=WAIT_S)
    job = Job(client, name="stuck")
    job.expect("start")
    job.may_end.clear()
    closing = threading.Thread(target=job.handle.close)
    closing.start()
    eventually(lambda: "`close` waits for it" in reasons(client))
    assert job.handle.is_leader
    job.handle.close(timeout=0)
    eventually(lambda: not client.get(prefix("stuck/")))
    assert (closing.is_alive(), job.handle.is_leader) == (True, False)
    job.may_end.set()
    closing.join()


def test_closed_candidate_never_runs(client, admin):
    with admin.election("job") as election:
        election.campaign("other")
        Job(client).handle.close()  # before or during its first write
        job = Job(client)
        eventually(lambda: len(candidates(admin)) == 2)
        job.handle.close()
        assert (job.events.empty(), len(candidates(admin))) == (True, 1)


def test_closing_the_client_stops_the_task(client):
    job = Job(client)
    job.expect("start")
    client.close()
    job.expect("stop")
    assert job.handle.wait(WAIT_S)


@pytest.mark.release
def test_client_may_close_before_the_first_campaign(shared_server):
    async def scenario():
        async with shared_server.async_client() as client:
            handle = await client.while_leader("job", lambda election: asyncio.Event().wait())
        return await handle.wait(0)

    assert asyncio.run(scenario())


def test_task_may_close_its_own_handle(admin):
    handles = queue.SimpleQueue()
    handle = admin.while_leader("job", lambda election, stop: handles.get().close())
    handles.put(handle)
    assert handle.wait(WAIT_S)


@pytest.mark.release
def test_missing_permission_is_raised_at_the_start(either_servers, connect_running):
    with either_servers.single() as server, server.client() as root:
        for user in ("root", "app"):
            root.user_add(user, "secret")
            root.role_add(user)
            root.user_grant_role(user, user)
        root.role_grant_permission("app", "readwrite", prefix("job/"))
        root.role_grant_permission("app", "read", prefix("other/"))
        root.auth_enable()
        client = connect_running(server.endpoint, user="app", password="secret", timeout=WAIT_S)
        with pytest.raises(PermissionDenied):
            Job(client, name="other")
        assert Job(client, None).handle.wait(WAIT_S)


def test_annotations_of_the_task_are_not_evaluated(admin):
    def task(election: OnlyForTypeCheckers, stop):  # noqa: F821
        pass

    assert admin.while_leader("job", task).wait(WAIT_S)


async def awaited(election, stop):
    pass


@pytest.mark.parametrize(
    ("task", "message"),
    [(lambda election: None, r"task\(election, stop\)"), (None, "not a callable"), (awaited, "AsyncClient")],
)
def test_wrong_task(task, message):
    with Client() as client, pytest.raises(TypeError, match=message):
        client.while_leader("job", task)
