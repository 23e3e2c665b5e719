"""TLS contexts of the client port, and the checks of client certificates.

Certificates may be replaced on disk while the server runs. So the files are checked for changes before each
handshake, and all are read again if one has changed. If the new files cannot be used, for example because
only half of them were replaced, one error is logged and the previous ones stay in use.

OpenSSL verifies client certificates against `--trusted-ca-file`. Revocation and allowed names are checked
after the handshake, by `tls.identity`.
"""

from __future__ import annotations

import ssl
from pathlib import Path
from typing import TYPE_CHECKING

from etcdpy.rpc.port.connection import ServedProtocols
from etcdpy.tls.certificates import BadCertificate, make_self_signed
from etcdpy.tls.identity import RevocationLists, common_name, has_name
from etcdpy.tls.settings import (
    BadTls,
    TlsFiles,
    configure_protocol,
    path_or_none,
    require_client_certificates,
)

if TYPE_CHECKING:
    from etcdpy.config.settings import Config
    from etcdpy.logs.logger import Logger

ALPN_PROTOCOLS = {
    ServedProtocols.ALL: ("h2", "http/1.1"),
    ServedProtocols.GRPC: ("h2",),
    ServedProtocols.HTTP: ("http/1.1",),
}


class ClientRejected(Exception):
    """The certificate is valid, but revoked or not allowed."""


class ServerTls:
    """Supplies the TLS context of each new connection. The constructor raises `BadTls` if the files cannot be
    used."""

    def __init__(self, config: Config, log: Logger, protocols: ServedProtocols = ServedProtocols.ALL) -> None:
        self._config = config
        self._protocols = ALPN_PROTOCOLS[protocols]
        self._log = log
        self._files = _files(config)
        self._stamps = self._files.stamps()
        crl = path_or_none(config.client_crl_file)
        try:
            self._revocations = None if crl is None else RevocationLists(crl)
            self._context = self._load()
        except (OSError, BadCertificate) as error:
            raise BadTls(f"cannot open a TLS port: {error}") from error

    @property
    def requires_certificates(self) -> bool:
        """Whether clients must present a certificate. A trusted CA is enough to require it, as in etcd."""
        return self._config.client_cert_auth or self._files.trusted_ca is not None

    def context(self) -> ssl.SSLContext:
        """Return the context for the next handshake. Reload the files if they have changed."""
        stamps = self._files.stamps()
        if stamps != self._stamps:
            self._stamps = stamps
            try:
                self._context = self._load()
            except OSError as error:
                self._log.error("failed to reload TLS files; the previous ones stay in use", error=str(error))
            else:
                self._log.info("reloaded TLS files", cert=str(self._files.cert))
        return self._context

    def _load(self) -> ssl.SSLContext:
        config, files = self._config, self._files
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        configure_protocol(context, config)
        context.num_tickets = 0
        context.set_alpn_protocols(list(self._protocols))
        assert files.cert is not None, "a TLS port has a certificate"
        context.load_cert_chain(files.cert, files.key)
        if self.requires_certificates:
            require_client_certificates(context, files.trusted_ca)
        return context

    def check_client(self, connection: ssl.SSLObject) -> str | None:
        """Return the common name in the client's certificate, or None if no certificate is required.

        Raises:
            ClientRejected: the certificate is revoked, cannot be checked, or has none of the allowed names.
        """
        if not self.requires_certificates:
            return None
        certificate = connection.getpeercert(binary_form=True)
        assert certificate is not None, "the handshake requires a certificate"
        allowed = self._config.client_cert_allowed_hostname
        try:
            if self._revocations is not None:
                self._revocations.check(connection)
            if allowed and not any(has_name(certificate, name) for name in allowed):
                raise ClientRejected("client certificate authentication failed")
            return common_name(certificate)
        except BadCertificate as error:
            raise ClientRejected(f"tls: {error}") from error


def _files(config: Config) -> TlsFiles:
    """Return the configured files. Without a certificate, make a self-signed one (`--auto-tls`)."""
    cert, key = config.cert_file, config.key_file
    if not cert:
        # The flags for certificate files take precedence over --auto-tls, as in etcd.
        directory = config.data_dir / "fixtures" / "client"
        urls = (*config.listen_client_urls, *config.listen_client_http_urls)
        hosts = [url.host for url in urls if not url.is_unix]
        try:
            cert, key = map(str, make_self_signed(directory, hosts, config.self_signed_cert_validity))
        except (OSError, BadCertificate) as error:
            raise BadTls(f"cannot make a certificate: {error}") from error
    return TlsFiles(Path(cert), Path(key), path_or_none(config.trusted_ca_file))
