"""A program that forks while it holds a lock. `test_client_fork.py` runs it; its assertions are the test.

Its arguments are the endpoint and the name of a scenario. Children end with `sys.exit`, so they leave all
`with` blocks and run all finalizers.
"""

import asyncio
import gc
import os
import queue
import signal
import sys
import threading
import warnings

from etcdpy.client import AsyncClient, Client, ForkError, op, prefix

ENDPOINT, SCENARIO = sys.argv[1:]
TTL_S = 600
TIMEOUT_S = 30


def is_child() -> bool:
    """Fork. The parent waits until the child has succeeded."""
    if pid := os.fork():
        assert os.waitpid(pid, 0)[1] == 0, "the child has failed"
        return False
    signal.alarm(TIMEOUT_S)
    return True


def is_refused(call) -> bool:
    try:
        call()
    except ForkError:
        return True
    return False


def use(client: Client) -> None:
    """Lock, write and watch in the child."""
    assert not client.lock("lock").acquire(0)
    with client.lock("child", ttl=TTL_S) as lock, client.watch("child") as watch:
        client.txn(lock.condition, op.put("child", "1"))
        assert next(watch).value == b"1"


def hold_in_a_thread(lock) -> threading.Event:
    """Keep a lock of the client acquired until the returned event is set."""
    held, done = threading.Event(), threading.Event()

    def hold() -> None:
        with lock:
            held.set()
            done.wait()

    threading.Thread(target=hold).start()
    held.wait()
    return done


def blocking(*, is_grpcio_usable: bool) -> None:
    with (
        Client(ENDPOINT) as client,
        client.lease(TTL_S) as lease,
        client.lock("lock", ttl=TTL_S) as lock,
        client.election("election", lease=lease) as election,
        client.watch("k") as watch,
    ):
        election.campaign("parent")
        lease.on_lost(lambda: os.getpid() == parent or os._exit(3))
        parent, snapshot = os.getpid(), client.snapshot()
        next(snapshot)
        done = hold_in_a_thread(client._lease_stream.lock)
        if is_child():
            assert not any(one.is_held for one in (lease, lock, election))
            assert lease.wait_lost()
            for call in (lease.check, lock.check, watch.next_batch, lambda: list(snapshot)):
                assert is_refused(call)
            for one in (client, Client(ENDPOINT)):
                assert is_refused(lambda one=one: use(one)) != is_grpcio_usable
            gc.collect()
            sys.exit()
        done.set()
        assert list(snapshot)
        assert client.txn([lock.condition, election.condition], op.put("k", "1")).succeeded
        assert next(watch).value == b"1"
        assert lock.is_held
        assert election.is_held
        assert client.get(prefix("lock/")).count == 1


def follow(*, is_grpcio_usable: bool) -> None:
    """A view goes on in the child, with its callbacks. A registration stays with the parent."""
    seen: queue.Queue[bytes] = queue.Queue()
    with Client(ENDPOINT) as client, client.register("web", "a:1", ttl=TTL_S) as registration:
        client.put("viewed", "old")
        view = client.view("viewed")
        view.on_change(lambda changes: seen.put(changes.snapshot["viewed"]))
        if is_child():
            assert not registration.is_registered
            if is_grpcio_usable:
                client.put("viewed", "new")
                view.wait_connected()
                assert view["viewed"] == seen.get() == b"new"
            else:
                assert is_refused(view.wait_connected)
                assert view["viewed"] == b"old"
            sys.exit()
        view.wait_for_revision(client.put("viewed", "parent").header.revision)
        assert view["viewed"] == b"parent"
        assert client.get(registration.key).kv.version == 1


async def asynchronous() -> None:
    async with AsyncClient(ENDPOINT) as client, client.lock("lock", ttl=TTL_S) as lock:
        view = await client.view("k")
        if is_child():
            assert not lock.is_held
            assert not view.is_connected
            assert isinstance(view.connection_error, ForkError)
            for one in (client, AsyncClient(ENDPOINT)):
                assert is_refused(lambda one=one: asyncio.run(one.get("k")))
            asyncio.run(lock.release())
            asyncio.run(client.close())
            os._exit(0)  # asyncio does not allow a child to return into the parent's loop
        assert (await client.txn(lock.condition, op.put("k", "1"))).succeeded
        assert lock.is_held


async def warned() -> None:
    """Only a fork beside a connected `AsyncClient` gets a warning, and no filter makes the fork fail."""

    def fork(action: str) -> list[str]:
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter(action, RuntimeWarning)
            if not (pid := os.fork()):
                os._exit(0)
        os.waitpid(pid, 0)  # grpcio may have aborted it
        return [f"{one.filename}: {one.message}" for one in caught if one.category is RuntimeWarning]

    sys.unraisablehook = lambda _: os._exit(4)
    async with AsyncClient(ENDPOINT) as client:
        assert fork("always") == []
        await client.get("k")
        (text,) = fork("always")
        assert text.startswith(__file__)
        assert '"spawn"' in text
        fork("error")
        await client.get("k")
    assert fork("always") == []


def unused() -> None:
    """A client that is created on import works in each worker of a preforking server."""
    client = AsyncClient(ENDPOINT)

    async def work() -> None:
        async with client, client.lock("lock", ttl=TTL_S) as lock:
            assert lock.is_held

    if is_child():
        asyncio.run(work())
        sys.exit()


if SCENARIO == "blocking":
    unused()
    blocking(is_grpcio_usable=True)
    follow(is_grpcio_usable=True)
elif SCENARIO == "without fork support":
    blocking(is_grpcio_usable=False)
    follow(is_grpcio_usable=False)
elif SCENARIO == "warning":
    asyncio.run(warned())
else:
    asyncio.run(asynchronous())
