"""Forwards calls of the console to other members, because a browser may not reach them.

They are sent over gRPC: client URLs may have no JSON gateway, and a gateway refuses most certificates while
authentication is enabled. The client library is imported only when it is needed, because that takes a fifth
of a second.
"""

from __future__ import annotations

import asyncio
import time
from importlib import import_module
from typing import TYPE_CHECKING, Final

from etcdpy.http1.messages import Response
from etcdpy.http1.responses import JSON
from etcdpy.rpc.grpc.errors import Code, RpcError
from etcdpy.rpc.grpc.permissions import GATEWAY_MARK
from etcdpy.rpc.http.gateway_json import decode, encode

if TYPE_CHECKING:
    from etcdpy.client import Tls
    from etcdpy.client.async_transport import AsyncTransport
    from etcdpy.config.settings import Config
    from etcdpy.rpc.grpc.member_view import MemberView

# Paths of the JSON gateway, with the names of the methods in `etcdpy.client.rpcs`.
METHODS: Final = {
    "maintenance/status": "STATUS",
    "maintenance/defragment": "DEFRAGMENT",
    "maintenance/transfer-leadership": "MOVE_LEADER",
}
STATUS_S = 2.0
# Defragmenting a large database takes long.
CALL_S = 600.0


class _MayRepeat(RpcError):
    """A URL is unavailable, and the call was not sent or only reads. So the next URL may get it."""


class MemberCalls:
    """Calls methods of the JSON gateway on other members, with the token of the caller."""

    def __init__(self, config: Config, member: MemberView) -> None:
        self._config = config
        self._member = member
        # By client URL. Connections stay open, so that the duration of a call is that of the network.
        self._transports: dict[str, AsyncTransport] = {}

    async def close(self) -> None:
        """Close all connections, which ends their calls."""
        while self._transports:
            await self._transports.popitem()[1].close()

    async def forward(self, member_id: str, method: str, body: bytes, token: str | None) -> Response:
        """Return the response of the first client URL of a member that can be reached.

        Its header `Server-Timing` has the duration of the call.

        Raises:
            RpcError: there is no such member or method, the member cannot be reached, or it refuses the call.
        """
        if method not in METHODS:
            raise RpcError(Code.NOT_FOUND, "Not Found")
        urls = next((one.clientURLs for one in self._member.member_list() if str(one.ID) == member_id), None)
        if urls is None:
            raise RpcError(Code.NOT_FOUND, "etcdserver: member not found")
        await asyncio.to_thread(import_module, "etcdpy.client.async_transport")
        reason = "the member has not published its client URLs"
        for url in urls:
            begin = time.perf_counter()
            try:
                text = await self._call(url, method, body, token)
            except _MayRepeat as raised:
                reason = raised.message
                continue
            took_ms = 1000 * (time.perf_counter() - begin)
            return Response(200, text, JSON, {"Server-Timing": f"member;dur={took_ms:.1f}"})
        raise RpcError(Code.UNAVAILABLE, reason)

    async def _call(self, url: str, method: str, body: bytes, token: str | None) -> str:
        """Return the response as JSON. Raises RpcError."""
        import grpc

        from etcdpy.client import EtcdError, rpcs
        from etcdpy.client.errors import NotSent, error_from_rpc
        from etcdpy.client.settings import Endpoint

        rpc = getattr(rpcs, METHODS[method])
        request = rpc.request()
        decode(body, request)
        # With the mark, the member does not take the name in our certificate for the user.
        metadata = ((GATEWAY_MARK, JSON), *(() if token is None else (("token", token),)))
        timeout_s = STATUS_S if method == "maintenance/status" else CALL_S
        transport = self._transport(url)
        try:
            return encode(await transport.send(Endpoint.parse(url), rpc, request, timeout_s, metadata))
        except (grpc.RpcError, EtcdError) as raised:
            error = raised.with_traceback(None) if isinstance(raised, EtcdError) else error_from_rpc(raised)
        if error.code is grpc.StatusCode.UNAVAILABLE and self._transports.get(url) is transport:
            # The next call connects again, without a pause and with the certificates of that time.
            del self._transports[url]
            await transport.close()
        # grpcio's text about a failed connection is long, and the reason is at its end.
        text = error.text.rpartition(": ")[2] if "last error: " in error.text else error.text
        if isinstance(error, NotSent) or (rpc.repeatable and error.code is grpc.StatusCode.UNAVAILABLE):
            raise _MayRepeat(Code.UNAVAILABLE, text)
        raise RpcError(Code(error.code.value[0]), text)

    def _transport(self, url: str) -> AsyncTransport:
        from etcdpy.client import Settings
        from etcdpy.client.async_transport import AsyncTransport

        if url not in self._transports:
            tls = client_tls(self._config)
            self._transports[url] = AsyncTransport(Settings(endpoints=(url,), tls=tls))
        return self._transports[url]


def client_tls(config: Config) -> Tls:
    """Return the TLS settings with which this member calls the client ports of others."""
    from etcdpy.client.routes import TunneledTls

    return TunneledTls(
        # --trusted-ca-file is only set if clients need a certificate. The peer port's CA identifies members,
        # too.
        ca=config.trusted_ca_file or config.peer_trusted_ca_file or None,
        cert=config.client_cert_file or config.cert_file or None,
        key=config.client_key_file or config.key_file or None,
        # Certificates of --auto-tls are signed by nobody.
        verify=bool(config.cert_file) or not config.auto_tls,
        is_strict=config.strict_certificates,
    )
