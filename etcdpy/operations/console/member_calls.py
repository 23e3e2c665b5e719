"""Forwards console requests to other members, which the browser may be unable to reach.

The requests are sent over gRPC, because a client URL may have no JSON gateway, and a gateway rejects most
client certificates while authentication is enabled. The client library is imported lazily, because the import
takes about 0.2 s.
"""

import asyncio
import time
from importlib import import_module
from typing import Any, Final

lazy import grpc

from etcdpy.api.rpc.grpc.errors import Code, RpcError
from etcdpy.api.rpc.grpc.permissions import GATEWAY_MARK
from etcdpy.api.rpc.http.gateway_json import decode
from etcdpy.net.http1.responses import JSON
from etcdpy.proto.load import TOP
from etcdpy.proto.top_pb2 import TopRequest, TopResponse
lazy from etcdpy.api.rpc.grpc.member_view import MemberView
lazy from etcdpy.client import EtcdError, Settings, Tls, rpcs
lazy from etcdpy.client.errors import NotSent, error_from_rpc
lazy from etcdpy.client.settings import Endpoint
lazy from etcdpy.client.transport.async_transport import AsyncTransport
lazy from etcdpy.client.transport.routes import TunneledTls
lazy from etcdpy.config.settings import Config

# Maps JSON gateway paths to RPC names in `etcdpy.client.rpcs`.
METHODS: Final = {
    "maintenance/status": "STATUS",
    "maintenance/defragment": "DEFRAGMENT",
    "maintenance/transfer-leadership": "MOVE_LEADER",
}
STATUS_S = 2.0
# A generous timeout, because defragmenting a large database is slow.
CALL_S = 600.0
# The console counts for a few seconds at most.
TOP_S = 10.0


class _MayRepeat(RpcError):
    """A URL is unavailable. The RPC is read-only or was never sent, so it can be retried at the next URL."""


class MemberCalls:
    """Calls JSON gateway methods on other members, using the caller's token."""

    def __init__(self, config: Config, member: MemberView) -> None:
        self._config = config
        self._member = member
        # Transports by client URL. They stay open, so that measured latency excludes connection setup.
        self._transports: dict[str, AsyncTransport] = {}

    async def close(self) -> None:
        """Close all connections, which aborts their pending RPCs."""
        while self._transports:
            await self._transports.popitem()[1].close()

    async def forward(self, member_id: str, method: str, body: bytes, token: str | None) -> tuple[Any, float]:
        """Send one of `METHODS`, or `TOP`, to the member's first reachable client URL.

        Return the response, and the duration of the RPC in milliseconds.

        Raises:
            RpcError: the member does not exist, is unreachable or rejects the RPC.
        """
        urls = next(
            (member.clientURLs for member in self._member.member_list() if str(member.ID) == member_id), None
        )
        if urls is None:
            raise RpcError(Code.NOT_FOUND, "etcdserver: member not found")
        await asyncio.to_thread(import_module, "etcdpy.client.transport.async_transport")
        reason = "the member has not published its client URLs"
        for url in urls:
            begin = time.perf_counter()
            try:
                response = await self._call(url, method, body, token)
            except _MayRepeat as raised:
                reason = raised.message
                continue
            return response, 1000 * (time.perf_counter() - begin)
        raise RpcError(Code.UNAVAILABLE, reason)

    async def _call(self, url: str, method: str, body: bytes, token: str | None) -> Any:
        """Send the RPC to `url` and return the response. Raises RpcError."""
        rpc = rpcs.UnaryRpc(TOP, TopRequest, TopResponse) if method == TOP else getattr(rpcs, METHODS[method])
        request = rpc.request()
        decode(body, request)
        # The gateway marker keeps the member from using our certificate's common name as the user.
        metadata = ((GATEWAY_MARK, JSON), *(() if token is None else (("token", token),)))
        timeout_s = {"maintenance/status": STATUS_S, TOP: TOP_S}.get(method, CALL_S)
        transport = self._transport(url)
        try:
            return await transport.send(Endpoint.parse(url), rpc, request, timeout_s, metadata)
        except (grpc.RpcError, EtcdError) as raised:
            error = raised.with_traceback(None) if isinstance(raised, EtcdError) else error_from_rpc(raised)
        if error.code is grpc.StatusCode.UNAVAILABLE and self._transports.get(url) is transport:
            # Drop the transport, so that the next RPC reconnects without backoff and reloads certificates.
            del self._transports[url]
            await transport.close()
        # grpcio's connection errors are verbose; keep only the reason at the end.
        text = error.text.rpartition(": ")[2] if "last error: " in error.text else error.text
        if isinstance(error, NotSent) or (rpc.repeatable and error.code is grpc.StatusCode.UNAVAILABLE):
            raise _MayRepeat(Code.UNAVAILABLE, text)
        raise RpcError(Code(error.code.value[0]), text)

    def _transport(self, url: str) -> AsyncTransport:
        if url not in self._transports:
            tls = client_tls(self._config)
            self._transports[url] = AsyncTransport(Settings(endpoints=(url,), tls=tls))
        return self._transports[url]


def client_tls(config: Config) -> Tls:
    """Return the TLS settings that this member uses to connect to other members' client ports."""
    return TunneledTls(
        # --trusted-ca-file is set only if clients need certificates, so fall back to the peer CA.
        ca=config.trusted_ca_file or config.peer_trusted_ca_file or None,
        cert=config.client_cert_file or config.cert_file or None,
        key=config.client_key_file or config.key_file or None,
        # --auto-tls certificates are self-signed and cannot be verified.
        verify=bool(config.cert_file) or not config.auto_tls,
    )
