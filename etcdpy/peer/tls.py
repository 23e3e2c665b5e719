"""TLS between members: contexts for the listener and for outgoing connections, reloaded when files change.

asyncio uses one context for all connections of a listener, but certificate files are replaced while members
run. Therefore asyncio gets a `_ReloadingContext`. Its `wrap_bio` is called once for each connection; it
checks the time stamps of the files and passes the call to the context with the current certificates. If new
files are invalid, this is logged once and the previous ones remain in use.

OpenSSL verifies certificate chains and, for outgoing connections, host names. The additional checks of etcd's
flags run in the last step of the handshake: revocation of a client's chain, and allowed names of either
side. The comparison of a client's address with its certificate needs DNS. It runs later, before the first
request of the connection is handled.
"""

from __future__ import annotations

import asyncio
import ipaddress
import ssl
import time
from typing import TYPE_CHECKING, Any

from etcdpy.http1.name_lookups import find_addresses, find_names
from etcdpy.tls.certificates import BadCertificate, make_self_signed
from etcdpy.tls.identity import RevocationLists, alternative_names, common_name, has_name
from etcdpy.tls.settings import (
    BadTls,
    TlsFiles,
    configure_protocol,
    load_trusted_cas,
    path_or_none,
    require_client_certificates,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from etcdpy.config.settings import Config
    from etcdpy.logs.logger import Logger

# Limit for failed handshakes in the log, because any client can cause them.
FAILURES_LOGGED_PER_S = 10
ALPN_PROTOCOLS = ("http/1.1",)


class Resolver:
    """Forward and reverse lookups with the system's resolver."""

    async def addresses(self, name: str) -> list[str]:
        """Return the addresses of a host, an empty list if it is unknown."""
        try:
            return await find_addresses(name)
        except OSError:
            return []

    async def names(self, address: str) -> list[str]:
        """Return the host name of an address in a list, an empty list if it has none."""
        try:
            return await find_names(address)
        except OSError:
            return []


class _Connection(ssl.SSLObject):
    """A TLS connection whose handshake includes the additional checks of its context."""

    is_address_checked = False

    def do_handshake(self) -> None:
        context = self.context
        assert isinstance(context, _Context), context
        try:
            super().do_handshake()
            context.check_peer(self)
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError):
            raise
        except ssl.SSLError as error:
            context.log_failure(error)
            raise
        except BadCertificate as error:
            rejection = _rejected(str(error))
            context.log_failure(rejection)
            raise rejection from error


class _Context(ssl.SSLContext):
    """A context with the certificates of one version of the files."""

    sslobject_class = _Connection
    check_peer: Callable[[ssl.SSLObject], None]
    log_failure: Callable[[ssl.SSLError], None]


class _ReloadingContext(ssl.SSLContext):
    """The context that asyncio uses: creates each connection from the current `_Context`."""

    current: Callable[[], _Context]
    server_name = ""

    def wrap_bio(
        self,
        incoming: ssl.MemoryBIO,
        outgoing: ssl.MemoryBIO,
        server_side: bool = False,
        server_hostname: str | bytes | None = None,
        session: ssl.SSLSession | None = None,
    ) -> ssl.SSLObject:
        name = self.server_name or server_hostname
        return self.current().wrap_bio(incoming, outgoing, server_side, name, session)


class PeerTls:
    """The TLS contexts of the peer port. The constructor raises `BadTls` if the files are invalid.

    Attributes:
        server_context: context for listeners.
        client_context: context for outgoing connections.
    """

    def __init__(self, config: Config, log: Logger, resolver: Resolver | None = None) -> None:
        self._config = config
        self._log = log
        self._resolver = resolver or Resolver()
        self._is_self_signed = config.peer_auto_tls and not config.peer_cert_file
        self._files = _files(config)
        self._stamps = self._files.stamps()
        self._failures_second = self._failures = 0
        crl = path_or_none(config.peer_crl_file)
        try:
            self._revocations = None if crl is None else RevocationLists(crl)
            self._load()
        except (OSError, BadCertificate) as error:
            raise BadTls(f"cannot use the TLS files of the peer port: {error}") from error
        self.server_context = _ReloadingContext(ssl.PROTOCOL_TLS_SERVER)
        self.server_context.current = lambda: self._reload_if_changed()._server
        self.client_context = _ReloadingContext(ssl.PROTOCOL_TLS_CLIENT)
        self.client_context.current = lambda: self._reload_if_changed()._client

    def set_server_name(self, name: str) -> None:
        """Verify the certificates of other members against this name instead of their host names."""
        self.client_context.server_name = name

    def _reload_if_changed(self) -> PeerTls:
        stamps = self._files.stamps()
        if stamps != self._stamps:
            self._stamps = stamps
            try:
                self._load()
            except OSError as error:
                self._log.error(
                    "failed to reload peer TLS files; the previous ones remain in use", error=str(error)
                )
            else:
                self._log.info("reloaded peer TLS files", cert=str(self._files.cert))
        return self

    def _load(self) -> None:
        # Nothing is assigned until all files are loaded, so a failure changes nothing.
        self._server, self._client = self._load_server(), self._load_client()

    def _load_server(self) -> _Context:
        config, files = self._config, self._files
        context = self._create_context(ssl.PROTOCOL_TLS_SERVER, self._check_client)
        context.num_tickets = 0
        if files.cert is not None and files.key is not None:
            context.load_cert_chain(files.cert, files.key)
        if config.peer_client_cert_auth or files.trusted_ca is not None:
            require_client_certificates(context, files.trusted_ca)
        return context

    def _load_client(self) -> _Context:
        files = self._files
        context = self._create_context(ssl.PROTOCOL_TLS_CLIENT, self._check_names)
        cert, key = files.client_cert or files.cert, files.client_key or files.key
        if cert is not None and key is not None:
            context.load_cert_chain(cert, key)
        if self._is_self_signed:
            # A self-signed certificate of another member cannot be verified; TLS only encrypts.
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        else:
            load_trusted_cas(context, files.trusted_ca, ssl.Purpose.SERVER_AUTH)
        return context

    def _create_context(self, protocol: int, check_peer: Callable[[ssl.SSLObject], None]) -> _Context:
        context = _Context(protocol)
        configure_protocol(context, self._config)
        context.set_alpn_protocols(list(ALPN_PROTOCOLS))
        context.check_peer = check_peer
        context.log_failure = self._log_failure
        return context

    # Checks of the other side's certificate.

    def _check_client(self, connection: ssl.SSLObject) -> None:
        certificate = connection.getpeercert(binary_form=True)
        if certificate is None:
            return
        if self._revocations is not None:
            self._revocations.check(connection)
        if not self._config.peer_skip_client_san_verification:
            alternative_names(certificate)  # raises now if `is_address_allowed` could not read them
        self._check_names(connection)

    def _check_names(self, connection: ssl.SSLObject) -> None:
        config = self._config
        certificate = connection.getpeercert(binary_form=True)
        if certificate is None or connection.context.verify_mode is ssl.CERT_NONE:
            return
        allowed = config.peer_cert_allowed_cn
        if allowed and common_name(certificate) not in allowed:
            raise _rejected("client certificate authentication failed")
        names = config.peer_cert_allowed_hostname
        if names and not any(has_name(certificate, name) for name in names):
            raise _rejected("client certificate authentication failed")

    def _log_failure(self, error: ssl.SSLError) -> None:
        second = int(time.monotonic())
        if second != self._failures_second:
            self._failures_second, self._failures = second, 0
        self._failures += 1
        if self._failures <= FAILURES_LOGGED_PER_S:
            self._log.warn("rejected TLS connection between members", error=error)

    async def is_address_allowed(self, transport: asyncio.BaseTransport) -> bool:
        """Return whether a client's address matches its certificate, or the certificate has no names."""
        connection: Any = transport.get_extra_info("ssl_object")
        if not isinstance(connection, _Connection) or connection.is_address_checked:
            return True
        certificate = connection.getpeercert(binary_form=True)
        address = _ip_of(transport)
        if not self._config.peer_skip_client_san_verification and certificate is not None and address:
            hosts, addresses = alternative_names(certificate)
            if (
                (hosts or addresses)
                and address not in addresses
                and not await self._is_one_of(address, hosts)
            ):
                self._log.warn(
                    "rejected connection on peer endpoint",
                    **{"remote-addr": address, "error": "does not match the names of its certificate"},
                    names=[*hosts, *addresses],
                )
                return False
        connection.is_address_checked = True
        return True

    async def _is_one_of(self, address: str, hosts: Sequence[str]) -> bool:
        """Return whether a reverse or forward lookup connects the address with one of the names.

        The lookups run at the same time: a shared certificate may also name a member whose lookup hangs.
        """
        if not hosts:
            return False
        wildcards = tuple(host[1:] for host in hosts if host.startswith("*."))
        names = [host for host in hosts if not host.startswith("*.")]

        async def has_listed_name() -> bool:
            return any(one in names or one.endswith(wildcards) for one in await self._resolver.names(address))

        async def is_address_of(name: str) -> bool:
            return address in await self._resolver.addresses(name)

        checks = [asyncio.create_task(check) for check in (has_listed_name(), *map(is_address_of, names))]
        try:
            for check in asyncio.as_completed(checks):
                if await check:
                    return True
            return False
        finally:
            for task in checks:
                task.cancel()


def _rejected(reason: str) -> ssl.SSLError:
    return ssl.SSLCertVerificationError(1, f"tls: {reason}")


def _ip_of(transport: asyncio.BaseTransport) -> str:
    """Return the other side's IP address in its shortest form, "" for a unix socket."""
    peer = transport.get_extra_info("peername")
    if not isinstance(peer, tuple):
        return ""
    return str(ipaddress.ip_address(str(peer[0]).partition("%")[0]))


def _files(config: Config) -> TlsFiles:
    cert, key = config.peer_cert_file, config.peer_key_file
    if not cert and config.peer_auto_tls:
        # --peer-auto-tls is ignored if certificate files are given, as in etcd.
        directory = config.data_dir / "fixtures" / "peer"
        hosts = [url.host for url in config.listen_peer_urls if not url.is_unix]
        try:
            cert, key = map(str, make_self_signed(directory, hosts, config.self_signed_cert_validity))
        except (OSError, BadCertificate) as error:
            raise BadTls(f"cannot create a certificate: {error}") from error
    return TlsFiles(
        path_or_none(cert),
        path_or_none(key),
        path_or_none(config.peer_trusted_ca_file),
        path_or_none(config.peer_client_cert_file),
        path_or_none(config.peer_client_key_file),
    )
