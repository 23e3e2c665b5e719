"""Builds the TLS context of the client port and extracts user names from client certificates."""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdpy.api.rpc.port.connection import ServedProtocols
from etcdpy.net.tls.certificates import BadCertificate
from etcdpy.net.tls.contexts import ReloadingContext
from etcdpy.net.tls.identity import common_name
from etcdpy.net.tls.settings import BadTls
from etcdpy.net.tls.setups import LoggingObserver, client_port_setup

if TYPE_CHECKING:
    import ssl

    from etcdpy.config.logs.logger import Logger
    from etcdpy.config.settings import Config

ALPN_PROTOCOLS = {
    ServedProtocols.ALL: ("h2", "http/1.1"),
    ServedProtocols.GRPC: ("h2",),
    ServedProtocols.HTTP: ("http/1.1",),
}


class ClientRejected(Exception):
    """The client's certificate is valid, but its common name cannot be decoded."""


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
