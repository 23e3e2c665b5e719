"""If the file is too large for the page cache, other threads wait for the disk instead of the event loop."""

import asyncio
import os
import resource
import sys
import threading
from contextlib import asynccontextmanager
from functools import partial

import grpc
import pytest

from etcdpy.api.callbacks import result_of
from etcdpy.client import prefix
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.apply import entry_fetches
from etcdpy.server.repair.damage_guard import DamageGuard
from etcdpy.server.repair.scrubber import Scrubber
from etcdpy.server.startup import databases
from etcdpy.storage.backend import Bucket
from etcdpy.storage.backend.fetching import THREADS_MAX, Fetcher, Queue
from tests.server.running_member import running
from tests.state.mvcc_watch.conftest import RecordingSink
from tests.support.client import Client
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.land, pytest.mark.skipif(sys.platform != "linux", reason="uses the page cache")]

PODS, LEASE = 300, 7
SOME_KEYS = [b"pods/%03d" % number for number in range(0, PODS, 3)]
LIST = pb.RangeRequest(key=b"pods/", range_end=b"pods0")


@asynccontextmanager
async def cold_member(directory, monkeypatch, pods=PODS, repeats=5000, key_bytes=0):
    """Yield a member with two revisions of each pod, none of which is in memory."""
    async with running(directory) as (server, _):
        await call(server, pb.LeaseGrantRequest(ID=LEASE, TTL=3600))
        keys = [(b"pods/%03d" % number).ljust(key_bytes) for number in range(pods)]
        for value in (b"old", b"new"):
            puts = [pb.PutRequest(key=key, value=value * repeats, lease=LEASE) for key in keys]
            await asyncio.gather(
                *(result_of(partial(server.member.propose_internal, "put", put)) for put in puts)
            )
    monkeypatch.setattr(databases, "memory_bytes", lambda: 1 << 20)
    async with running(directory) as (server, client):
        server._runtime.background.scrubber._abandon()  # it would read the file
        server.member.state.backend._fetcher.check_interval_s = 60
        server.member.state.store.rows_max = 1024
        server.member.inbox.pending.timeout_s = 60  # thousands of reads from a busy disk take long
        os.posix_fadvise(server.member.state.backend.database.descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
        yield server, client


def call(server, *requests):
    """Send requests one after another, and return the last response."""

    def run():
        with Client(server.client_urls[0].removeprefix("http://")) as client:
            return [client.call(request) for request in requests][-1]

    return asyncio.to_thread(run)


def faults():
    return [resource.getrusage(who).ru_majflt for who in (resource.RUSAGE_THREAD, resource.RUSAGE_SELF)]


def check_faults(before, after, total_min=PODS // 2):
    own, total = (new - old for old, new in zip(before, after, strict=True))
    if total < total_min:
        pytest.skip("the file system keeps the file in memory")
    assert own < total / 4


def update(key, **fields):
    compare = pb.Compare(key=key, target="VERSION", result="EQUAL", version=2)
    put = pb.PutRequest(key=key, value=b"newest", **fields)
    return pb.TxnRequest(
        compare=[compare], success=[{"request_put": put}], failure=[{"request_range": {"key": key}}]
    )


REQUESTS = {
    "range": [LIST],
    "txn": [pb.TxnRequest(success=[pb.RequestOp(request_range=LIST)] * 2)],
    "compaction": [pb.CompactionRequest(revision=2 * PODS + 1, physical=True)],
    "gets": [pb.RangeRequest(key=key) for key in SOME_KEYS],
    "old gets": [pb.RangeRequest(key=key, revision=PODS + 1) for key in SOME_KEYS],
    "short lists": [pb.RangeRequest(key=key, range_end=b"pods0", limit=1) for key in SOME_KEYS],
    "reading txns": [pb.TxnRequest(success=[{"request_range": {"key": key}}]) for key in SOME_KEYS],
    "updates": [update(key) for key in SOME_KEYS],
    "checked puts": [pb.PutRequest(key=key, prev_kv=True) for key in SOME_KEYS],
}


@pytest.mark.release
@pytest.mark.parametrize("name", REQUESTS)
def test_the_event_loop_has_hardly_any_of_the_page_faults(tmp_path, monkeypatch, name):
    async def scenario():
        async with cold_member(tmp_path, monkeypatch) as (server, client):
            before = faults()
            await call(server, *REQUESTS[name])
            after = faults()
            assert (await client.get("pods/001")).kvs[0].value == b"new" * 5000
            return before, after

    check_faults(*asyncio.run(scenario()))


@pytest.mark.release
@pytest.mark.parametrize("name", ["puts", "delete", "revoke"])
def test_entries_fetch_the_previous_values_for_watchers(tmp_path, monkeypatch, name):
    requests = {
        "puts": [pb.PutRequest(key=key) for key in SOME_KEYS],
        "delete": [pb.DeleteRangeRequest(key=b"pods/", range_end=b"pods0")],
        "revoke": [pb.LeaseRevokeRequest(ID=LEASE)],
    }

    async def scenario():
        async with cold_member(tmp_path, monkeypatch) as (server, _):
            sink = RecordingSink()
            server.member.state.hub.watch(b"pods/", b"pods0", watch_id=1, sink=sink, prev_kv=True)
            before = faults()
            await call(server, *requests[name])
            await wait_until(lambda: sink.responses)
            assert sink.responses[1][0][1].events[0].prev_kv.value == b"new" * 5000
            return before, faults()

    check_faults(*asyncio.run(scenario()))


@pytest.mark.release
def test_odd_requests_are_answered_as_with_a_warm_file(tmp_path, monkeypatch):
    most = (1 << 63) - 1
    reads = [
        {"key": b"pods/001", "revision": most},
        {"key": b"pods/001", "revision": -most, "limit": -most},
        {"key": b"pods/", "range_end": b"\0", "limit": most, "count_only": True},
        {"key": b"z", "range_end": b"a"},
        {"key": b"long" * 500},
        {"key": b"long" * 500, "range_end": b"pods/002"},
    ]
    requests = [pb.RangeRequest(**fields) for fields in reads]
    requests += [pb.TxnRequest(success=[{"request_range": fields}]) for fields in reads]
    requests += [pb.LeaseRevokeRequest(ID=-1), pb.DeleteRangeRequest(key=b"z", range_end=b"a", prev_kv=True)]

    async def outcomes(server):
        results = await asyncio.gather(*(call(server, one) for one in requests), return_exceptions=True)
        return [one.details() if isinstance(one, grpc.RpcError) else one for one in results]

    async def scenario():
        async with cold_member(tmp_path, monkeypatch) as (server, _):
            cold = await outcomes(server)
            server.member.state.backend._observer, server.member.state.backend.is_cold = None, False
            assert await outcomes(server) == cold

    asyncio.run(scenario())


@pytest.mark.release
@pytest.mark.patches
def test_a_large_entry_is_fetched_in_parts(tmp_path, monkeypatch):
    async def scenario():
        async with cold_member(tmp_path, monkeypatch, pods=4000, repeats=700) as (server, _):
            monkeypatch.setattr(DamageGuard, "checks_writes", False)  # as in a cluster
            before = faults()
            response = await call(
                server, pb.DeleteRangeRequest(key=b"pods/", range_end=b"pods0", prev_kv=True)
            )
            assert [kv.value for kv in response.prev_kvs] == [b"new" * 700] * 4000
            return before, faults()

    check_faults(*asyncio.run(scenario()))


@pytest.mark.release
@pytest.mark.parametrize("fields", [{"keys_only": True}, {"limit": 1}], ids=["scan", "count"])
def test_the_index_of_a_list_is_fetched(tmp_path, monkeypatch, fields):
    async def scenario():
        async with cold_member(tmp_path, monkeypatch, pods=2000, repeats=1, key_bytes=480) as (server, _):
            before = faults()
            response = await call(server, pb.RangeRequest(key=b"pods/", range_end=b"pods0", **fields))
            assert response.count == 2000
            return before, faults()

    check_faults(*asyncio.run(scenario()))


@pytest.mark.release
@pytest.mark.patches
def test_the_scrubber_reads_from_the_disk_in_another_thread(tmp_path, monkeypatch):
    """It checks the pages without a mapping, which causes no page faults."""

    def reads():
        return [resource.getrusage(who).ru_inblock for who in (resource.RUSAGE_THREAD, resource.RUSAGE_SELF)]

    def evicting(scrubber, current, backend):
        # Otherwise the check of the pages would bring in everything that the later checks read.
        if current.unfetched is not None:
            os.posix_fadvise(backend.database.descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
        return start_fetch(scrubber, current, backend)

    async def scenario():
        async with cold_member(tmp_path, monkeypatch) as (server, _):
            monkeypatch.setattr(Scrubber, "_start_fetch", evicting)
            scrubber, ended, before = (
                server._runtime.background.scrubber,
                asyncio.Event(),
                (faults(), reads()),
            )
            scrubber.hurry(ended.set)
            await ended.wait()
            assert not scrubber.found
            return zip(before, (faults(), reads()), strict=True)

    start_fetch = Scrubber._start_fetch
    for before, after in asyncio.run(scenario()):
        check_faults(before, after, 10)


@pytest.mark.release
@pytest.mark.parametrize("digests_max", [0, 10_000])
@pytest.mark.patches
def test_a_compaction_fetches_each_record_again_before_it_removes_it(tmp_path, monkeypatch, digests_max):
    """A large compaction has evicted the records by then, and the flush reads them."""

    async def scenario():
        async with cold_member(tmp_path, monkeypatch) as (server, _):
            backend, store = server.member.state.backend, server.member.state.store
            store.compactor.hashes.digests_max = digests_max
            fetch, delete, fetched, was_fetched = backend.fetch, backend.delete, [], []

            def observed_fetch(queue, lookups, done):
                if queue is Queue.SCANS:
                    fetched.append(lookups)
                return fetch(queue, lookups, done)

            def observed_delete(bucket, key):
                if bucket == Bucket.KEY:
                    was_fetched.append(key in fetched[-1].args[0])
                delete(bucket, key)

            backend.fetch, backend.delete = observed_fetch, observed_delete
            await call(server, pb.CompactionRequest(revision=2 * PODS + 1, physical=True))
            assert was_fetched == [True] * PODS

    asyncio.run(scenario())


def test_other_clients_are_served_while_a_list_waits_for_the_disk(tmp_path, monkeypatch):
    async def scenario():
        async with cold_member(tmp_path, monkeypatch) as (server, client):
            disk, threads = threading.Event(), server.member.state.backend._fetcher._threads[Queue.SCANS].pool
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


def test_the_response_to_a_write_waits_for_no_fetch(tmp_path, monkeypatch):
    """A compaction could fail it meanwhile."""
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"key"))

    async def scenario():
        async with cold_member(tmp_path, monkeypatch) as (server, _):
            response = await call(server, pb.TxnRequest(success=[put, pb.RequestOp(request_range=LIST)]))
            assert len(response.responses[1].response_range.kvs) == PODS
            assert not server.member.state.backend._fetcher._threads[Queue.SCANS].lookups

    asyncio.run(scenario())


@pytest.mark.release
@pytest.mark.patches
def test_entries_and_reads_keep_their_order_while_a_fetch_is_slow(tmp_path, monkeypatch):
    def slow_for_the_first(data, *arguments):
        if b"first" in data:
            assert disk.wait(60)
        fetched.append(data)
        return lookups_of_entry(data, *arguments)

    async def scenario():
        async with cold_member(tmp_path, monkeypatch) as (server, client):
            member, committed = server.member, server._runtime.raft_loop.committed
            try:
                first = asyncio.create_task(client.put("key", "first"))
                await wait_until(lambda: any(b"first" in entry.data for entry in committed.waiting))
                second = asyncio.create_task(client.put("key", "second"))
                await wait_until(lambda: any(b"second" in data for data in fetched))
                read = asyncio.create_task(client.get("key"))
                await wait_until(lambda: member.reads.confirmed)
                assert not (await client.get("key", serializable=True)).kvs
                assert not any(task.done() for task in (first, second, read))
            finally:
                disk.set()
            assert [(kv.value, kv.version) for kv in (await read).kvs] == [(b"second", 2)]
            await asyncio.gather(first, second)

    disk, fetched, lookups_of_entry = threading.Event(), [], entry_fetches.lookups_of_entry
    monkeypatch.setattr(entry_fetches, "lookups_of_entry", slow_for_the_first)
    asyncio.run(scenario())


@pytest.mark.release
@pytest.mark.parametrize("fault", ["hangs", "fails"])
@pytest.mark.patches
def test_requests_succeed_without_their_fetches(tmp_path, monkeypatch, fault):
    def broken(*_):
        if fault == "hangs":
            disk.wait(60)
        raise OSError("no such page")

    async def scenario():
        async with cold_member(tmp_path, monkeypatch) as (server, client):
            server.member.state.backend._fetcher.check_interval_s = 0.01
            server.member.state.backend._fetcher._timer = (
                None  # so that no check with the old interval is due
            )
            monkeypatch.setattr(Fetcher, "_look_up", broken)
            try:
                for key in SOME_KEYS[: 2 * THREADS_MAX]:
                    assert (await call(server, update(key))).succeeded
                    assert (await client.get(key)).kvs[0].value == b"newest"
                assert len((await client.get(prefix("pods/"))).kvs) == PODS
                await call(server, *REQUESTS["compaction"])
            finally:
                disk.set()

    disk = threading.Event()
    asyncio.run(scenario())


@pytest.mark.release
def test_the_event_loop_finds_the_damage_that_a_fetch_has_met(tmp_path, monkeypatch):
    async def scenario():
        async with cold_member(tmp_path, monkeypatch) as (server, client):
            await client.put("key", b"precious" * 1000)
            backend = server.member.state.backend
            await result_of(backend.flush)
            os.pwrite(backend.database.descriptor, b"P", backend.path.read_bytes().index(b"precious"))
            with pytest.raises(grpc.RpcError) as raised:
                await call(server, pb.RangeRequest(key=b"key"))
            assert raised.value.code() is grpc.StatusCode.DATA_LOSS
            assert (await client.get("pods/001")).count == 1

    asyncio.run(scenario())


@pytest.mark.parametrize("waiter", [Queue.ENTRIES, Queue.SCANS], ids=["entry", "compaction"])
@pytest.mark.patches
def test_work_that_waits_for_a_fetch_continues_only_after_a_restart(tmp_path, monkeypatch, waiter):
    async def scenario():
        callbacks, errors = [], []
        async with cold_member(tmp_path, monkeypatch) as (server, client):
            member = server.member
            await client.put("key", "old")
            member.state.backend.fetch = lambda queue, _, done: queue is waiter and not callbacks.append(done)
            member.propose_internal("put", pb.PutRequest(key=b"key", value=b"new"), lambda _: None)
            member.propose_internal("compaction", REQUESTS["compaction"][0], lambda _: None)
            index = member.applied_index + 2
            await wait_until(lambda: callbacks and member.node.commit >= index)
        member.scheduler.guard, member.report_damage = lambda step: step(), errors.append
        for done in callbacks:
            done()
        await wait_until(lambda: not any(work.size for work in member.scheduler.kinds))
        assert not errors, "the closed database was read"
        async with running(tmp_path) as (server, client):
            assert [(kv.value, kv.version) for kv in (await client.get("key")).kvs] == [(b"new", 2)]
            await wait_until(lambda: server.member.state.store.compactor.finished_revision > 0)

    asyncio.run(scenario())
