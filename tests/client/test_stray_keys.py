"""A key that blocks a lock, a semaphore or an election, and is no contender, is named."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from etcdpy.client import prefix, rpcs
from etcdpy.proto import lock_pb2
from tests.support.waiting import eventually

pytestmark = pytest.mark.land


@pytest.mark.parametrize(
    ("key", "ttl", "acquire"),
    [
        ("report/last_run", None, lambda client: client.election("report").campaign("me", 30)),
        ("report/2024", 600, lambda client: client.lock("report").acquire(30)),
        ("report.semaphore/line/x", None, lambda client: client.semaphore("report", 1).acquire(30)),
    ],
    ids=["election", "lock", "semaphore"],
)
def test_stray_key_is_a_problem_until_it_is_deleted(shared_server, caplog, key, ttl, acquire):
    with shared_server.client(timeout=30).namespace("app/") as client, ThreadPoolExecutor() as pool:
        client.delete(prefix(""))
        client.put(key, "1", ttl=ttl)
        waiting = pool.submit(acquire, client)
        eventually(client.problems)
        assert f"b'app/{key}' blocks it" in client.problems()[0].why
        client.delete(key)
        assert (waiting.result(), client.problems(), len(caplog.messages)) == (True, [], 2)


@pytest.mark.release
def test_holder_of_the_lock_service_is_a_contender(either_server, caplog):
    with either_server.client(timeout=30) as client:
        client.call(rpcs.LOCK, lock_pb2.LockRequest(name=b"shared", lease=client.grant(600)))
        assert (client.lock("shared").acquire(timeout=0), caplog.messages) == (False, [])
