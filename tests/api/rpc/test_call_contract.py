"""The rules of `etcdpy.api.rpc.grpc.call`, checked on our server and on grpcio's."""

import asyncio
from typing import TYPE_CHECKING

import pytest

from etcdpy.api.rpc.grpc.errors import Code, RpcError
from etcdpy.api.rpc.grpc.router import Method, Router, RpcType
from tests.api.rpc.fakes import FakeMember
from tests.api.rpc.harness import RECEIVE_BYTES_MAX, Client, run_async, serving

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.api.rpc.grpc.call import Call

pytestmark = pytest.mark.usefixtures("transport")

PATH = "/test.Service/Method"


def router(kind: RpcType, handler: Callable[[Call, bytes], None]) -> Router:
    return Router(FakeMember(), [Method(PATH, kind, handler)])


@run_async
async def test_unary_call_may_reply_in_a_later_callback() -> None:
    def handle(call: Call, data: bytes) -> None:
        asyncio.get_running_loop().call_soon(call.reply, data[::-1])

    async with serving(router(RpcType.UNARY, handle)) as client:
        assert await client.call(PATH, b"abc") == b"cba"
        assert await client.call(PATH, b"") == b""


@run_async
async def test_call_has_path_metadata_peer_and_deadline() -> None:
    seen: list[Call] = []

    def handle(call: Call, data: bytes) -> None:
        seen.append(call)
        call.reply(b"")

    async with serving(router(RpcType.UNARY, handle)) as client:
        metadata = (("token", "t1"), ("token", "t2"), ("x-bin", b"\xff"))
        await client.call(PATH, metadata=metadata, timeout=30)
        await client.call(PATH)
    first, second = seen
    assert first.path == PATH
    assert first.metadata["token"] == "t1"
    assert "x-bin" not in first.metadata
    assert first.peer.startswith("127.0.0.1:")
    assert first.deadline is not None
    assert 0 < first.deadline - asyncio.get_running_loop().time() <= 31
    assert second.deadline is None


@run_async
async def test_ended_call_ignores_further_results() -> None:
    def handle(call: Call, data: bytes) -> None:
        call.fail(RpcError(Code.ABORTED, "first"))
        call.fail(RpcError(Code.INTERNAL, "second"))
        call.reply(b"third")
        assert call.closed

    async with serving(router(RpcType.UNARY, handle)) as client:
        assert await client.expect_error(PATH) == (10, "first")


@pytest.mark.parametrize(
    ("path", "message"),
    [
        ("/test.Service/Other", "unknown method Other for service test.Service"),
        ("/test.Other/Method", "unknown service test.Other"),
        ("/etcdserverpb.KV/Range", "unknown service etcdserverpb.KV"),
    ],
)
def test_unknown_paths_are_unimplemented(path: str, message: str) -> None:
    @run_async
    async def run() -> None:
        async with serving(router(RpcType.UNARY, lambda call, data: call.reply(b""))) as client:
            assert await client.expect_error(path) == (12, message)

    run()


@run_async
async def test_too_large_message_is_refused_with_the_text_of_etcd() -> None:
    async with serving(router(RpcType.UNARY, lambda call, data: call.reply(b"ok"))) as client:
        assert await client.call(PATH, b"x" * RECEIVE_BYTES_MAX) == b"ok"
        with pytest.raises(Exception) as caught:  # noqa: PT011 - the arguments are checked below
            await client.call(PATH, b"x" * (RECEIVE_BYTES_MAX + 1))
        text = f"grpc: received message larger than max ({RECEIVE_BYTES_MAX + 1} vs. {RECEIVE_BYTES_MAX})"
        assert caught.value.args == (8, text)


@run_async
async def test_unary_call_without_a_message_is_refused() -> None:
    async with serving(router(RpcType.UNARY, lambda call, data: call.reply(b"ok"))) as client:
        call = client.open(PATH)
        await call.done_writing()
        assert (await call.code()).value[0] == int(Code.INTERNAL)


@run_async
async def test_server_stream_sends_messages_in_order_before_the_status() -> None:
    def handle(call: Call, data: bytes) -> None:
        for number in range(20):
            call.send(bytes((number,)))
        call.send_parts([b"a", b"b"])
        call.finish()
        call.send(b"too late")

    async with serving(router(RpcType.SERVER_STREAM, handle)) as client:
        call = client.channel.unary_stream(PATH)(b"")
        assert [message async for message in call] == [*(bytes((n,)) for n in range(20)), b"ab"]


@run_async
async def test_bidirectional_stream_until_the_client_half_closes() -> None:
    def handle(call: Call, data: bytes) -> None:
        assert data == b""
        call.on_message = lambda message: call.send(message.upper())

        def end() -> None:
            call.send(b"bye")
            call.finish()

        call.on_half_close = end

    async with serving(router(RpcType.BIDI_STREAM, handle)) as client:
        call = client.open(PATH)
        for word in (b"one", b"two"):
            await call.write(word)
            assert await call.read() == word.upper()
        await call.done_writing()
        assert await call.read() == b"bye"
        assert (await call.code()).value[0] == 0


@run_async
async def test_on_cancel_is_called_when_the_client_disconnects() -> None:
    started, cancelled = asyncio.Event(), asyncio.Event()
    calls: list[Call] = []

    def handle(call: Call, data: bytes) -> None:
        calls.append(call)
        started.set()

        def on_cancel() -> None:
            assert call.closed
            call.reply(b"goes nowhere")
            cancelled.set()

        call.on_cancel = on_cancel

    async with serving(router(RpcType.UNARY, handle)) as client:
        call = client.channel.unary_unary(PATH)(b"")
        await started.wait()
        call.cancel()
        await cancelled.wait()


@run_async
async def test_deadline_ends_the_call_and_calls_on_cancel() -> None:
    started, cancelled = asyncio.Event(), asyncio.Event()

    def handle(call: Call, data: bytes) -> None:
        started.set()
        call.on_cancel = cancelled.set

    async with serving(router(RpcType.UNARY, handle)) as client:
        # Calls whose deadline passes before they reach the handler must end in the same way.
        timeout = 0.02
        while not started.is_set():
            code, _ = await client.expect_error(PATH, timeout=timeout)
            assert code == 4
            timeout *= 2
        await cancelled.wait()


@run_async
async def test_on_cancel_is_not_called_after_a_reply() -> None:
    cancelled: list[int] = []

    def handle(call: Call, data: bytes) -> None:
        call.on_cancel = lambda: cancelled.append(1)
        call.reply(b"")

    async with serving(router(RpcType.UNARY, handle)) as client:
        await client.call(PATH, timeout=30)
    assert cancelled == []


@run_async
async def test_paused_call_receives_no_messages_until_resumed() -> None:
    calls: list[Call] = []
    received: list[bytes] = []
    second = asyncio.Event()

    def handle(call: Call, data: bytes) -> None:
        calls.append(call)

        def read(message: bytes) -> None:
            received.append(message)
            if len(received) == 1:
                call.pause_reading()
                call.send(b"paused")
            else:
                second.set()

        call.on_message = read

    async with serving(router(RpcType.BIDI_STREAM, handle)) as client:
        call = client.open(PATH)
        await call.write(b"1")
        await call.read()
        await call.write(b"2")
        await wait_for_another_call(client)
        assert received == [b"1"]
        calls[0].resume_reading()
        await second.wait()
        assert received == [b"1", b"2"]
        call.cancel()


async def wait_for_another_call(client: Client) -> None:
    """Complete another call on the same connection, so that everything sent before has arrived."""
    with pytest.raises(Exception, match="unknown"):
        await client.call("/test.Service/Other")


@pytest.mark.release
@run_async
async def test_pending_bytes_fall_when_the_client_reads() -> None:
    calls: list[Call] = []
    writable = asyncio.Event()
    total = 64 * 1024 * 1024

    def handle(call: Call, data: bytes) -> None:
        calls.append(call)
        call.on_writable = writable.set
        for _ in range(64):
            call.send(b"x" * (total // 64))

    async with serving(router(RpcType.SERVER_STREAM, handle)) as client:
        call = client.channel.unary_stream(PATH)(b"")
        first = await call.read()
        assert len(first) == total // 64
        assert not writable.is_set()
        assert calls[0].pending_bytes > total // 2
        for _ in range(63):
            await call.read()
        await writable.wait()
        assert calls[0].pending_bytes == 0
        call.cancel()


@run_async
async def test_abort_ends_a_stream_and_calls_on_cancel() -> None:
    calls: list[Call] = []
    received: list[str] = []

    def handle(call: Call, data: bytes) -> None:
        calls.append(call)
        call.on_cancel = lambda: received.append("cancel")
        call.send(b"started")

    async with serving(router(RpcType.BIDI_STREAM, handle)) as client:
        call = client.open(PATH)
        assert await call.read() == b"started"
        calls[0].abort(RpcError(Code.UNAVAILABLE, "stopped"))
        calls[0].abort(RpcError(Code.UNAVAILABLE, "again"))
        assert ((await call.code()).value[0], await call.details()) == (14, "stopped")
        assert received == ["cancel"]
