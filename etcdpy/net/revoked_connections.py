"""Closes the open connections whose certificates have been revoked since their handshakes.

Nothing else about a certificate is checked again. An expiry, a rotated CA or a damaged revocation list would
otherwise disconnect all clients and peers at once.
"""

import asyncio
from typing import Final

from etcdpy.foundation.addresses import join_host_port
from etcdpy.net.tls.certificates import BadCertificate
from etcdpy.net.tls.contexts import Connection
lazy from etcdpy.config.logs.logger import Logger

STEP_CONNECTIONS_MAX: Final = 128
CLOSED: Final = "closed a connection whose certificate has been revoked"


def close_revoked(transports: list[asyncio.Transport], log: Logger) -> None:
    """Check the connections, some in each iteration of the event loop. This empties the list."""
    for _ in range(min(len(transports), STEP_CONNECTIONS_MAX)):
        transport = transports.pop()
        connection = None if transport.is_closing() else transport.get_extra_info("ssl_object")
        try:
            if isinstance(connection, Connection):
                connection.check_not_revoked()
        except BadCertificate as error:
            peer = transport.get_extra_info("peername")
            address = join_host_port(*peer[:2]) if isinstance(peer, tuple) else "unix"
            log.warn(CLOSED, remote_addr=address, error=str(error))
            transport.abort()
    if transports:
        asyncio.get_running_loop().call_soon(close_revoked, transports, log)
