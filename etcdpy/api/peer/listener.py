"""Serve the requests of other members, with one handler for each path of the peer port.

The statuses, error texts and order of checks match etcd's exactly, because etcd members compare response
bodies. We add the check of history id and origin. It runs first, because a later check could return 410
(removed member), which makes the sender exit.
"""

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from datetime import UTC, datetime

from etcdpy.api.callbacks import result_of
from etcdpy.api.peer.errors import Refused
from etcdpy.api.peer.headers import (
    CLUSTER_ID,
    HISTORY_ID_MISMATCH,
    PEER_URLS,
    RAFT_TO,
    RECORDS_PAGE,
    REPLACES,
    SERVER_FROM,
    SERVER_VERSION,
    check_cluster,
    check_request,
    identity_headers,
    lineage_of,
    other_cluster_id,
    parse_id,
)
from etcdpy.api.peer.metrics import UNKNOWN_PEER
from etcdpy.api.peer.recovery import REPORT_PATH
from etcdpy.api.peer.remote_member import STREAM_KINDS
from etcdpy.net.http1.http1_request import Http1Request
from etcdpy.net.http1.limits import HttpLimits
from etcdpy.net.http1.messages import Body, BodyError, Handler, Request, Response
from etcdpy.net.http1.responses import JSON, error_response, method_not_allowed, not_found
from etcdpy.net.http1.server import HttpServer
from etcdpy.proto.version import ETCD_VERSION
from etcdpy.raft import codec as raft_codec
from etcdpy.raft.errors import MalformedMessage
from etcdpy.raft.messages import MessageType
from etcdpy.server.interfaces import renewal_batches
from etcdpy.server.interfaces.comparison_messages import COMPARE_PATH, Question
from etcdpy.server.interfaces.damage import DAMAGE_PATH, REPAIR_PATH
from etcdpy.server.interfaces.space_report import SPACE_PATH
from etcdpy.server.process.descriptors import peer_connections_max
from etcdpy.server.snapshots import BadSnapshot
from etcdpy.state.cluster.founding import FOUNDING_PATH
from etcdpy.storage.backend import BackendError
lazy from etcdpy.api.peer.local_member import LocalMember
lazy from etcdpy.api.peer.tls import PeerTls
lazy from etcdpy.api.peer.transport import PeerTransport
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.server.member.origin import Lineage

# A pipeline message contains at most a few entries of about 1 MiB.
PIPELINE_BYTES_MAX = 64 * 1024 * 1024
SNAPSHOT_ENVELOPE_BYTES_MAX = 64 * 1024 * 1024
SMALL_BODY_BYTES_MAX = 64 * 1024
# A snapshot upload is aborted if no data arrives for this long.
SNAPSHOT_READ_TIMEOUT_S = 10.0
ADDRESS_REFUSED = "the address from which you connect does not match the names in your peer certificate\n"
BROWSER_REFUSED = "this is a peer port, which web pages may not use\n"


class PeerListener:
    """The HTTP handlers of one member's peer port."""

    def __init__(
        self, local_member: LocalMember, transport: PeerTransport, log: Logger, tls: PeerTls | None = None
    ) -> None:
        self._local_member = local_member
        self._tls = tls
        self._transport = transport
        self._log = log
        self._routes: dict[str, tuple[str, Handler]] = {
            "/raft": ("POST", self._pipeline),
            "/raft/snapshot": ("POST", self._snapshot),
            "/raft/probing": ("GET", self._probing),
            "/members": ("GET", self._members),
            "/members/hashkv": ("GET", self._hash_kv),
            "/leases": ("POST", self._leases),
            "/leases/internal": ("POST", self._leases_internal),
            renewal_batches.PATH: ("POST", self._renewal_batch),
            SPACE_PATH: ("GET", self._space),
            DAMAGE_PATH: ("GET", self._damage),
            REPAIR_PATH: ("POST", self._repair),
            COMPARE_PATH: ("POST", self._compare),
            FOUNDING_PATH: ("GET", self._founding),
            REPORT_PATH: ("GET", self._recovery),
            "/downgrade/enabled": ("GET", self._downgrade_enabled),
            "/version": ("GET", self._version),
        }
        self.server = HttpServer(
            self.handle, self._report, HttpLimits(connections_max=peer_connections_max())
        )

    def _report(self, error: Exception) -> None:
        self._log.error("failed to handle a request of a peer", error=repr(error))

    async def handle(self, request: Request) -> Response | None:
        """Check the caller's address and call the handler of the path."""
        assert request.transport is not None, "a request without a connection"
        if self._tls is not None and not await self._tls.is_address_allowed(request.transport):
            return Response(401, ADDRESS_REFUSED)  # not 403, which means "member removed"
        if request.is_from_browser:
            return Response(401, BROWSER_REFUSED)
        path = request.path
        if path.startswith("/raft/stream/"):
            route: tuple[str, Handler] | None = ("GET", self._stream)
        elif path.startswith("/members/promote/"):
            route = ("POST", self._promote)
        else:
            route = self._routes.get(path)
        if route is None:
            return not_found()
        method, handler = route
        if request.method != method:
            return method_not_allowed(method)
        try:
            self._check_history_id(request)
            return await handler(request)
        except Refused as refused:
            headers = self._cluster_header()
            if path.startswith("/raft/stream/"):
                # Without a version, etcd assumes a peer that is too old for streams, and ignores the status.
                headers[SERVER_VERSION] = ETCD_VERSION
            if refused.text.startswith("{"):
                return Response(refused.status, refused.text, f"{JSON}; charset=utf-8", headers)
            return error_response(refused.status, refused.text, headers)

    def _check_history_id(self, request: Request) -> None:
        history_id = self._local_member.history_id
        lineage = self._lineage_of(request)
        if lineage.origin and history_id.is_empty_founder:
            self._local_member.stop_beside_restore(request.headers.get(PEER_URLS, ""))
            raise Refused(412, HISTORY_ID_MISMATCH)
        if history_id.refuses(lineage):
            raise Refused(412, HISTORY_ID_MISMATCH)

    def _lineage_of(self, request: Request) -> Lineage:
        return lineage_of(request.headers, self._local_member.cluster_id)

    # Raft messages.

    async def _pipeline(self, request: Request) -> Response | None:
        await self._report_foreign_caller(request)
        self._check_sender(request)
        body = await request.body.read(PIPELINE_BYTES_MAX)
        self._check_history_id(request)  # our history id may have been set while reading the body
        try:
            message = raft_codec.decode_message(body)
        except MalformedMessage as error:
            self._transport.metrics.peer(UNKNOWN_PEER).received_failures += 1
            raise Refused(400, "error unmarshalling raft message") from error
        if self._transport.find(message.from_) is not None:
            self._transport.metrics.peer(message.from_).received_bytes += len(body)
        if self._local_member.is_removed(message.from_) or message.to != self._local_member.member_id:
            raise Refused(500, "error processing raft message")
        self._local_member.step(message)
        return Response(204, headers=self._cluster_header())

    async def _stream(self, request: Request) -> Response | None:
        headers = request.headers
        kind, _, caller = request.path.removeprefix("/raft/stream/").partition("/")
        caller_id = parse_id(caller)
        await self._report_foreign_caller(request)
        check_request(headers, self._local_member.cluster_id)
        if kind not in STREAM_KINDS:
            raise Refused(404, "invalid path")
        if caller_id is None:
            raise Refused(404, "invalid from")
        if self._local_member.is_removed(caller_id):
            raise Refused(410, "removed member")
        remote = self._transport.find(caller_id)
        if remote is None:
            self._add_unconfigured(request)
            raise Refused(404, "error sender not found")
        if parse_id(headers.get(RAFT_TO, "")) != self._local_member.member_id:
            raise Refused(412, "to field mismatch")
        assert isinstance(request, Http1Request), "streams need HTTP/1"
        await request.start_response({**self._cluster_header(), SERVER_VERSION: ETCD_VERSION})
        writer = remote.attach(kind, request.take_transport(), is_chunked=not request.is_http10)
        request.on_half_close = writer.abort  # the peer has stopped reading
        remote.check_history_id(self._lineage_of(request))
        try:
            await writer.closed
        finally:
            remote.detach(kind, writer)
        return None

    async def _report_foreign_caller(self, request: Request) -> None:
        """Let a recovered cluster notice old members of etcd, which send no reports."""
        headers = request.headers
        guard = self._transport.guard
        if guard is None or guard.replaced_ids is None:
            return
        cluster_id = other_cluster_id(headers, self._local_member.cluster_id)
        if cluster_id is None:
            return
        is_leader = False
        if request.method == "POST" and (request.body.length or SMALL_BODY_BYTES_MAX) < SMALL_BODY_BYTES_MAX:
            with suppress(MalformedMessage):
                message = raft_codec.decode_message(await request.body.read(SMALL_BODY_BYTES_MAX))
                is_leader = message.type is MessageType.HEARTBEAT
        caller_id = parse_id(headers.get(SERVER_FROM, "")) or 0
        guard.called_by(cluster_id, caller_id, headers.get(PEER_URLS, ""), is_leader=is_leader)

    async def _snapshot(self, request: Request) -> Response | None:
        self._check_sender(request)
        upload = _SnapshotUpload(request.body)
        try:
            length = int.from_bytes(await upload.read(8), "big")
            if length > SNAPSHOT_ENVELOPE_BYTES_MAX:
                raise MalformedMessage(f"an envelope of {length} bytes")
            message = raft_codec.decode_message(await upload.read(length))
        except (MalformedMessage, BodyError, TimeoutError) as error:
            raise Refused(400, f"failed to decode raft message ({error})") from error
        if message.type is not MessageType.SNAP:
            raise Refused(400, "wrong raft message type")
        transfers = self._transport.metrics.peer(message.from_).received_snapshots
        now = asyncio.get_running_loop().time
        ok = False
        started = now()
        transfers.under_way += 1
        try:
            records_page = parse_id(request.headers.get(RECORDS_PAGE, ""))
            lineage = self._lineage_of(request)
            await self._local_member.receive_snapshot(message, upload.rest(), records_page, lineage)
            ok = True
        except (OSError, BackendError, BadSnapshot, BodyError) as error:
            self._log.error("failed to save an incoming database snapshot", error=str(error))
            if not isinstance(error, BodyError | TimeoutError | ConnectionError):
                self._local_member.not_stored(message, error)
            raise Refused(500, f"failed to save KV snapshot ({error})") from error
        finally:
            transfers.finish(ok, now() - started)
        return Response(204, headers=self._cluster_header())

    def _check_sender(self, request: Request) -> None:
        check_request(request.headers, self._local_member.cluster_id)
        self._add_unconfigured(request)

    def _add_unconfigured(self, request: Request) -> None:
        """Store the URLs of a sender that is not in our configuration yet, so that we can respond to it."""
        sender = parse_id(request.headers.get(SERVER_FROM, ""))
        urls = [url for url in request.headers.get(PEER_URLS, "").split(",") if url]
        if sender is None or not urls:
            return
        if self._local_member.report_urls(sender, urls):
            self._transport.add(sender, urls)
        else:
            self._transport.add_unconfigured(sender, urls)

    # Other requests.

    async def _probing(self, request: Request) -> Response | None:
        now = datetime.now(UTC).isoformat().replace("+00:00", "Z")
        body = json.dumps({"OK": True, "Now": now}, separators=(",", ":")) + "\n"
        return Response(200, body, JSON, self._cluster_header() if CLUSTER_ID in request.headers else {})

    async def _members(self, request: Request) -> Response | None:
        return Response(200, self._local_member.members_json(), JSON, self._cluster_header())

    async def _version(self, request: Request) -> Response | None:
        return Response(200, self._local_member.version_json(), JSON)

    async def _founding(self, request: Request) -> Response | None:
        return Response(200, self._local_member.founding_json(), JSON)

    async def _recovery(self, request: Request) -> Response | None:
        body = await request.body.read(SMALL_BODY_BYTES_MAX)
        if (guard := self._transport.guard) is None:
            return not_found()
        try:
            return Response(200, guard.answer(body), JSON)
        except ValueError as error:
            raise Refused(400, "error unmarshalling request") from error

    async def _space(self, request: Request) -> Response | None:
        check_cluster(request.headers, self._local_member.cluster_id)
        return Response(200, self._local_member.space_json(), JSON)

    async def _member_and_index(self, request: Request) -> tuple[int, int]:
        """Return the body of a damaged member's request: its id, and the index that it needs."""
        check_cluster(request.headers, self._local_member.cluster_id)
        try:
            member_id, index = map(int, (await request.body.read(SMALL_BODY_BYTES_MAX)).split())
        except ValueError as error:
            raise Refused(400, "error unmarshalling request") from error
        return member_id, index

    async def _damage(self, request: Request) -> Response | None:
        _, index = await self._member_and_index(request)
        health = self._local_member.health(index)
        return Response(200, f"{health.name} {self._local_member.longest_stall_s():.3f}")

    async def _repair(self, request: Request) -> Response | None:
        """Upload the database to the member's own URL, so that the caller of this route never gets data."""
        member_id, index = await self._member_and_index(request)
        remote = self._transport.find(member_id)
        if remote is None or not self._local_member.send_database(member_id, index, remote.send):
            raise Refused(409, "cannot send the database")
        return Response(204)

    async def _compare(self, request: Request) -> Response | None:
        check_cluster(request.headers, self._local_member.cluster_id)
        try:
            question = Question.decode(await request.body.read(SMALL_BODY_BYTES_MAX))
        except ValueError as error:
            raise Refused(400, "error unmarshalling request") from error
        return await _response_of(lambda done: self._local_member.compare(question, done), JSON)

    async def _hash_kv(self, request: Request) -> Response | None:
        if CLUSTER_ID in request.headers:
            check_cluster(request.headers, self._local_member.cluster_id)
        try:
            parsed = json.loads(await request.body.read(SMALL_BODY_BYTES_MAX))
            revision = int(parsed.get("revision", 0))
        except (ValueError, AttributeError, TypeError) as error:
            raise Refused(400, "error unmarshalling request") from error
        response = await _response_of(lambda done: self._local_member.hash_kv(revision, done), JSON)
        response.headers.update(self._cluster_header())
        return response

    async def _leases(self, request: Request) -> Response | None:
        body = await request.body.read(SMALL_BODY_BYTES_MAX)
        return await _response_of(lambda done: self._local_member.renew_lease(body, done))

    async def _renewal_batch(self, request: Request) -> Response | None:
        body = await request.body.read(SMALL_BODY_BYTES_MAX)
        renew = self._local_member.renew_leases
        return await _response_of(lambda done: renew(body, done), "application/octet-stream")

    async def _leases_internal(self, request: Request) -> Response | None:
        body = await request.body.read(SMALL_BODY_BYTES_MAX)
        return await _response_of(lambda done: self._local_member.lease_time_to_live(body, done))

    async def _promote(self, request: Request) -> Response | None:
        text = request.path.removeprefix("/members/promote/")
        if not text.isascii() or not text.isdigit() or int(text) >= 1 << 64:
            raise Refused(404, f"member {text} not found in cluster")
        token = request.headers.get("authorization", "")
        return await _response_of(lambda done: self._local_member.promote(int(text), token, done), JSON)

    async def _downgrade_enabled(self, request: Request) -> Response | None:
        response = await _response_of(self._local_member.downgrade_enabled, "text/plain")
        response.headers.update(self._cluster_header())
        return response

    def _cluster_header(self) -> dict[str, str]:
        headers = identity_headers(self._local_member.cluster_id, self._local_member.history_id.lineage)
        if (guard := self._transport.guard) is not None and (replaced := guard.replaced_ids) is not None:
            headers[REPLACES] = ",".join(f"{cluster_id:x}" for cluster_id in sorted(replaced) or [0])
        return headers


async def _response_of(
    call: Callable[[Callable[[int, bytes], None]], None], content_type: str = "application/protobuf"
) -> Response:
    """Invoke `call` with a (status, body) callback, and return the result as a response."""
    answer: tuple[int, bytes] = await result_of(lambda done: call(lambda status, body: done((status, body))))
    status, body = answer
    if status != 200:
        raise Refused(status, body.decode())
    return Response(200, body, content_type)


class _SnapshotUpload:
    """Reads the body of a snapshot request: a Raft message, followed by the database."""

    def __init__(self, body: Body) -> None:
        self._body = body
        self._buffer = b""

    async def read(self, size: int) -> bytes:
        """Return the next `size` bytes. Raises TimeoutError and BodyError."""
        data = bytearray(self._buffer)
        while len(data) < size:
            piece = await self._read_some()
            if not piece:
                raise BodyError("unexpected EOF")
            data += piece
            self._body.kept_bytes = len(data)
        self._buffer = bytes(data[size:])
        del data[size:]
        self._body.kept_bytes = size
        return bytes(data)

    async def rest(self) -> AsyncIterator[bytes]:
        """Yield the remaining bytes."""
        piece, self._buffer = self._buffer, b""
        while piece := piece or await self._read_some():
            yield piece
            piece = b""

    async def _read_some(self) -> bytes:
        # In two halves, so that a pause of this process uses up only one of them.
        with suppress(TimeoutError):
            async with asyncio.timeout(SNAPSHOT_READ_TIMEOUT_S / 2):
                return await self._body.read_some()
        async with asyncio.timeout(SNAPSHOT_READ_TIMEOUT_S / 2):
            return await self._body.read_some()
