"""The connections to one other member: outgoing and incoming streams, and the pipeline.

Streams are opened by the receiver. We request two streams from the peer and read its messages from the
responses. The peer does the same, and `listener` attaches our responses here as writers. If no stream is
open, a message goes through the *pipeline*, as a separate POST request. Sending never blocks: if a queue is
full, the message is dropped and the failure is reported to Raft. No message is ever resent, because a
duplicated proposal would be applied twice. Raft itself recovers from the loss of other message types.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping

from etcdpy.api.peer.codec import AppDecoder, AppEncoder, MessageDecoder, MessageEncoder
from etcdpy.api.peer.headers import (
    HISTORY_ID_MISMATCH,
    OLDEST_STREAM_VERSION,
    RAFT_TO,
    RECORDS_PAGE,
    REPLACES,
    SERVER_VERSION,
    has_origin,
    is_removal,
    lineage_of,
    major_minor,
    other_cluster_id,
)
from etcdpy.api.peer.metrics import UNKNOWN_PEER, TransportMetrics
from etcdpy.api.peer.probing import Prober
from etcdpy.api.peer.streams import (
    APP_STREAM,
    MESSAGE_STREAM,
    StreamReader,
    StreamWriter,
    open_writer,
    write_messages,
)
from etcdpy.net.tasks import Tasks, cancel_all
from etcdpy.raft import codec as raft_codec
from etcdpy.raft.messages import Message, MessageType
from etcdpy.server.member.origin import UNKNOWN_LINEAGE, Lineage
lazy from etcdpy.api.peer.local_member import Database, LocalMember
lazy from etcdpy.api.peer.recovery import RecoveryGuard
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.net.http1.client import ClientResponse, HttpClient

STREAM_KINDS = (MESSAGE_STREAM, APP_STREAM)
# etcd's names for them in the log.
STREAM_NAMES = {MESSAGE_STREAM: "stream Message", APP_STREAM: "stream MsgApp v2"}

# The defaults, and also the minimums, of --raft-read-timeout and --raft-write-timeout.
READ_TIMEOUT_S = 5.0
WRITE_TIMEOUT_S = 5.0
# A stream gets a link heartbeat if it has carried nothing since the previous check. So it is silent for at
# most two checks: a third of the read timeout, as with etcd.
LINK_CHECK_S = READ_TIMEOUT_S / 6
DIAL_PAUSE_S = 0.1
PIPELINE_WORKERS = 4
PIPELINE_MESSAGES_MAX = 64
SNAPSHOT_CHUNK_BYTES = 256 * 1024
SNAPSHOT_CHUNK_TIMEOUT_S = 60.0
# The receiver responds only after it has stored and perhaps converted the whole database.
SNAPSHOT_RESPONSE_TIMEOUT_S = 3600.0
# The backoff after a failed snapshot is this multiple of the time that the attempt took, and doubles with
# each further failure. Otherwise a follower with a full disk would keep the leader rereading its database.
SNAPSHOT_PAUSE_RATIO = 4
SNAPSHOT_PAUSE_S_MAX = 5.0


class RemoteMember:
    """Sends messages to one other member and reads the streams from it.

    After a failure, streams, pipeline and snapshots all switch to the member's next URL.

    Args:
        opens_streams: whether to request streams. False for a member that is not in our configuration yet.
    """

    def __init__(
        self,
        member_id: int,
        urls: list[str],
        local_member: LocalMember,
        client: HttpClient,
        headers: dict[str, str],
        log: Logger,
        metrics: TransportMetrics,
        *,
        opens_streams: bool = True,
        read_timeout_s: float = READ_TIMEOUT_S,
        guard: RecoveryGuard | None = None,
    ) -> None:
        self._guard = guard
        self.member_id = member_id
        self.urls = urls
        self._url_index = 0
        self._local_member = local_member
        self._client = client
        self._headers = headers
        self._log = log
        self._metrics = metrics.peer(member_id)
        self._metrics_unknown = metrics.peer(UNKNOWN_PEER)
        self.writers: dict[str, StreamWriter] = {}
        self._readers: set[str] = set()  # the kinds of stream that are open
        self._refusing_urls: set[str] = set()
        self._pipeline: deque[Message] = deque()
        self._pipeline_workers = 0
        self._next_snapshot_at = 0.0
        self._snapshot_pause_s = 0.0
        self._tasks = Tasks()
        self._loop = asyncio.get_running_loop()
        self._read_timeout_s = read_timeout_s
        self._prober = Prober(member_id, self._url, client, log, self._metrics, headers, self._check_response)
        self._lineage = UNKNOWN_LINEAGE  # what the peer last reported
        self._reader_tasks: list[asyncio.Task[None]] = []
        self.active_since: float | None = None
        self.was_active = False
        if opens_streams:
            self._start_readers()

    # Sending.

    def send(self, *messages: Message) -> None:
        """Send messages through the streams or the pipeline. If a queue is full, report them as unsent."""
        for message in write_messages(self.writers, messages, self.report_unsent):
            if message.type is MessageType.SNAP:
                self._tasks.start(self._loop, self._send_snapshot(message))
            elif len(self._pipeline) >= PIPELINE_MESSAGES_MAX:
                self.report_unsent()
            else:
                self._pipeline.append(message)
                if self._pipeline_workers < PIPELINE_WORKERS:
                    self._pipeline_workers += 1
                    self._tasks.start(self._loop, self._drain_pipeline())

    def report_unsent(self) -> None:
        """Count a message that was dropped, and tell Raft."""
        self._metrics.sent_failures += 1
        self._local_member.report_unreachable(self.member_id)

    def attach(self, kind: str, transport: asyncio.Transport, *, is_chunked: bool = True) -> StreamWriter:
        """Start writing to a stream that the peer has opened, replacing any stream of the same kind."""
        self.detach(kind)
        encoder = AppEncoder() if kind == APP_STREAM else MessageEncoder()
        writer = StreamWriter(transport, encoder, self._metrics, is_chunked)
        self.writers[kind] = writer
        self._activate()
        self._log_stream("stream-writer-type", kind)
        return writer

    def detach(self, kind: str, writer: StreamWriter | None = None) -> None:
        """Close the stream of this kind. If `writer` is given, close only that writer's stream."""
        attached = self.writers.get(kind)
        if attached is not None and (writer is None or writer is attached):
            attached.close()
            del self.writers[kind]

    def check_link(self, now: float, write_timeout_s: float) -> None:
        """Keep silent streams alive, abort streams whose writes have timed out, and probe if that is due."""
        for kind, writer in list(self.writers.items()):
            if writer.is_stuck(now, write_timeout_s):
                self._log.warn("closed a stream after write timeout", stream=kind, peer=f"{self.member_id:x}")
                writer.abort()
            elif writer.is_open:
                writer.keep_alive()
        if self._prober.check(now, self.active_since if self._readers else None):
            self._tasks.start(self._loop, self._prober.probe())

    async def _drain_pipeline(self) -> None:
        try:
            while self._pipeline:
                await self._post_message(self._pipeline.popleft())
        finally:
            self._pipeline_workers -= 1

    async def _post_message(self, message: Message) -> None:
        headers = {**self._headers, "Content-Type": "application/protobuf"}
        body = raft_codec.encode_message(message)
        url = self._url()
        if await self._is_accepted(
            url, self._client.request("POST", url, "/raft", body, headers, seconds=self._read_timeout_s)
        ):
            self._metrics.sent_bytes += len(body)
            self._activate()
        else:
            self.report_unsent()

    async def _send_snapshot(self, message: Message) -> None:
        await asyncio.sleep(max(0.0, self._next_snapshot_at - self._loop.time()))
        ok = False
        transfers = self._metrics.sent_snapshots
        started = self._loop.time()
        transfers.under_way += 1
        try:
            full, database = await self._local_member.open_snapshot(message)
            try:
                ok = await self._post_snapshot(full, database)
            finally:
                database.close()
        except OSError as error:
            self._log.warn("failed to create a snapshot", to=f"{self.member_id:x}", error=error)
        finally:
            now = self._loop.time()
            transfers.finish(ok, now - started)
            pause_s = max(SNAPSHOT_PAUSE_RATIO * (now - started), 2 * self._snapshot_pause_s)
            self._snapshot_pause_s = 0.0 if ok else min(pause_s, SNAPSHOT_PAUSE_S_MAX)
            self._next_snapshot_at = now + self._snapshot_pause_s
            # Always report the result, or Raft would wait for this follower forever.
            if not ok:
                self.report_unsent()
            self._local_member.report_snapshot(self.member_id, ok)

    async def _post_snapshot(self, message: Message, database: Database) -> bool:
        assert message.snapshot is not None, message
        envelope = raft_codec.encode_message(message)
        head = len(envelope).to_bytes(8, "big") + envelope
        fields = {"to": f"{self.member_id:x}", "snapshot-index": message.snapshot.index}
        self._log.info("sending database snapshot", **fields, bytes=database.size_bytes)

        async def body() -> AsyncIterator[bytes]:
            yield head
            while chunk := await database.read(SNAPSHOT_CHUNK_BYTES):
                yield chunk

        headers = {**self._headers, "Content-Type": "application/octet-stream"}
        headers[RECORDS_PAGE] = f"{database.records_page:x}"
        url = self._url()
        is_accepted = await self._is_accepted(
            url,
            self._client.upload(
                url,
                "/raft/snapshot",
                body(),
                len(head) + database.size_bytes,
                headers,
                piece_seconds=SNAPSHOT_CHUNK_TIMEOUT_S,
                response_seconds=SNAPSHOT_RESPONSE_TIMEOUT_S,
            ),
        )
        if is_accepted:
            self._activate()
            self._log.info("sent database snapshot", **fields)
        return is_accepted

    async def _is_accepted(self, url: str, request: Coroutine[object, object, ClientResponse]) -> bool:
        """Await a request to `url`. Return whether the peer accepted it."""
        try:
            answer = await request
        except OSError as error:
            # A dial of a restarted peer's old address can time out after its new streams have opened.
            # Nothing would activate the peer again, because no further stream or post follows.
            if not self.is_connected_both_ways:
                self._deactivate(f"failed to post to {url}: {error}")
            self._next_url(url)
            return False
        if not self._check_response(answer.headers):
            self._next_url(url)
        elif answer.status == 403:
            self._log.warn("peer refused a message from a removed member", peer=f"{self.member_id:x}")
        elif answer.status != 204:
            self._log.warn("peer refused", peer=f"{self.member_id:x}", status=answer.status, text=answer.text)
            self._next_url(url)
        return answer.status == 204

    # Receiving.

    def _start_readers(self) -> None:
        """Open both incoming streams, closing any that are already open."""
        for task in self._reader_tasks:
            task.cancel()
        self._reader_tasks = [
            self._tasks.start(self._loop, self._read_forever(kind)) for kind in STREAM_KINDS
        ]

    async def _read_forever(self, kind: str) -> None:
        while True:
            started = self._loop.time()
            await self._read_stream(kind)
            await asyncio.sleep(max(0.0, started + DIAL_PAUSE_S - self._loop.time()))

    async def _read_stream(self, kind: str) -> None:
        url = self._url()
        headers = {**self._headers, RAFT_TO: f"{self.member_id:x}"}
        path = f"/raft/stream/{kind}/{self._local_member.member_id:x}"
        is_refused = False
        try:
            answer = await self._client.stream(
                url,
                path,
                headers,
                lambda fields: self._accept_stream(kind, fields),
                silence_seconds=self._read_timeout_s,
            )
            if answer.status == 200:
                self._deactivate(f"stream {kind} ended")
                return
            is_accepted = self._check_response(answer.headers)
            if is_accepted and is_removal(answer.status, answer.headers, self._local_member.cluster_id):
                self._local_member.permanently_removed()
            elif is_accepted and answer.status != 404 and REPLACES not in answer.headers:  # see `_guard`
                peer = f"{self.member_id:x}"
                self._log.warn("peer refused a stream", peer=peer, status=answer.status, text=answer.text)
            self._deactivate(f"stream {kind} was refused")  # the URL may now point to another server
        except Exception as error:  # noqa: BLE001  # the stream is opened again after any failure
            if not isinstance(error, OSError):  # etcd does not count lost connections as receive failures
                self._metrics.received_failures += 1
            is_refused = isinstance(error, ConnectionRefusedError)
            self._deactivate(f"lost stream {kind}: {error}")
        finally:
            self._readers.discard(kind)
            if is_refused:
                self._refusing_urls.add(url)
            else:
                self._refusing_urls.discard(url)
        self._next_url(url)

    def _accept_stream(self, kind: str, headers: Mapping[str, str]) -> Callable[[bytes], None] | None:
        """Return the data callback for a new stream, or None if the peer is too old or is refused."""
        version = major_minor(headers.get(SERVER_VERSION, "2.0.0"))
        if version is None or version < OLDEST_STREAM_VERSION or not self._check_response(headers):
            return None
        self._activate()
        self._log_stream("stream-reader-type", kind)
        self._readers.add(kind)
        decoder: AppDecoder | MessageDecoder = (
            AppDecoder(self._local_member.member_id, self.member_id)
            if kind == APP_STREAM
            else MessageDecoder()
        )
        return StreamReader(decoder, self._local_member.step, self._metrics, self._metrics_unknown).receive

    # The history id and the origin.

    def _check_response(self, headers: Mapping[str, str]) -> bool:
        # A restore can change the cluster id. This peer is at the URL of one of our members all the same.
        if self._local_member.history_id.is_empty_founder and has_origin(headers):
            self._local_member.stop_beside_restore(",".join(self.urls))
            return False
        cluster_id = self._local_member.cluster_id
        if self._guard is not None and REPLACES in headers:
            is_own_cluster = other_cluster_id(headers, cluster_id) is None
            self._guard.met_recovered(self._url(), is_own_cluster=is_own_cluster)
        return self.check_history_id(lineage_of(headers, cluster_id))

    def check_history_id(self, lineage: Lineage) -> bool:
        """Record the peer's lineage. If it conflicts with ours, close all streams and return False."""
        history_id = self._local_member.history_id
        self._lineage = lineage
        if self._reader_tasks:  # report only members that are in our configuration
            history_id.report_peer(self.member_id, lineage)
        if not history_id.refuses(lineage):
            return True
        for writer in self.writers.values():
            writer.abort()
        if self._readers:
            self._readers.clear()
            self._start_readers()
        self._deactivate(HISTORY_ID_MISMATCH)
        return False

    def recheck_history_id(self) -> None:
        """Recheck the peer's lineage now that ours has changed. Also probe, in case it is out of date."""
        if self.check_history_id(self._lineage) and self.active_since is not None:
            self._tasks.start(self._loop, self._prober.probe())

    # URLs and state of the connection.

    def _url(self) -> str:
        return self.urls[self._url_index % len(self.urls)]

    def _next_url(self, failed: str) -> None:
        # Several requests may fail on the same URL. Only the first failure advances to the next URL.
        if self._url() == failed:
            self._url_index += 1

    def set_urls(self, urls: list[str]) -> None:
        self.urls = urls
        self._url_index = 0

    @property
    def has_streams(self) -> bool:
        """Whether the peer has opened both kinds of stream."""
        return all(open_writer(self.writers, kind) is not None for kind in STREAM_KINDS)

    @property
    def is_connected_both_ways(self) -> bool:
        """Whether the peer has opened its streams, and we have opened ours."""
        return self.has_streams and self._readers.issuperset(STREAM_KINDS)

    @property
    def is_lost(self) -> bool:
        """Whether the peer was connected earlier, but we now have no way to send it messages.

        A peer is not lost while a stream that it opened still works, even if we cannot dial it.
        """
        return self.was_active and self.active_since is None and not open_writer(self.writers, MESSAGE_STREAM)

    @property
    def is_gone(self) -> bool:
        """Whether the peer seems to have exited: no connection is open, and every attempt is refused."""
        return (
            self._refusing_urls.issuperset(self.urls)
            and not self._readers
            and not any(writer.is_open for writer in self.writers.values())
            and not self._metrics.received_snapshots.under_way
        )

    def _activate(self) -> None:
        self._refusing_urls.clear()
        if self.active_since is None:
            self.active_since = self._loop.time()
            self.was_active = True
            self._metrics.active = True
            self._log.info("peer became active", **{"peer-id": f"{self.member_id:x}"})

    def _log_stream(self, field: str, kind: str) -> None:
        """Log a new stream in etcd's words, for which start scripts wait."""
        self._log.info(
            "established TCP streaming connection with remote peer",
            **{field: STREAM_NAMES[kind]},
            local_member_id=f"{self._local_member.member_id:x}",
            remote_peer_id=f"{self.member_id:x}",
        )

    def _deactivate(self, reason: str) -> None:
        if self.active_since is not None:
            self.active_since = None
            self._metrics.active = False
            self._metrics.disconnects += 1
            self._log.warn("peer became inactive", **{"peer-id": f"{self.member_id:x}", "reason": reason})

    async def stop(self) -> None:
        """Close the streams and cancel all tasks."""
        self._reader_tasks = []
        self._readers.clear()
        self._local_member.history_id.report_peer(self.member_id, UNKNOWN_LINEAGE)
        for kind in list(self.writers):
            self.detach(kind)
        await cancel_all(self._tasks)
