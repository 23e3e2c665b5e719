"""Builds the TLS context of the client port, extracts user names from certificates, and logs rejections."""

from collections.abc import Callable
lazy import ssl

from etcdpy.api.rpc.port.connection import ServedProtocols
from etcdpy.foundation.addresses import join_host_port
from etcdpy.net.tls.certificates import BadCertificate
from etcdpy.net.tls.contexts import ReloadingContext
from etcdpy.net.tls.identity import common_name
from etcdpy.net.tls.settings import BadTls
from etcdpy.net.tls.setups import LoggingObserver, client_port_setup
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.config.settings import Config

ALPN_PROTOCOLS = {
    ServedProtocols.ALL: ("h2", "http/1.1"),
    ServedProtocols.GRPC: ("h2",),
    ServedProtocols.HTTP: ("h2", "http/1.1"),
}
# Maximum rejections logged per second. Anyone can cause a rejection, and must not be able to flood the log.
REJECTIONS_LOGGED_PER_S = 10
REJECTED = "rejected connection on client endpoint"


class ClientRejected(Exception):
    """The client's certificate is valid, but its common name cannot be decoded."""


class RejectionLog:
    """Logs why clients were rejected, at a limited rate."""

    def __init__(self, log: Logger, clock: Callable[[], float]) -> None:
        self._log = log
        self._clock = clock
        self._second = 0
        self._count = 0

    def add_probe(self, peer: object, reason: str) -> None:
        """Log a disconnect at the level debug, because load balancers check a port that way."""
        self._log.debug(REJECTED, remote_addr=_address_text(peer), error=reason)

    def add(self, peer: object, reason: str) -> None:
        """Log a warning. `peer` is the socket's `peername`."""
        second = int(self._clock())
        if second != self._second:
            self._second = second
            self._count = 0
        self._count += 1
        if self._count <= REJECTIONS_LOGGED_PER_S:
            self._log.warn(REJECTED, remote_addr=_address_text(peer), error=reason)


def _address_text(peer: object) -> str:
    if peer is None:  # uvloop has no address for a connection that was reset before it was accepted
        return "unknown"
    return join_host_port(peer[0], peer[1]) if isinstance(peer, tuple) else str(peer or "unix")


class ServerTls:
    """The TLS configuration of a listener. The constructor raises `BadTls` for unusable files.

    Attributes:
        context: the SSL context, which verifies client certificates during the handshake.
    """

    def __init__(self, config: Config, log: Logger, protocols: ServedProtocols = ServedProtocols.ALL) -> None:
        setup = client_port_setup(config, ALPN_PROTOCOLS[protocols])
        try:
            self.context = ReloadingContext(setup, LoggingObserver(log, "TLS files"))
        except OSError as error:
            raise BadTls(f"cannot open a TLS port: {error}") from error

    def client_name(self, connection: ssl.SSLObject) -> str | None:
        """Return the common name in the client's certificate, or None if no certificate is required.

        Raises:
            ClientRejected: the name is malformed.
        """
        if not self.context.setup.verifies:
            return None
        certificate = connection.getpeercert(binary_form=True)
        assert certificate is not None, "the handshake requires a certificate"
        try:
            return common_name(certificate)
        except BadCertificate as error:
            raise ClientRejected(f"tls: {error}") from error
