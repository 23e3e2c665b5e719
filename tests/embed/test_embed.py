"""Members that run inside the process of the test (`etcdpy.embed`), with real clients."""

import asyncio
import gc
import socket
import threading
from typing import TYPE_CHECKING

import grpc
import pytest

from etcdpy import embed
from etcdpy.client import AsyncClient, prefix
from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.startup.bootstrap import DataDirectoryError
from etcdpy.state.cluster.urls import Url
from etcdpy.storage.backend import BackendFull
from etcdpy.storage.backend.backend import write_batch
from tests.state.mvcc_watch.conftest import RecordingSink

if TYPE_CHECKING:
    from pathlib import Path


async def call(channel: grpc.aio.Channel, path: str, request: object, response: type) -> object:
    method = channel.unary_unary(
        path,
        request_serializer=lambda message: message.SerializeToString(),
        response_deserializer=response.FromString,
    )
    return await method(request, timeout=60)


async def put(channel: grpc.aio.Channel, key: bytes, value: bytes) -> pb.PutResponse:
    return await call(channel, "/etcdserverpb.KV/Put", pb.PutRequest(key=key, value=value), pb.PutResponse)


async def get(channel: grpc.aio.Channel, key: bytes) -> pb.RangeResponse:
    return await call(channel, "/etcdserverpb.KV/Range", pb.RangeRequest(key=key), pb.RangeResponse)


@pytest.mark.land
def test_embedded_member_serves_clients_and_cleans_up() -> None:
    async def scenario() -> Path:
        async with embed.member() as etcd:
            target = etcd.client_urls[0].removeprefix("http://")
            async with grpc.aio.insecure_channel(target) as channel:
                await put(channel, b"greeting", b"hello")
                response = await get(channel, b"greeting")
                assert response.kvs[0].value == b"hello"
            return etcd.config.data_dir

    threads = set(threading.enumerate())
    data_dir = asyncio.run(scenario())
    assert not data_dir.exists()
    remaining = [
        thread for thread in threading.enumerate() if thread not in threads and "etcdpy" in thread.name
    ]
    assert not remaining
    gc.collect()


@pytest.mark.land
def test_start_does_not_wait_for_a_heartbeat_or_election_timeout(tmp_path: Path) -> None:
    async def scenario() -> None:
        config = Config.for_test(tmp_path)
        config.heartbeat_interval_ms, config.election_timeout_ms = 60_000, 600_000
        async with asyncio.timeout(30), embed.member(config) as etcd:
            assert etcd.client_urls

    asyncio.run(scenario())


@pytest.mark.land
def test_two_members_in_one_process_are_independent() -> None:
    async def scenario() -> None:
        async with (
            embed.member() as one,
            embed.member() as two,
            grpc.aio.insecure_channel(one.client_urls[0].removeprefix("http://")) as first,
            grpc.aio.insecure_channel(two.client_urls[0].removeprefix("http://")) as second,
        ):
            await put(first, b"k", b"1")
            assert (await get(second, b"k")).count == 0

    asyncio.run(scenario())


@pytest.mark.release
def test_members_reach_each_other_over_unix_sockets(tmp_path: Path, socket_dir: Path) -> None:
    names = ("a", "b", "c")
    urls = {name: Url(f"unix://{socket_dir}/{name}.sock") for name in names}

    def settings(name: str) -> Config:
        config = Config.for_test(tmp_path / name)
        config.name = name
        config.listen_peer_urls = config.initial_advertise_peer_urls = (urls[name],)
        config.initial_cluster = ",".join(f"{one}={url}" for one, url in urls.items())
        return config

    async def scenario() -> None:
        async with asyncio.timeout(60):
            servers = await asyncio.gather(*(embed.start(settings(name), Logger.silent()) for name in names))
            for server in servers:
                async with AsyncClient(server.client_urls) as client:
                    await client.put("k", server.config.name)
            await servers[0].stop()
            # A kill leaves the socket file behind. After a stop, that depends on the version of Python.
            (socket_dir / "a.sock").unlink(missing_ok=True)
            with socket.socket(socket.AF_UNIX) as leftover:
                leftover.bind(str(socket_dir / "a.sock"))
            servers[0] = await embed.start(settings("a"), Logger.silent())
            async with AsyncClient(servers[0].client_urls) as client:
                response = await client.get("k")
                assert response.kvs[0].value == b"c"
            for server in servers:
                await server.stop()

    asyncio.run(scenario())


@pytest.mark.land
def test_written_keys_survive_a_restart(tmp_path: Path) -> None:
    async def run(check: bool) -> None:
        server = await embed.start(Config.for_test(tmp_path), Logger.silent())
        try:
            async with grpc.aio.insecure_channel(server.client_urls[0].removeprefix("http://")) as channel:
                if check:
                    assert (await get(channel, b"k")).kvs[0].value == b"v"
                else:
                    await put(channel, b"k", b"v")
        finally:
            await server.stop()

    asyncio.run(run(False))
    asyncio.run(run(True))


@pytest.mark.land
def test_defragmentation_includes_changes_that_are_not_flushed(tmp_path: Path) -> None:
    """As in etcd, defragmentation directly after a compaction frees the space of the deleted keys."""

    async def scenario() -> None:
        config = Config.for_test(tmp_path)
        config.backend_batch_interval_s = 600.0
        async with embed.member(config) as etcd, AsyncClient(etcd.client_urls) as client:
            for number in range(8):
                await client.put(f"big/{number}", b"x" * 1_000_000)
            etcd.member.state.backend.flush_sync()
            deletion = await client.delete(prefix("big/"))
            await client.compact(deletion.header.revision, physical=True)
            assert (await client.status()).db_size > 8_000_000
            await client.defragment()
            assert (await client.status()).db_size < 1_000_000

    asyncio.run(scenario())


def test_directory_in_use_is_refused(tmp_path: Path) -> None:
    async def scenario() -> None:
        server = await embed.start(Config.for_test(tmp_path), Logger.silent())
        try:
            with pytest.raises(DataDirectoryError, match="in use by another process"):
                await embed.start(Config.for_test(tmp_path), Logger.silent())
        finally:
            await server.stop()

    asyncio.run(scenario())


@pytest.mark.land
@pytest.mark.patches
def test_failed_backend_write_stops_the_member_and_loses_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def write_key() -> None:
        server = await embed.start(Config.for_test(tmp_path), Logger.silent())

        def raise_backend_full(*arguments, **options):
            if server.member.state.store.revision == 1:  # the start's own flush may come before the put
                return write_batch(*arguments, **options)
            raise BackendFull("no space left on device")

        try:
            async with grpc.aio.insecure_channel(server.client_urls[0].removeprefix("http://")) as channel:
                with monkeypatch.context() as patched:
                    patched.setattr("etcdpy.storage.backend.backend.write_batch", raise_backend_full)
                    await put(channel, b"k", b"acknowledged")
                    error = await asyncio.wait_for(asyncio.shield(server.failed), 60)
                    assert isinstance(error, BackendFull)
                    with pytest.raises(grpc.aio.AioRpcError, match="server stopped"):
                        await put(channel, b"k", b"refused")
        finally:
            await server.stop()

    async def check_key() -> None:
        server = await embed.start(Config.for_test(tmp_path), Logger.silent())
        try:
            async with grpc.aio.insecure_channel(server.client_urls[0].removeprefix("http://")) as channel:
                assert (await get(channel, b"k")).kvs[0].value == b"acknowledged"
        finally:
            await server.stop()

    asyncio.run(write_key())
    asyncio.run(check_key())


@pytest.mark.land
@pytest.mark.patches
def test_internal_error_while_applying_stops_the_member(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def raise_error(*_: object) -> None:
        raise AssertionError("an invariant does not hold")

    async def scenario() -> None:
        asyncio.get_running_loop().set_exception_handler(lambda loop, context: None)
        server = await embed.start(Config.for_test(tmp_path), Logger.silent())
        try:
            async with grpc.aio.insecure_channel(server.client_urls[0].removeprefix("http://")) as channel:
                with monkeypatch.context() as patched:
                    patched.setattr("etcdpy.state.mvcc.txn.WriteTxn.put", raise_error)
                    with pytest.raises(grpc.aio.AioRpcError):
                        await put(channel, b"k", b"v")
                    error = await asyncio.wait_for(asyncio.shield(server.failed), 60)
                    assert isinstance(error, AssertionError)
        finally:
            await server.stop()

    asyncio.run(scenario())


def test_client_library_with_the_same_messages_can_be_imported() -> None:
    from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

    file = descriptor_pb2.FileDescriptorProto(name="other/rpc.proto", package="etcdserverpb", syntax="proto3")
    file.message_type.add(name="PutRequest")
    pool = descriptor_pool.Default()
    pool.Add(file)
    other_class = message_factory.GetMessageClass(pool.FindMessageTypeByName("etcdserverpb.PutRequest"))
    assert other_class is not pb.PutRequest


@pytest.mark.land
def test_a_stopping_member_sends_its_queued_events() -> None:
    sink = RecordingSink()

    async def scenario() -> None:
        async with embed.member() as etcd, AsyncClient(etcd.client_urls, timeout=60) as client:
            for watch_id in range(20_000):  # one event needs many steps
                etcd.member.state.hub.watch(b"a", watch_id=watch_id, sink=sink)
            await client.put("a", "value")

    asyncio.run(scenario())
    assert len(sink.batches) == 20_000
