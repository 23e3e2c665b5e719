"""Unary calls of `AsyncClient` at a scripted server: results, errors, cancellation and TLS."""

import asyncio
import contextlib
import gc

import grpc
import pytest

from etcdpy.client import AsyncClient, Cancelled, DeadlineExceeded, NoSpace, NotSent, Settings, Tls
from etcdpy.proto import rpc_pb2 as pb
from tests.support.pki import Authority


class Puts:
    """A server whose answer to a put is selected by the key."""

    def __init__(self):
        self.is_waiting, self.was_cancelled = asyncio.Event(), asyncio.Event()
        self.keys = []

    async def put(self, request, context):
        self.keys.append(request.key)
        self.metadata, self.seconds_left = dict(context.invocation_metadata()), context.time_remaining()
        if request.key == b"refuse":
            await context.abort(
                grpc.StatusCode.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded"
            )
        if request.key == b"hang":
            self.is_waiting.set()
            try:
                await asyncio.Future()
            finally:
                self.was_cancelled.set()
        return pb.PutResponse(header=pb.ResponseHeader(revision=len(request.value))).SerializeToString()


@contextlib.asynccontextmanager
async def connected(credentials=None, tls=None):
    puts, server = Puts(), grpc.aio.server()
    handler = grpc.unary_unary_rpc_method_handler(puts.put, pb.PutRequest.FromString)
    server.add_generic_rpc_handlers(
        [grpc.method_handlers_generic_handler("etcdserverpb.KV", {"Put": handler})]
    )
    address = "127.0.0.1:0"
    port = server.add_secure_port(address, credentials) if credentials else server.add_insecure_port(address)
    await server.start()
    try:
        async with AsyncClient(
            f"127.0.0.1:{port}", settings=Settings(token="t", timeout=100, tls=tls)
        ) as client:
            yield client, puts
    finally:
        await server.stop(None)


def test_responses_errors_metadata_and_deadlines(one_round):
    async def main():
        async with connected() as (client, puts):
            assert (await client.put("k", "abc")).header.revision == 3
            assert puts.metadata["token"] == "t"
            assert 0 < puts.seconds_left < 102
            await client.within(None).put("k", "")
            assert puts.seconds_left is None
            with pytest.raises(NoSpace, match="database space exceeded"):
                await client.put("refuse", "")
            with pytest.raises(DeadlineExceeded):
                await client.within(0.02).put("hang", "")
            with pytest.raises(NotSent):
                await client.at("unix:///nonexistent/socket").put("k", "")

    asyncio.run(main())


@pytest.mark.parametrize("how", ["cancel", "close"])
def test_call_that_is_given_up_ends_at_the_server(how):
    async def main():
        async with connected() as (client, puts):
            task = asyncio.create_task(client.put("hang", ""))
            await puts.is_waiting.wait()
            if how == "cancel":
                task.cancel()
                with pytest.raises(asyncio.CancelledError):
                    await task
                assert (await client.put("k", "a")).header.revision == 1
            else:
                await client.close()
                with pytest.raises(Cancelled, match="Channel closed") as caught:
                    await task
                assert caught.value.maybe_applied
            await asyncio.wait_for(puts.was_cancelled.wait(), 60)

    asyncio.run(main())


def test_each_of_many_callers_gets_its_own_outcome():
    async def main():
        async with connected() as (client, puts):
            late = asyncio.create_task(client.put("hang", ""))
            await puts.is_waiting.wait()
            calls = [client.put("k", "x" * size) for size in range(20)]
            calls += [client.put("refuse", ""), client.within(0.02).put("hang", "")]
            outcomes = asyncio.gather(*calls, return_exceptions=True)
            await asyncio.sleep(0)
            *results, refused, expired = await outcomes
            assert [one.header.revision for one in results] == list(range(20))
            assert isinstance(refused, NoSpace)
            assert isinstance(expired, DeadlineExceeded)
            late.cancel()
            await asyncio.wait([late])

    asyncio.run(main())


def test_interceptors_of_a_tracing_library_see_the_calls(monkeypatch):
    seen, create = [], grpc.aio.insecure_channel

    class Interceptor(grpc.aio.UnaryUnaryClientInterceptor):
        async def intercept_unary_unary(self, continuation, details, request):
            seen.append(request.key)
            return await continuation(details, request)

    monkeypatch.setattr(
        grpc.aio, "insecure_channel", lambda *given: create(*given, interceptors=[Interceptor()])
    )

    async def main():
        async with connected() as (client, _):
            await client.put("k", "")

    asyncio.run(main())
    assert seen == [b"k"]


def test_tls(one_round, tmp_path):
    authority, stranger = Authority(tmp_path / "ours"), Authority(tmp_path / "other")
    files = authority.server(hosts=("127.0.0.1",))
    credentials = grpc.ssl_server_credentials([(files.key.read_bytes(), files.cert.read_bytes())])

    async def put(ca):
        async with connected(credentials, Tls(ca=ca)) as (client, _):
            return (await client.put("k", "abc")).header.revision

    assert asyncio.run(put(authority.ca)) == 3
    with pytest.raises(NotSent, match=r"(?i)certificate"):
        asyncio.run(put(stranger.ca))


@pytest.mark.release
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")  # grpcio's own
def test_client_whose_event_loop_is_closed_sends_nothing(shared_server):
    client = shared_server.async_client()
    asyncio.run(client.put("k", "first"))
    with pytest.raises(RuntimeError, match="Event loop is closed"):
        asyncio.run(client.put("k", "second"))
    del client
    gc.collect()
    with shared_server.client() as other:
        assert other.get("k").value == b"first"
