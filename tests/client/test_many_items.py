"""Many watches, leases or keys do not cost a round trip each. The tests count RPCs or hold responses back."""

import asyncio
import itertools
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from etcdpy.client import (
    AsyncClient,
    DeadlineExceeded,
    LeaseNotFound,
    PermissionDenied,
    ResourceExhausted,
    Settings,
    op,
    prefix,
    renewal_stream,
    rpcs,
)
from etcdpy.client.errors import TEXT_INVALID_TOKEN, TEXT_PERMISSION_DENIED
from etcdpy.client.recipes.queue_retries import encode_dead_letter
from etcdpy.client.transport.caller import Caller
from etcdpy.proto import rpc_pb2 as pb

pytestmark = pytest.mark.land

ITEMS = 200
WAIT_S = 30


@pytest.fixture
def calls(monkeypatch):
    """The RPCs that clients have called."""
    called, call = [], Caller.call

    def record(caller, rpc, request, **options):
        called.append(rpc)
        return call(caller, rpc, request, **options)

    monkeypatch.setattr(Caller, "call", record)
    return called


@pytest.fixture
def blocking(either_server):
    with either_server.client(timeout=WAIT_S) as client:
        client.delete(prefix(""))
        yield client


def run_with_member(rpc, respond, scenario, **settings):
    """Return `scenario(client)` on a server where `respond` handles the streams of `rpc`."""

    class Handler(grpc.GenericRpcHandler):
        def service(self, details):
            if details.method == rpcs.AUTHENTICATE.path:
                token = pb.AuthenticateResponse(token="t").SerializeToString()
                return grpc.unary_unary_rpc_method_handler(lambda *_: token)
            return grpc.stream_stream_rpc_method_handler(
                respond, rpc.request.FromString, rpc.response.SerializeToString
            )

    async def main(port):
        async with AsyncClient(f"127.0.0.1:{port}", timeout=WAIT_S, **settings) as client:
            return await scenario(client)

    with ThreadPoolExecutor(32) as pool:
        server = grpc.server(pool, handlers=[Handler()])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        try:
            return asyncio.run(main(port))
        finally:
            server.stop(None).wait(WAIT_S)


def put_all(client, pairs):
    puts = [op.put(key, value) for key, value in pairs.items()]
    for first in range(0, len(puts), 100):
        client.txn(then=puts[first : first + 100])


# Watches.


@pytest.mark.release
@pytest.mark.parametrize(
    "status",
    [(grpc.StatusCode.UNAVAILABLE, "stopping"), (grpc.StatusCode.UNAUTHENTICATED, TEXT_INVALID_TOKEN)],
    ids=["reconnection", "new token"],
)
def test_watches_are_opened_and_resumed_without_waiting_for_each_other(status):
    streams = itertools.count()

    def respond(requests, context):
        creations = []
        for count in (1, ITEMS - 1):  # the first response shows that the server keeps the ids
            held = [request.create_request for request in itertools.islice(requests, count)]
            creations += held
            for one in held:
                yield pb.WatchResponse(header={"revision": 7}, watch_id=one.watch_id, created=True)
        if next(streams) == 0:
            next(requests)  # the request for progress
            context.abort(*status)
        for one in creations:
            event = {"kv": {"key": one.key, "mod_revision": one.start_revision}}
            yield pb.WatchResponse(watch_id=one.watch_id, events=[event])
        list(requests)

    async def scenario(client):
        watches = await asyncio.gather(*(client.watch(str(number)) for number in range(ITEMS)))
        watches[0].request_progress()
        events = [(await watch.next_batch(WAIT_S)).events[0] for watch in watches]
        for watch in watches:
            await watch.close()  # the server never confirms it
        return [(int(event.key), event.revision) for event in events]

    found = run_with_member(rpcs.WATCH, respond, scenario, user="u", password="p")
    assert found == [(number, 8) for number in range(ITEMS)]


# Leases.


@pytest.mark.release
def test_concurrent_renewals_share_a_stream(blocking, calls):
    ttls = {blocking.grant(ttl): ttl for ttl in (600, 700, 800)}
    ids = [*ttls, 1] * (ITEMS // 4)

    async def renew_all():
        async with AsyncClient(blocking.endpoints, timeout=WAIT_S) as many:
            return await asyncio.gather(*map(many.keep_alive_once, ids), return_exceptions=True)

    found = [type(one) if isinstance(one, Exception) else one for one in asyncio.run(renew_all())]
    assert found == [ttls.get(id, LeaseNotFound) for id in ids]
    assert calls.count(rpcs.LEASE_KEEP_ALIVE) == renewal_stream.OWN_RPCS_MAX


def test_blocking_and_async_clients_attach_leases_through_the_stream(
    connect_running, either_server, monkeypatch
):
    monkeypatch.setattr(renewal_stream, "OWN_RPCS_MAX", 0)
    client = connect_running(either_server.endpoint)
    with client.keep_alive(client.grant(600)) as lease:
        assert (lease.is_held, lease.ttl) == (True, 600)
    with pytest.raises(LeaseNotFound):
        client.keep_alive(lease.id)


def test_renewals_on_the_stream_do_not_wait_for_each_other_and_survive_its_end(monkeypatch):
    monkeypatch.setattr(renewal_stream, "OWN_RPCS_MAX", 0)
    streams = itertools.count()

    def respond(requests, context):
        held = list(itertools.islice(requests, ITEMS))
        if next(streams) == 0:
            context.abort(grpc.StatusCode.UNAVAILABLE, "stopping")
        for request in reversed(held):
            yield pb.LeaseKeepAliveResponse(ID=request.ID, TTL=request.ID)
        list(requests)

    async def scenario(client):
        return await asyncio.gather(*map(client.keep_alive_once, range(1, ITEMS + 1)))

    assert run_with_member(rpcs.LEASE_KEEP_ALIVE, respond, scenario) == list(range(1, ITEMS + 1))


def test_refused_renewal_does_not_fail_the_others_on_its_stream(monkeypatch):
    monkeypatch.setattr(renewal_stream, "OWN_RPCS_MAX", 0)

    def respond(requests, context):
        for request in requests:
            if request.ID == 2:
                context.abort(grpc.StatusCode.PERMISSION_DENIED, TEXT_PERMISSION_DENIED)
            yield pb.LeaseKeepAliveResponse(ID=request.ID, TTL=60)

    async def scenario(client):
        return await asyncio.gather(*map(client.keep_alive_once, (1, 2, 3)), return_exceptions=True)

    first, refused, last = run_with_member(rpcs.LEASE_KEEP_ALIVE, respond, scenario)
    assert (first, type(refused), last) == (60, PermissionDenied, 60)


def test_renewal_on_the_stream_has_a_timeout(monkeypatch):
    monkeypatch.setattr(renewal_stream, "OWN_RPCS_MAX", 0)

    def respond(requests, _context):
        yield from (pb.LeaseKeepAliveResponse(ID=one.ID, TTL=60) for one in requests if one.ID == 1)

    async def scenario(client):
        with pytest.raises(DeadlineExceeded):
            await client.within(0.05).keep_alive_once(2)
        return client._renewal_stream.is_needed(), await client.keep_alive_once(1)

    assert run_with_member(rpcs.LEASE_KEEP_ALIVE, respond, scenario) == (False, 60)


# Transactions.


def test_get_many_reads_batches_at_one_revision(blocking, calls, monkeypatch):
    pairs = {f"k{number}": b"%d" % number for number in range(ITEMS)}
    put_all(blocking, pairs)
    run = blocking._run

    async def run_and_write(operation):
        result = await run(operation)
        await run(op.put(f"k{ITEMS - 1}", "later"))
        return result

    monkeypatch.setattr(blocking, "_run", run_and_write)
    calls.clear()
    found = blocking.transact(lambda txn: txn.get_many(["missing", *pairs, "k0"]))
    assert found == [None, *pairs.values(), b"0"]
    assert calls == [rpcs.TXN, rpcs.PUT] * 2


def test_get_many_sees_earlier_writes_and_detects_conflicts(blocking):
    put_all(blocking, dict.fromkeys("abc", "old"))
    seen = []

    def body(txn):
        txn.put("a", "own")
        txn.delete("b")
        seen.append(txn.get_many(["a", "b", "c", "d"]))
        if len(seen) == 1:
            blocking.put("d", "new")

    blocking.transact(body)
    assert seen == [[b"own", None, b"old", None], [b"own", None, b"old", b"new"]]
    with pytest.raises(TypeError, match="use `get`"):
        blocking.transact(lambda txn: txn.get_many("abc"))


def test_batches_of_reads_shrink_to_the_limits_of_server_and_client(candidate_servers):
    pairs = {str(number): bytes(500 + number) for number in range(10)}
    limited = Settings(max_message_bytes=1500)
    with candidate_servers.single("--max-txn-ops=5") as server, server.client(settings=limited) as client:
        for key, value in pairs.items():
            client.put(key, value)
        assert client.transact(lambda txn: txn.get_many(pairs)) == list(pairs.values())
        client.put("large", bytes(2000))
        with pytest.raises(ResourceExhausted):
            client.transact(lambda txn: txn.get_many(["0", "large"]))


def test_retry_reads_the_keys_of_the_previous_attempt_at_once(blocking, calls):
    attempts = []

    def body(txn):
        calls.clear()
        attempts.append([txn.get(key) for key in ("abcd" if not attempts else "abc")])
        txn.put("result", "")
        # The retry has fetched "d", but does not depend on it.
        blocking.put("b" if len(attempts) == 1 else "d", "new")

    blocking.transact(body)
    assert attempts == [[None] * 4, [None, b"new", None]]
    assert calls == [rpcs.TXN, rpcs.PUT, rpcs.TXN]


def test_concurrent_reads_of_a_transaction_see_one_revision(blocking, monkeypatch):
    put_all(blocking, dict.fromkeys("ab", "old"))

    async def main():
        async with AsyncClient(blocking.endpoints) as client:
            run, is_changed = client._run, asyncio.Event()

            async def write_between_reads(operation):
                if operation.request.key == b"b":
                    await is_changed.wait()
                result = await run(operation)
                if not is_changed.is_set():
                    put_all(blocking, dict.fromkeys("ab", "new"))
                    is_changed.set()
                return result

            monkeypatch.setattr(client, "_run", write_between_reads)
            return await client.transact(lambda txn: asyncio.gather(txn.get("a"), txn.get("b")))

    assert asyncio.run(main()) == [b"old", b"old"]


# Queues.


def test_dead_letters_in_slots_are_read_together(blocking, calls):
    for number in range(9):
        stored = {
            f"slots/{number}/item": str(number),
            f"slots/{number}/dead": encode_dead_letter(b"", 1, ""),
            f"items/{number}": f"value {number}",
        }
        put_all(blocking.namespace("q.queue/"), stored)
    blocking.delete("q.queue/items/0")
    queue = blocking.queue("q")
    queue.put("ready")
    calls.clear()
    assert (queue.size(), len(calls)) == (1, 2)
    calls.clear()
    assert [one.value for one in queue.dead_letters()] == [b"", *(b"value %d" % n for n in range(1, 9))]
    assert len(calls) == 3
