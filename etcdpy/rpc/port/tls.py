"""The TLS context of the client port, and the user that a client's certificate names."""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdpy.rpc.port.connection import ServedProtocols
from etcdpy.tls.certificates import BadCertificate
from etcdpy.tls.contexts import ReloadingContext
from etcdpy.tls.identity import common_name
from etcdpy.tls.settings import BadTls
from etcdpy.tls.setups import LoggingObserver, client_port_setup

if TYPE_CHECKING:
    import ssl

    from etcdpy.config.settings import Config
    from etcdpy.logs.logger import Logger

ALPN_PROTOCOLS = {
    ServedProtocols.ALL: ("h2", "http/1.1"),
    ServedProtocols.GRPC: ("h2",),
    ServedProtocols.HTTP: ("http/1.1",),
}


class ClientRejected(Exception):
    """The certificate is valid, but its name cannot be read."""


class ServerTls:
    """The TLS of a listener. The constructor raises `BadTls` if the files cannot be used."""

    def __init__(self, config: Config, log: Logger, protocols: ServedProtocols = ServedProtocols.ALL) -> None:
        setup = client_port_setup(config, ALPN_PROTOCOLS[protocols])
        try:
            self._context = ReloadingContext(setup, LoggingObserver(log, "TLS files"))
        except OSError as error:
            raise BadTls(f"cannot open a TLS port: {error}") from error

    def context(self) -> ssl.SSLContext:
        """Return the context, whose handshakes verify the clients."""
        return self._context

    def client_name(self, connection: ssl.SSLObject) -> str | None:
        """Return the common name in the client's certificate, or None if no certificate is required.

        Raises:
            ClientRejected: the name is malformed.
        """
        if not self._context.setup.verifies:
            return None
        certificate = connection.getpeercert(binary_form=True)
        assert certificate is not None, "the handshake requires a certificate"
        try:
            return common_name(certificate)
        except BadCertificate as error:
            raise ClientRejected(f"tls: {error}") from error
