"""If the file is too large for the page cache, lists and compactions wait for the disk in other threads."""

import asyncio
import os
import resource
import sys
import threading
from contextlib import asynccontextmanager
from functools import partial
from queue import SimpleQueue
from unittest.mock import Mock

import pytest

from etcdpy.client import prefix
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.startup import databases
from etcdpy.storage.backend import Backend, Bucket
from etcdpy.storage.backend.errors import BackendClosed
from etcdpy.storage.backend.fetching import THREADS_MAX
from tests.server.test_waiting_flush import running
from tests.support.client import Client
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.patches, pytest.mark.skipif(sys.platform != "linux", reason="uses the page cache")]

PODS = 300
LIST = pb.RangeRequest(key=b"pods/", range_end=b"pods0")


@asynccontextmanager
async def cold_member(directory, monkeypatch):
    """Yield a member with two revisions of each pod, none of which is in memory."""
    async with running(directory) as (_, client):
        for value in (b"old", b"new"):
            await asyncio.gather(*(client.put(f"pods/{n:03}", value * 5000) for n in range(PODS)))
    monkeypatch.setattr(databases, "memory_bytes", lambda: 1 << 20)
    async with running(directory) as (server, client):
        server.member.state.store.rows_max = 1024
        os.posix_fadvise(server.member.state.backend.database.descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
        yield server, client


def call(server, request):
    def run():
        with Client(server.client_urls[0].removeprefix("http://")) as client:
            return client.call(request)

    return asyncio.to_thread(run)


def faults():
    return [resource.getrusage(who).ru_majflt for who in (resource.RUSAGE_THREAD, resource.RUSAGE_SELF)]


@pytest.mark.parametrize(
    "message",
    [
        LIST,
        pb.TxnRequest(success=[pb.RequestOp(request_range=LIST)] * 2),
        pb.CompactionRequest(revision=2 * PODS + 1, physical=True),
    ],
    ids=["range", "txn", "compaction"],
)
def test_the_event_loop_has_hardly_any_of_the_page_faults(tmp_path, monkeypatch, message):
    async def scenario():
        async with cold_member(tmp_path, monkeypatch) as (server, client):
            before = faults()
            await call(server, message)
            own, total = (after - before for before, after in zip(before, faults(), strict=True))
            assert [kv.value for kv in (await client.get(prefix("pods/"))).kvs] == [b"new" * 5000] * PODS
            return own, total

    own, total = asyncio.run(scenario())
    if total < PODS:
        pytest.skip("the file system keeps the file in memory")
    assert own < total / 3


@pytest.mark.parametrize("digests_max", [0, 10_000])
def test_a_compaction_fetches_each_record_again_before_it_removes_it(tmp_path, monkeypatch, digests_max):
    """A large compaction has evicted the records by then, and the flush reads them."""

    async def scenario():
        async with cold_member(tmp_path, monkeypatch) as (server, _):
            backend, store = server.member.state.backend, server.member.state.store
            store.compactor.hashes.digests_max = digests_max
            backend.fetch, delete, was_fetched = Mock(wraps=backend.fetch), backend.delete, []

            def observed_delete(bucket, key):
                if bucket == Bucket.KEY:
                    was_fetched.append(key in backend.fetch.call_args.args[0])
                delete(bucket, key)

            backend.delete = observed_delete
            await call(server, pb.CompactionRequest(revision=2 * PODS + 1, physical=True))
            assert was_fetched == [True] * PODS

    asyncio.run(scenario())


def test_other_clients_are_served_while_a_list_waits_for_the_disk(tmp_path, monkeypatch):
    async def scenario():
        async with cold_member(tmp_path, monkeypatch) as (server, client):
            disk, threads = threading.Event(), server.member.state.backend._fetcher._threads
            slow_reads = [threads.submit(disk.wait, 60) for _ in range(THREADS_MAX)]
            await wait_until(lambda: all(read.running() for read in slow_reads))
            listing = asyncio.create_task(client.get(prefix("pods/")))
            try:
                await wait_until(threads._work_queue.qsize)
                await client.delete("pods/000")
                assert (await client.get("pods/001")).count == 1
                assert not listing.done()
            finally:
                disk.set()
            assert len((await listing).kvs) == PODS

    asyncio.run(scenario())


def test_a_fetch_ends_whatever_has_happened_to_the_file(tmp_path):
    loop, ended = SimpleQueue(), []
    backend = Backend.open(tmp_path / "db", call_soon=loop.put)
    backend.put(Bucket.KEY, b"record", b"value")
    backend.flush_sync()
    replaced = backend.database
    with backend.view():
        backend.defragment(ended.append)
        while not ended:
            loop.get(timeout=60)()
        with pytest.raises(BackendClosed):  # another thread may close the file at any moment
            replaced.view()
    for state, database in [("open", backend.database), ("replaced", replaced), ("closed", backend.database)]:
        if state == "closed":
            backend.close()
        backend._fetcher.submit(database, [b"record", b"missing", b""], 100, partial(ended.append, state))
        while state not in ended:
            loop.get(timeout=60)()
        assert database.open_readers == 1
    assert ended == [None, "open", "replaced", "closed"]
    assert not any(thread.is_alive() for thread in backend._fetcher._threads._threads)


def test_the_response_to_a_write_waits_for_no_fetch(tmp_path, monkeypatch):
    """A compaction could fail it meanwhile."""
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"key"))

    async def scenario():
        async with cold_member(tmp_path, monkeypatch) as (server, _):
            response = await call(server, pb.TxnRequest(success=[put, pb.RequestOp(request_range=LIST)]))
            assert len(response.responses[1].response_range.kvs) == PODS
            assert not server.member.state.backend._fetcher._threads._threads

    asyncio.run(scenario())
