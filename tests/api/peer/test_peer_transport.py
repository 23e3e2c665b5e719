"""Transport and listener of two members on real sockets: channels, refused requests, lost connections."""

import asyncio
import time
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Any, cast

import aiohttp
import pytest

from etcdpy.api.peer import listener, probing
from etcdpy.api.peer.codec import MessageEncoder
from etcdpy.api.peer.headers import request_headers
from etcdpy.api.peer.metrics import PeerMetrics
from etcdpy.api.peer.remote_member import PIPELINE_WORKERS, STREAM_KINDS
from etcdpy.api.peer.streams import (
    CHUNK_BYTES,
    MESSAGE_STREAM,
    STREAM_BUFFER_BYTES_MAX,
    StreamWriter,
    drop_redundant,
)
from etcdpy.api.peer.transport import PeerTransport
from etcdpy.config.logs.logger import Logger
from etcdpy.net.http1.client import HttpClient
from etcdpy.net.http1.messages import Body, Response
from etcdpy.raft.codec import encode_message
from etcdpy.raft.messages import ConfState, Entry, Message, MessageType, Snapshot
from tests.api.peer.fake_peers import CLUSTER, DEADLINE_S, FakeMember, Peer, connect, heartbeat, pair, run
from tests.api.rpc.listening import LogRecorder
from tests.api.rpc.listening import Peer as RawPeer
from tests.net.http1.serving import get
from tests.support.loopback import needs_more_addresses
from tests.support.streams import StreamServer
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

CLOSED_URL = "http://127.0.0.1:1"


def test_a_member_whose_port_accepts_connections_is_not_gone() -> None:
    async def scenario() -> None:
        async with pair() as (one, two):
            await connect(one, two)
            two.transport.remove(1)
            await wait_until(lambda: one.transport.is_lost(2))
            assert not one.transport.is_gone(2)

    run(scenario)


def test_a_member_that_cannot_be_dialled_is_not_lost_while_its_streams_are_open() -> None:
    async def scenario() -> None:
        async with pair() as (one, two):
            await connect(one, two)
            two.server.close()  # its port refuses connections from now on
            for kind in STREAM_KINDS:
                two.transport.find(1).detach(kind)
            await wait_until(lambda: one.transport.active_since(2) is None)
            assert not one.transport.is_lost(2)
            assert not one.transport.is_gone(2)
            one.transport.send([heartbeat(2, 1, term=9)])
            assert (await two.member.received.get()).term == 9

            two.transport.remove(1)
            await wait_until(lambda: one.transport.is_lost(2) and one.transport.is_gone(2))

    run(scenario)


def test_messages_arrive_in_order_over_both_streams() -> None:
    async def scenario() -> None:
        async with pair() as (one, two):
            await connect(one, two)
            for index in range(200):
                entries = [Entry(1, index + 1, data=b"x" * index)]
                log_term = 1 if index else 0
                one.transport.send(
                    [
                        Message(
                            MessageType.APP,
                            to=2,
                            from_=1,
                            term=1,
                            log_term=log_term,
                            index=index,
                            entries=entries,
                        )
                    ]
                )
            one.transport.send([heartbeat(2, 1, term=9)])
            received = [await two.member.received.get() for _ in range(201)]
            appends = [message for message in received if message.type is MessageType.APP]
            assert [message.index for message in appends] == list(range(200))
            assert appends[199].entries[0].data == b"x" * 199
            assert [message.term for message in received if message.type is MessageType.HEARTBEAT] == [9]

    run(scenario)


def test_pipeline_is_used_for_a_member_outside_the_configuration() -> None:
    async def scenario() -> None:
        async with pair() as (one, two):
            one.transport.add_unconfigured(2, [two.url])
            one.transport.send([heartbeat(2, 1)])
            message = await two.member.received.get()
            assert message.from_ == 1

    run(scenario)


def test_pipeline_uses_a_limited_number_of_connections() -> None:
    async def scenario() -> None:
        async with pair() as (one, two):
            one.transport.add_unconfigured(2, [two.url])
            one.transport.send([heartbeat(2, 1, term) for term in range(1, 21)])
            received = {(await two.member.received.get()).term for _ in range(20)}
            assert received == set(range(1, 21))
            assert len(two.listener.server.connections) <= PIPELINE_WORKERS

    run(scenario)


def test_snapshot_for_an_unreachable_member_is_reported_as_failed() -> None:
    """Otherwise raft would wait for its end, and send nothing after the member has become reachable."""

    async def scenario() -> None:
        async with pair() as (one, two):
            await connect(one, two)
            one.transport.find(2).set_urls([CLOSED_URL])
            snapshot = Snapshot(5, 1, ConfState([1, 2]), b"{}")
            one.transport.send([Message(MessageType.SNAP, to=2, from_=1, term=1, snapshot=snapshot)])
            assert await one.member.snapshots.get() == (2, False)
            assert two.member.databases == []

    run(scenario)


def test_the_pause_between_snapshots_grows_until_one_succeeds() -> None:
    async def scenario() -> None:
        async with pair() as (one, two):
            await connect(one, two)
            snapshot, pauses = Snapshot(5, 1, ConfState([1, 2]), b"{}"), []
            one.transport.find(2)._snapshot_pause_s = 0.01  # the clock may not move during a failure
            for url in (CLOSED_URL, CLOSED_URL, two.url):
                one.transport.find(2).set_urls([url])
                one.transport.send([Message(MessageType.SNAP, to=2, from_=1, term=1, snapshot=snapshot)])
                assert await one.member.snapshots.get() == (2, url == two.url)
                pauses.append(one.transport.find(2)._snapshot_pause_s)
            assert pauses[1] > pauses[0] > pauses[2] == 0

    run(scenario)


def test_only_the_last_append_response_of_a_batch_is_sent() -> None:
    async def scenario() -> None:
        async with pair() as (one, two):
            await connect(one, two)
            responses = [Message(MessageType.APP_RESP, to=2, from_=1, term=1, index=n) for n in (1, 2, 3)]
            one.transport.send([*responses, heartbeat(2, 1)])
            received = [await two.member.received.get() for _ in range(2)]
            assert [message.index for message in received] == [3, 0]

    run(scenario)


def test_lost_peer_is_reported_and_reconnected() -> None:
    async def scenario() -> None:
        async with pair() as (one, two):
            await connect(one, two)
            await two.stop()
            await wait_until(lambda: one.transport.active_since(2) is None)

            def is_reported_after_a_message() -> bool:
                one.transport.send([heartbeat(2, 1)])
                return not one.member.unreachable.empty()

            await wait_until(is_reported_after_a_message)
            await two.start(int(two.url.rsplit(":", 1)[1]))
            two.transport.add(1, [one.url])
            await wait_until(lambda: one.transport.active_since(2) is not None)

    run(scenario)


def test_a_post_that_fails_after_the_streams_have_opened_leaves_the_peer_active(monkeypatch) -> None:
    async def scenario() -> None:
        times_out = asyncio.Event()

        async def dial_old_address(*_, **__):
            await times_out.wait()
            raise TimeoutError

        async with pair() as (one, two):
            monkeypatch.setattr(HttpClient, "request", dial_old_address)
            one.transport.add(2, [two.url])
            one.transport.send([heartbeat(2, 1)])
            two.transport.add(1, [one.url])
            await wait_until(lambda: one.transport.find(2).is_connected_both_ways)
            times_out.set()
            await one.member.unreachable.get()
            assert one.transport.active_since(2) is not None

    run(scenario)


def test_stream_is_reopened_after_an_exception_in_the_receiver() -> None:
    async def scenario() -> None:
        async with pair() as (one, two):
            step = two.member.step

            def fail(message: Message) -> None:
                if not two.transport.metrics.peer(1).received_failures:
                    raise AssertionError("an invariant does not hold")
                step(message)

            two.member.step = fail  # type: ignore[method-assign]
            await connect(one, two)
            one.transport.send([heartbeat(2, 1)])
            await wait_until(lambda: two.transport.metrics.peer(1).received_failures)

            def heartbeat_arrives() -> bool:
                one.transport.send([heartbeat(2, 1)])  # lost until the sender sees that the stream ended
                return not two.member.received.empty()

            await wait_until(heartbeat_arrives)
            await connect(one, two)

    run(scenario)


def test_unreachable_member_receives_nothing_until_it_is_reachable() -> None:
    async def scenario() -> None:
        async with pair() as (one, two):
            one.transport.add(2, [CLOSED_URL])
            one.transport.send([heartbeat(2, 1)])
            assert await one.member.unreachable.get() == 2
            assert two.member.received.empty()
            one.transport.find(2).set_urls([two.url])
            one.transport.send([heartbeat(2, 1)])
            assert (await two.member.received.get()).from_ == 1

    run(scenario)


def test_snapshot_is_sent_with_its_database() -> None:
    async def scenario() -> None:
        async with pair() as (one, two):
            await connect(one, two)
            snapshot = Snapshot(5, 1, ConfState([1, 2]), b"{}")
            one.transport.send([Message(MessageType.SNAP, to=2, from_=1, term=1, snapshot=snapshot)])
            message = await two.member.received.get()
            assert message.snapshot is not None
            assert message.snapshot.index == 5
            assert two.member.databases == [b"page" * 10_000]
            assert await one.member.snapshots.get() == (2, True)

    run(scenario)


def test_unfinished_snapshot_envelope_counts_as_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("etcdpy.net.http1.server.memory_bytes", lambda: 0)
    monkeypatch.setattr("etcdpy.net.http1.server.MEMORY_BYTES_MIN", 2_000_000)

    async def scenario() -> None:
        async with pair() as (one, _):
            peer = await RawPeer.connect(one.url)
            fields = [*map(": ".join, HEADERS.items()), "Content-Length: 4000008"]
            head = get("/raft/snapshot", *fields, method="POST")
            try:
                peer.write(head + (5_000_000).to_bytes(8, "big") + bytes(4_000_000))
                with suppress(ConnectionError):
                    assert await peer.reader.read(100) == b""
            finally:
                peer.abort()
                RawPeer.open.remove(peer)

    run(scenario)


def test_stalled_snapshot_upload_is_aborted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listener, "SNAPSHOT_READ_TIMEOUT_S", 0.1)
    message = Message(MessageType.SNAP, to=1, from_=2, term=1, snapshot=Snapshot(5, 1, ConfState([1, 2])))
    envelope = encode_message(message)

    async def scenario() -> None:
        async with pair() as (one, _):
            for beginning in (b"", len(envelope).to_bytes(8, "big") + envelope + b"half"):
                # One write, so that the timeout cannot expire between the head and the beginning.
                peer = await RawPeer.connect(one.url)
                fields = [*map(": ".join, HEADERS.items()), "Content-Length: 1000000"]
                try:
                    status, _ = await peer.http_request(
                        get("/raft/snapshot", *fields, method="POST") + beginning
                    )
                finally:
                    peer.abort()
                    RawPeer.open.remove(peer)
                assert status == (500 if beginning else 400)
            assert one.member.databases == []

    run(scenario)


def test_snapshot_upload_survives_a_pause_of_the_receiver(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario() -> None:
        loop, body = asyncio.get_running_loop(), Body(None, lambda: None)
        reading = asyncio.create_task(listener._SnapshotUpload(body).read(4))
        await asyncio.sleep(0)
        later = loop.time() + 10 * listener.SNAPSHOT_READ_TIMEOUT_S
        monkeypatch.setattr(loop, "time", lambda: later)
        for _ in range(5):  # the timers run before the socket is read
            await asyncio.sleep(0)
        body.feed(b"data")
        assert await reading == b"data"

    asyncio.run(scenario())


def test_removed_member_is_notified() -> None:
    async def scenario() -> None:
        async with pair() as (one, two):
            two.member.removed.add(1)
            one.transport.add(2, [two.url])
            await one.member.is_told_removed.wait()

    run(scenario)


@pytest.mark.parametrize(
    "headers",
    [{}, {"X-Server-Version": "3.7.5", "X-Etcd-Cluster-ID": "1"}, {"X-Etcd-Cluster-ID": f"{CLUSTER:x}"}],
    ids=["web server", "other cluster", "no version"],
)
def test_status_410_of_a_stranger_is_no_removal(headers) -> None:
    requests = []

    async def refuse(request):
        requests.append(request.path)
        return Response(410, "removed member", headers=headers)

    async def scenario() -> None:
        async with pair() as (member, stranger):
            stranger.listener._stream = refuse
            member.transport.add(2, [stranger.url])
            await wait_until(lambda: len(requests) > 2 * len(STREAM_KINDS))
            assert not member.member.is_told_removed.is_set()

    run(scenario)


def test_a_removed_id_of_another_cluster_gets_a_mismatch() -> None:
    async def scenario() -> None:
        async with pair() as (neighbour, member):
            member.member.removed.add(1)
            headers = request_headers(1, CLUSTER + 1, [])
            client = neighbour.transport.client
            response = await client.request(
                "GET", member.url, "/raft/stream/message/1", b"", headers, seconds=30
            )
            assert (response.status, response.text) == (412, "cluster ID mismatch")

    run(scenario)


def test_stop_waits_for_all_members_that_were_removed_before() -> None:
    async def scenario() -> None:
        tasks = asyncio.all_tasks()
        transport = PeerTransport(FakeMember(1), ["http://127.0.0.1:1"], Logger.silent())
        for member_id in (2, 3, 4):
            transport.add(member_id, ["http://127.0.0.1:1"])
            transport.remove(member_id)
        await transport.stop()
        assert asyncio.all_tasks() == tasks

    run(scenario)


HEADERS = {
    "X-Server-From": "1",
    "X-Server-Version": "3.5.1",
    "X-Min-Cluster-Version": "3.0.0",
    "X-Etcd-Cluster-ID": f"{CLUSTER:x}",
}


@pytest.mark.parametrize(
    ("method", "path", "change", "status", "text"),
    [
        ("GET", "/nowhere", {}, 404, "404 page not found"),
        ("GET", "/raft", {}, 405, "Method Not Allowed"),
        ("POST", "/raft", {"X-Server-Version": "2.0.0"}, 412, "incompatible version"),
        ("POST", "/raft", {"X-Min-Cluster-Version": "9.0.0"}, 412, "incompatible version"),
        ("POST", "/raft", {"X-Server-Version": "rubbish"}, 412, "incompatible version"),
        ("POST", "/raft", {"X-Etcd-Cluster-ID": "1"}, 412, "cluster ID mismatch"),
        ("POST", "/raft", {}, 400, "error unmarshalling raft message"),
        ("GET", "/raft/stream/other/1", {}, 404, "invalid path"),
        ("GET", "/raft/stream/message/xyz", {}, 404, "invalid from"),
        ("GET", "/raft/stream/message/77", {}, 404, "error sender not found"),
        ("GET", "/raft/stream/message/2", {}, 412, "to field mismatch"),
        ("POST", "/leases", {}, 404, "lease not found"),
        ("POST", "/members/promote/x", {}, 404, "member x not found in cluster"),
        ("GET", "/members/hashkv", {}, 400, "error unmarshalling request"),
        ("GET", "/members/hashkv", {"X-Etcd-Cluster-ID": "1"}, 412, "cluster ID mismatch"),
    ],
)
def test_refused_requests_get_the_response_of_etcd(
    method: str, path: str, change: dict[str, str], status: int, text: str
) -> None:
    async def scenario() -> None:
        async with pair() as (one, two):
            one.transport.add(2, [two.url])
            async with aiohttp.ClientSession() as session:
                url = one.url + path
                async with session.request(
                    method, url, headers={**HEADERS, **change}, data=b"\xff"
                ) as response:
                    assert (response.status, await response.text()) == (status, text + "\n")

    run(scenario)


def test_probing_returns_the_time_and_downgrade_status_has_no_newline() -> None:
    async def scenario() -> None:
        async with pair() as (one, _), aiohttp.ClientSession() as session:
            async with session.get(one.url + "/raft/probing") as response:
                probe = await response.json()
            assert probe["OK"] is True
            assert probe["Now"].endswith("Z")
            async with session.get(one.url + "/downgrade/enabled") as response:
                assert await response.text() == "false"
                assert response.headers["X-Etcd-Cluster-ID"] == f"{CLUSTER:x}"

    run(scenario)


def append(to: int, index: int, commit: int, *entries: Entry, term: int = 1) -> Message:
    return Message(
        MessageType.APP, to=to, from_=1, term=term, log_term=1, index=index, entries=entries, commit=commit
    )


def test_messages_replaced_by_later_ones_are_dropped() -> None:
    commit_only, with_entries = append(2, 5, 4), append(2, 5, 5, Entry(1, 6))
    for_another = append(3, 5, 4)
    old_response, response = (Message(MessageType.APP_RESP, to=4, index=index) for index in (1, 2))
    beat = heartbeat(2, 1)
    batch = [commit_only, old_response, for_another, beat, with_entries, response]
    assert drop_redundant(batch) == [for_another, beat, with_entries, response]


def test_appends_without_a_replacement_are_kept() -> None:
    first, second = append(2, 5, 5, Entry(1, 6)), append(2, 6, 5, Entry(1, 7))
    for batch in (
        [first, second],
        [append(2, 5, 5), append(2, 6, 5, Entry(1, 7))],
        [append(2, 5, 5), append(2, 5, 4, Entry(1, 6))],
        [append(2, 5, 5), append(2, 5, 5, Entry(2, 6), term=2)],
        [append(2, 5, 5, Entry(1, 6)), append(2, 6, 5)],
    ):
        assert drop_redundant(batch) == batch


class FakeTransport:
    """A transport that keeps written data in its buffer; the test sets how much of it has been sent."""

    def __init__(self) -> None:
        self.buffered = 0
        self.aborted = False
        self.writes: list[bytes] = []

    def write(self, data: bytes) -> None:
        self.writes.append(data)
        self.buffered += len(data)

    def get_write_buffer_size(self) -> int:
        return self.buffered

    def is_closing(self) -> bool:
        return self.aborted

    def abort(self) -> None:
        self.aborted = True


def test_messages_of_a_batch_share_a_write_until_the_buffer_is_full() -> None:
    async def scenario() -> None:
        member, stream = FakeMember(1), FakeTransport()
        transport = PeerTransport(member, [CLOSED_URL], Logger.silent())
        transport.add(2, [CLOSED_URL])
        transport.find(2).attach(MESSAGE_STREAM, stream)
        large = append(2, 5, 5, Entry(1, 6, data=bytes(CHUNK_BYTES)))
        batch = [heartbeat(2, 1), heartbeat(2, 2), large, heartbeat(2, 3)]
        transport.send(batch)
        frames = [MessageEncoder().encode(message) for message in batch]
        assert stream.writes == [
            b"%x\r\n%b\r\n" % (len(one), one) for one in (b"".join(frames[:3]), frames[3])
        ]
        stream.buffered = STREAM_BUFFER_BYTES_MAX
        transport.send([large, heartbeat(2, 4)])
        assert len(stream.writes) == 3
        assert member.unreachable.qsize() == 1
        await transport.stop()

    run(scenario)


def test_stream_is_stuck_when_no_data_is_sent_for_the_write_timeout() -> None:
    async def scenario() -> None:
        transport = FakeTransport()
        writer = StreamWriter(cast("asyncio.Transport", transport), MessageEncoder(), PeerMetrics())
        start = asyncio.get_running_loop().time()
        writer.write_heartbeat()
        assert not writer.is_stuck(start + 4, 5.0)
        transport.buffered -= 1  # slow is not stuck
        assert not writer.is_stuck(start + 8, 5.0)
        writer.write_heartbeat()
        assert not writer.is_stuck(start + 12, 5.0)
        assert writer.is_stuck(start + 14, 5.0)
        transport.buffered = 0
        assert not writer.is_stuck(start + 20, 5.0)
        assert not writer.is_stuck(start + 30, 5.0)
        writer.abort()
        assert transport.aborted
        assert not writer.is_open

    asyncio.run(scenario())


class SilentPeer(StreamServer):
    """A peer that accepts streams and never writes to them."""

    def __init__(self) -> None:
        super().__init__(self._answer)
        self.requests: asyncio.Queue[tuple[str, str]] = asyncio.Queue()
        """The path and the client address of each request."""

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        cluster = next(line for line in head.split("\r\n") if line.lower().startswith("x-etcd-cluster-id"))
        answer = (
            f"HTTP/1.1 200 OK\r\n{cluster}\r\nX-Server-Version: 3.6.0\r\nTransfer-Encoding: chunked\r\n\r\n"
        )
        writer.write(answer.encode())
        self.requests.put_nowait((head.split(" ")[1], writer.get_extra_info("peername")[0]))
        await reader.read()


@asynccontextmanager
async def silent_peer(**settings: Any) -> AsyncIterator[SilentPeer]:
    silent = SilentPeer()
    url = await silent.start()
    transport = PeerTransport(FakeMember(1), ["http://127.0.0.1:1"], Logger.silent(), **settings)
    transport.add(2, [url])
    try:
        yield silent
    finally:
        await transport.stop()
        await silent.stop()


def test_silent_stream_is_reopened_after_the_read_timeout() -> None:
    """`--raft-read-timeout`: like etcd, close a stream that has not even sent a heartbeat."""

    async def scenario(read_timeout_s: float) -> None:
        began = time.monotonic()
        async with silent_peer(read_timeout_s=read_timeout_s) as silent:
            opened: set[str] = set()
            while (path := (await silent.requests.get())[0]) not in opened:
                opened.add(path)
            # A lower bound from before the first request, which no delay can break.
            assert time.monotonic() - began >= read_timeout_s

    for timeout_s in (0.2, 0.8):
        asyncio.run(asyncio.wait_for(scenario(timeout_s), DEADLINE_S))


@pytest.mark.land
def test_unreachable_member_is_logged_with_the_text_of_etcd(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(probing, "PROBE_INTERVAL_S", 0.02)
    monkeypatch.setattr(probing, "WARNING_INTERVAL_S", 0.05)

    async def scenario() -> None:
        log = LogRecorder()
        transport = PeerTransport(FakeMember(1), ["http://127.0.0.1:1"], cast("Logger", log))
        transport.add(2, ["http://127.0.0.1:1"])
        await wait_until(
            lambda: any("error" in fields for fields in log.find("prober detected unhealthy status"))
        )
        assert log.find("prober detected unhealthy status")[-1] == {
            "round-tripper-name": "ROUND_TRIPPER_RAFT_MESSAGE",
            "remote-peer-id": "2",
            "rtt": "0s",
            "error": "dial tcp 127.0.0.1:1: connect: connection refused",
        }
        peer = Peer(2)
        await peer.start()
        remote = transport.find(2)
        assert remote is not None
        remote.set_urls([peer.url])
        await wait_until(lambda: transport.metrics.peer(2).round_trips_s.count)
        log.lines.clear()
        await asyncio.sleep(0.1)  # time for two more warnings
        assert not log.find("prober detected unhealthy status")
        await transport.stop()
        await peer.stop()

    run(scenario)


def test_stream_to_http10_has_no_chunks() -> None:
    async def scenario() -> None:
        async with pair() as (sender, _):
            sender.transport.add(2, [CLOSED_URL])
            proxy = await RawPeer.connect(sender.url)
            fields = map(": ".join, {**HEADERS, "X-Raft-To": "1"}.items())
            proxy.write("\r\n".join(["GET /raft/stream/message/2 HTTP/1.0", *fields, "", ""]).encode())
            assert b"chunked" not in await proxy.reader.readuntil(b"\r\n\r\n")
            writer = sender.transport.find(2).writers[MESSAGE_STREAM]
            writer.write_heartbeat()
            sender.transport.send([heartbeat(2, 1)])
            writer.close()
            body = await proxy.read_to_end()
            proxy.close()
            RawPeer.open.remove(proxy)
        encoder = MessageEncoder()
        assert body.replace(encoder.heartbeat, b"") == encoder.encode(heartbeat(2, 1))

    run(scenario)


def test_peer_that_disconnects_during_a_response_is_not_logged_as_an_error() -> None:
    async def scenario() -> None:
        log = LogRecorder()
        one = Peer(1)
        await one.start(log=cast("Logger", log))
        one.transport.add(2, ["http://127.0.0.1:1"])
        host, port = one.url.removeprefix("http://").split(":")
        fields = {**HEADERS, "Host": "x", "X-Raft-To": "1"}
        head = "\r\n".join(["GET /raft/stream/message/2 HTTP/1.1", *map(": ".join, fields.items()), "", ""])
        remote = one.transport.find(2)
        assert remote is not None
        for _ in range(3):
            reader, writer = await asyncio.open_connection(host, int(port))
            writer.write(head.encode())
            await reader.readuntil(b"\r\n\r\n")
            one.transport.send([heartbeat(2, 1)])
            writer.transport.abort()
            await wait_until(lambda: not one.listener.server.tasks)
        assert log.find("failed to handle a request of a peer") == []
        await one.stop()

    run(scenario)


@needs_more_addresses
def test_local_address_is_the_source_of_connections() -> None:
    """The feature gate SetMemberLocalAddr sets it."""

    async def scenario() -> None:
        for settings, expected in (
            ({}, "127.0.0.1"),
            ({"client": HttpClient(None, "127.0.0.9")}, "127.0.0.9"),
        ):
            async with silent_peer(**settings) as silent:
                requests = [await silent.requests.get() for _ in range(2)]
                assert {address for _, address in requests} == {expected}

    run(scenario)
