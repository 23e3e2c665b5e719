"""`put_many`, `get_many` and `delete_many`: their batches, their revision, and their errors."""

import asyncio
import copy
import threading
from unittest.mock import patch

import grpc
import pytest

from etcdpy.client import (
    AsyncClient,
    BulkResult,
    BulkWriteError,
    Client,
    LeaseNotFound,
    Settings,
    bulk,
    prefix,
    rpcs,
)
from etcdpy.client.errors import error_from_status

pytestmark = pytest.mark.land

WAIT_S = 30


def items(count, value=b"v"):
    return {b"k/%05d" % number: value + b"%d" % number for number in range(count)}


def stored(client):
    return {kv.key: kv.value for kv in client.get(prefix("k/"))}


def intercept(client, around):
    """Pass each request of a client to `around(send, rpc, request)`."""
    call = client._caller.call
    client._caller.call = lambda rpc, request, **options: around(
        lambda: call(rpc, request, **options), rpc, request
    )


def test_many_keys_are_written_read_and_deleted(client):
    wanted = items(700)
    done = client.put_many(wanted)
    assert done == BulkResult(client.get("k").header.revision, 700)
    assert stored(client) == wanted
    keys = ["missing", *reversed(wanted), "k/00001"]
    assert [found.value for found in client.get_many(keys)] == [None, *reversed(wanted.values()), b"v1"]
    assert client.delete_many(keys).count == 700
    assert stored(client) == {}
    assert client.get_many(["k/00002"], revision=done.revision)[0].value == b"v2"


def test_pairs_leases_namespaces_and_nothing(client):
    lease = client.grant(600)
    assert client.namespace("k/").put_many(iter([("a", "1"), ("b", ""), (b"a", "2")]), lease=lease).count == 2
    assert [(kv.key, kv.value, kv.lease) for kv in client.get(prefix("k/"))] == [
        (b"k/a", b"2", lease),
        (b"k/b", b"", lease),
    ]
    assert client.put_many({}) == client.delete_many([]) == BulkResult(0, 0)
    assert client.get_many([]) == []


@pytest.mark.parametrize("last", [("k/z", None), ("", "v"), (1, "v"), "kv", ("k/z",)])
def test_mistake_in_the_last_item_writes_nothing(shared_server, last):
    with shared_server.client() as client:
        with pytest.raises((TypeError, ValueError)):
            client.put_many([*items(200).items(), last])
        with pytest.raises(TypeError, match="not a single key"):
            client.delete_many("k/1")
        assert stored(client) == {}


@pytest.mark.release
@pytest.mark.parametrize("flag", ["--max-txn-ops=1", "--max-txn-ops=50", "--max-request-bytes=20000"])
def test_batches_shrink_to_the_limits(either_servers, connect, flag):
    wanted = items(300, bytes(9000))
    with either_servers.single(flag) as server:
        client = connect(server.endpoint, timeout=WAIT_S, settings=Settings(max_message_bytes=100_000))
        assert client.put_many(wanted).count == 300
        assert [found.value for found in client.get_many(wanted)] == list(wanted.values())
        assert client.delete_many(wanted).count == 300


@pytest.mark.release
def test_thousand_large_values(client):
    wanted = items(1000, bytes(100_000))
    patient = client.within(120)
    assert patient.put_many(wanted).count == 1000
    assert [found.value for found in patient.get_many(wanted)] == list(wanted.values())


@pytest.mark.release
@pytest.mark.parametrize("current", [0, -1])
def test_all_batches_read_one_revision(client, either_server, current):
    wanted = items(400)
    revision = client.put_many(wanted).revision

    async def delete_after(send, rpc, request):
        response = await send()
        other.delete(prefix("k/"))
        return response

    with either_server.client() as other:
        intercept(client, delete_after)
        found = client.get_many(wanted, revision=current)
    assert [result.value for result in found] == list(wanted.values())
    assert {result.header.revision for result in found} == {revision}


@pytest.mark.release
def test_refused_value_is_reported_with_the_outcome_of_each_key(client):
    wanted = items(1000) | {b"k/00300": bytes(3 << 20)}
    with pytest.raises(BulkWriteError, match=r"keys: \d+ written, \d+ not, 0 unknown") as raised:
        client.put_many(wanted)
    error = copy.copy(raised.value)
    assert error.written == list(stored(client)) != []
    assert error.not_written == [key for key in wanted if key not in error.written]
    assert b"k/00300" in error.not_written
    assert error.maybe_applied


def test_error_before_any_write_has_its_cause(client):
    with pytest.raises(BulkWriteError, match="lease not found") as raised:
        client.put_many(items(300), lease=1234)
    assert isinstance(raised.value.__cause__, LeaseNotFound)
    assert (raised.value.maybe_applied, raised.value.not_written) == (False, list(items(300)))


def test_lost_response_makes_its_keys_unknown(client):
    wanted = items(1000)

    async def lose_one(send, rpc, request):
        response = await send()
        if rpc is rpcs.TXN and request.success[0].request_put.key == b"k/00256":
            raise error_from_status(grpc.StatusCode.UNAVAILABLE, "reset", maybe_applied=True)
        return response

    intercept(client, lose_one)
    with pytest.raises(BulkWriteError) as raised:
        client.put_many(wanted)
    error = raised.value
    assert error.unknown == list(wanted)[256:384]
    assert sorted(error.written + error.unknown) == list(stored(client))
    assert sorted(error.written + error.unknown + error.not_written) == list(wanted)


def test_error_lists_the_keys_as_they_were_passed(shared_server):
    wanted = {"k/text": "1", b"k/bytes": "2", "k/é": "3"}
    with shared_server.client() as client, pytest.raises(BulkWriteError) as raised:
        client.put_many(wanted, lease=1234)
    assert raised.value.not_written == list(wanted)


@pytest.mark.parametrize("text", ["etcdserver: no leader", "raft proposal dropped"])
def test_refusal_during_an_election_is_repeated_until_the_timeout(shared_server, connect, monkeypatch, text):
    monkeypatch.setattr(bulk, "PAUSE_MAX_S", 0.001)
    refusals = [text] * 3

    async def refuse(send, rpc, request):
        if refusals:
            raise error_from_status(grpc.StatusCode.UNKNOWN, refusals.pop())
        return await send()

    client = connect(shared_server.endpoint, timeout=WAIT_S)
    intercept(client, refuse)
    assert client.put_many(items(300)).count == 300
    assert {kv.version for kv in client.get(prefix("k/"))} == {1}
    assert client.delete_many(items(300)).count == 300
    refusals += [text] * 1000
    with pytest.raises(BulkWriteError, match="0 written, 300 not, 0 unknown"):
        client.within(0.01).delete_many(items(300))


def test_each_failed_batch_counts(shared_server):
    """One batch is refused, and then the responses of those in flight beside it are lost."""
    wanted = items(128 * (2 + bulk.IN_FLIGHT_MAX))
    keys = list(wanted)
    together = threading.Barrier(bulk.IN_FLIGHT_MAX, timeout=WAIT_S)
    is_refused = threading.Event()
    handle = bulk.Batches._handle_failure

    def handle_and_signal(batches, batch, error):
        handle(batches, batch, error)
        is_refused.set()

    async def fail(send, rpc, request):
        first = request.success[0].request_put.key
        if first == keys[0]:
            return await send()
        together.wait()
        if first == keys[128]:
            raise error_from_status(grpc.StatusCode.PERMISSION_DENIED, "etcdserver: permission denied")
        await send()
        assert is_refused.wait(WAIT_S)
        raise error_from_status(grpc.StatusCode.UNAVAILABLE, "reset", maybe_applied=True)

    with shared_server.client() as client, shared_server.client() as failing:
        intercept(failing, fail)
        with (
            patch.object(bulk.Batches, "_handle_failure", handle_and_signal),
            pytest.raises(BulkWriteError, match="permission denied") as raised,
        ):
            failing.put_many(wanted)
        error = raised.value
        found = list(stored(client))
        client.delete(prefix("k/"))
    assert (error.written, error.unknown) == (keys[:128], keys[256:-128])
    assert error.not_written == keys[128:256] + keys[-128:]
    assert found == error.written + error.unknown


def test_several_requests_are_in_flight(shared_server):
    together = threading.Barrier(bulk.IN_FLIGHT_MAX, timeout=WAIT_S)
    keys = list(items(128 * (1 + bulk.IN_FLIGHT_MAX)))

    async def meet(send, rpc, request):
        if request.success[0].request_delete_range.key != keys[0]:
            together.wait()
        return await send()

    with Client(shared_server.endpoint) as client:
        intercept(client, meet)
        assert client.delete_many(keys).revision > 0


@pytest.mark.parametrize("how", ["cancel", "close"])
def test_interrupted_call_sends_no_further_batch(shared_server, how):
    async def scenario():
        client = AsyncClient(shared_server.endpoint)
        requests = []
        is_full = asyncio.Event()
        resume = asyncio.Event()

        async def hold(send, rpc, request):
            requests.append(request)
            if len(requests) > bulk.IN_FLIGHT_MAX:
                is_full.set()
            if len(requests) > 1:
                await resume.wait()
            return await send()

        intercept(client, hold)
        call = asyncio.create_task(client.delete_many(items(2000)))
        await is_full.wait()
        if how == "cancel":
            call.cancel()
        else:
            await client.close()
        resume.set()
        with pytest.raises(asyncio.CancelledError if how == "cancel" else BulkWriteError):
            await call
        await asyncio.gather(*client._transport._tasks)
        await client.close()
        return len(requests)

    assert asyncio.run(scenario()) == 1 + bulk.IN_FLIGHT_MAX
