"""The fast path of `AsyncClient` for unary calls behaves like the public way of `grpc.aio`."""

from __future__ import annotations

import asyncio
import contextlib

import grpc
import pytest

from etcdpy.client import AsyncClient, Cancelled, DeadlineExceeded, NoSpace, NotSent, Settings, direct_calls
from etcdpy.proto import rpc_pb2 as pb


@pytest.fixture(params=["direct", "public"])
def is_direct(request, monkeypatch):
    """Selects the way. The direct one is also tried with releases of grpcio that are not known yet."""
    monkeypatch.setattr(direct_calls, "VERSION_MAX", (99, 0) if request.param == "direct" else (1, 0))
    return request.param == "direct"


class Puts:
    """A server whose answer to a put is selected by the key."""

    def __init__(self):
        self.is_waiting, self.was_cancelled = asyncio.Event(), asyncio.Event()

    async def put(self, request, context):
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
async def connected():
    puts, server = Puts(), grpc.aio.server()
    handler = grpc.unary_unary_rpc_method_handler(puts.put, pb.PutRequest.FromString)
    server.add_generic_rpc_handlers(
        [grpc.method_handlers_generic_handler("etcdserverpb.KV", {"Put": handler})]
    )
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        async with AsyncClient(f"127.0.0.1:{port}", settings=Settings(token="t", timeout=100)) as client:
            yield client, puts
    finally:
        await server.stop(None)


def test_responses_errors_metadata_and_deadlines(is_direct, one_round):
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
def test_call_that_is_given_up_ends_at_the_server(is_direct, how):
    async def main():
        async with connected() as (client, puts):
            task = asyncio.create_task(client.put("hang", ""))
            await puts.is_waiting.wait()
            assert bool(client._transport._direct_calls) == is_direct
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
            assert not client._transport._direct_calls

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
