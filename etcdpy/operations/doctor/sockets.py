"""Raw socket connections to an endpoint, to fetch HTTP pages and certificates and to diagnose gRPC failures.

No password or token is sent on these connections. All functions block, and all have timeouts.

`net.http1.client` is not used, because doctor runs without an event loop. Doctor must also perform the
lookup, connection, handshake and verification separately, to report which step fails.
"""

import re
import socket
import ssl
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from email.utils import mktime_tz, parsedate_tz
from typing import Final

from etcdpy.client.settings import Endpoint, Tls, proxy_for
from etcdpy.foundation import threads
from etcdpy.foundation.systems.sockets import dialed_host
from etcdpy.net.dialing import dial_blocking
from etcdpy.operations.doctor.causes import ConnectionFailed, FailureCause, error_reason
from etcdpy.operations.doctor.certificates import server_certificates, unverified_context, verify
from etcdpy.operations.doctor.observations import ClockOffset, TlsPort
from etcdpy.operations.doctor.urls import full_url
lazy from etcdpy.client.settings import Settings
lazy from etcdpy.net.dialing import AddressInfo
lazy from etcdpy.net.web_proxy import WebProxy

# Even with --metrics=extensive, etcd's metrics are smaller than 1 MB.
PAGE_BYTES_MAX: Final = 8 << 20
_STATUS_LINE: Final = re.compile(rb"HTTP/1\.\d (\d{3})")
_LENGTH: Final = re.compile(rb"^content-length: *(\d{1,12})", re.IGNORECASE | re.MULTILINE)
_CLUSTER_ID: Final = re.compile(rb"^x-etcd-cluster-id: *([0-9a-f]{1,16})", re.IGNORECASE | re.MULTILINE)
_DATE: Final = re.compile(rb"^date: *(.*)$", re.IGNORECASE | re.MULTILINE)


class PageNotFound(ConnectionError):
    """The server has responded with the HTTP status 404."""


@dataclass(frozen=True, slots=True)
class Page:
    """An HTTP response: its body, the server's clock offset, and the cluster id that a peer port sends."""

    text: str
    clock: ClockOffset | None
    cluster_id: int = 0


class Dialer:
    """Opens connections to one endpoint.

    Attributes:
        url: the endpoint's URL.
    """

    def __init__(
        self, endpoint: Endpoint, tls: Tls | None, timeout_s: float, proxy: WebProxy | None = None
    ) -> None:
        self._proxy = proxy
        self.endpoint = endpoint
        self.tls = tls or Tls()
        self.timeout_s = timeout_s
        self.is_secure = endpoint.is_secure(tls)
        self.has_certificate = self.tls.cert is not None
        self._authority = "localhost" if endpoint.is_unix else endpoint.target
        self.url = full_url(endpoint, tls)

    @classmethod
    def like_client(cls, settings: Settings, endpoint: Endpoint, timeout_s: float) -> Dialer:
        """Return a dialer that uses a client's TLS settings and proxy."""
        return cls(endpoint, settings.tls, timeout_s, proxy_for(settings, endpoint))

    @property
    def server_name(self) -> str:
        """The host name that the server's certificate must match."""
        return self.tls.server_name or self.endpoint.host.removesuffix(".") or "localhost"

    def connect(self) -> socket.socket:
        """Return a connection without TLS. Raises ConnectionFailed."""
        if self._proxy is not None:
            try:
                return self._proxy.connect(self.endpoint.host, self.endpoint.port, self.timeout_s)
            except OSError as error:
                raise ConnectionFailed(FailureCause.NO_ROUTE, str(error)) from error
        endpoint = self.endpoint
        found = [] if endpoint.is_unix else self._look_up()
        if endpoint.is_unix and not hasattr(socket, "AF_UNIX"):
            raise ConnectionFailed(FailureCause.NO_ROUTE, "this system has no Unix sockets")
        try:
            if endpoint.is_unix:
                return self._connect_unix()
            return dial_blocking(endpoint.host, endpoint.port, self.timeout_s, found)
        except OSError as error:
            is_closed = isinstance(error, ConnectionRefusedError | FileNotFoundError)
            cause = FailureCause.CLOSED_PORT if is_closed else FailureCause.NO_ROUTE
            raise ConnectionFailed(cause, error_reason(error)) from error

    def _connect_unix(self) -> socket.socket:
        with ExitStack() as stack:
            connection = stack.enter_context(socket.socket(socket.AF_UNIX))
            connection.settimeout(self.timeout_s)
            connection.connect(self.endpoint.path)
            stack.pop_all()
        return connection

    def _look_up(self) -> Sequence[AddressInfo]:
        """Return the endpoint's addresses. Raises ConnectionFailed."""
        lookup = threads.start(
            socket.getaddrinfo, dialed_host(self.endpoint.host), self.endpoint.port, 0, socket.SOCK_STREAM
        )
        try:
            return lookup.result(self.timeout_s)
        except OSError as error:
            raise ConnectionFailed(
                FailureCause.UNKNOWN_NAME, error_reason(error) or "DNS does not respond"
            ) from error
        except ValueError as error:
            raise ConnectionFailed(FailureCause.UNKNOWN_NAME, "it is not a valid name") from error

    def connect_tls(self, *, verifies: bool, shows_certificate: bool, protocol: str) -> ssl.SSLSocket:
        """Connect and complete the TLS handshake. Raises OSError, including ConnectionFailed and BadTls."""
        context = unverified_context(self.tls if shows_certificate else None)
        context.set_alpn_protocols([protocol])
        with closing(self.connect()) as plain:
            connection = context.wrap_socket(plain, server_hostname=self.server_name)
        try:
            if verifies:
                verify(connection, self.tls, self.server_name)
        except OSError:
            connection.close()
            raise
        return connection

    def get(self, path: str, timeout_s: float) -> Page:
        """Fetch a page. Raises OSError on failure, including any status other than 200."""
        if self.is_secure:
            connection: socket.socket = self.connect_tls(
                verifies=self.tls.verify, shows_certificate=True, protocol="http/1.1"
            )
        else:
            connection = self.connect()
        with connection:
            sent_at = unix_s()
            response = self._exchange(connection, path, timeout_s)
            received_at = unix_s()
        head, _, body = response.partition(b"\r\n\r\n")
        status = _STATUS_LINE.match(head)
        if status is None:
            raise ConnectionError("this port serves no HTTP")
        if status[1] != b"200":
            kind = PageNotFound if status[1] == b"404" else ConnectionError
            raise kind(f"{path} has the HTTP status {status[1].decode()}")
        date = _parse_date(head)
        # The server read its clock between these two times, and rounded it down to a whole second.
        clock = None if date is None else ClockOffset(date - received_at, date + 1 - sent_at)
        cluster = _CLUSTER_ID.search(head)
        return Page(body.decode("utf-8", "replace"), clock, int(cluster[1], 16) if cluster else 0)

    def _exchange(self, connection: socket.socket, path: str, timeout_s: float) -> bytes:
        """Send an HTTP/1.0 request, so that the response is not chunked, and return the raw response."""
        end = time.monotonic() + timeout_s
        connection.sendall(f"GET {path} HTTP/1.0\r\nHost: {self._authority}\r\n\r\n".encode())
        response = bytearray()
        while len(response) <= PAGE_BYTES_MAX:
            if (left_s := end - time.monotonic()) <= 0:
                raise TimeoutError("timed out")
            connection.settimeout(left_s)
            data = connection.recv(1 << 16)
            response += data
            if not data or not response.startswith(b"HTTP/"[: len(response)]) or _is_complete(response):
                return bytes(response)
        raise ConnectionError(f"{path} is larger than {PAGE_BYTES_MAX >> 20} MiB")

    def inspect(self, *, as_stranger: bool) -> TlsPort | None:
        """Read the server's certificate without verifying it. Return None if the handshake fails.

        Args:
            as_stranger: omit the client certificate, to find out whether the server requires one.
        """
        try:
            with self.connect_tls(
                verifies=False, shows_certificate=not as_stranger, protocol="http/1.1"
            ) as connection:
                certificates = server_certificates(connection, self.tls)
                # With TLS 1.3, the server rejects a client only after the handshake.
                try:
                    is_refused = not self._exchange(connection, "/version", self.timeout_s)
                except ssl.SSLError, ConnectionError:
                    is_refused = True
        except OSError:
            return None
        return TlsPort(certificates=certificates, needs_certificate=is_refused)


def unix_s() -> float:
    """Return this machine's Unix time in seconds."""
    return time.time_ns() / 1e9


def _is_complete(response: bytearray) -> bool:
    """Return whether Content-Length bytes have arrived. etcd's peer port takes 5 s to close the socket."""
    head_bytes = response.find(b"\r\n\r\n")
    length = _LENGTH.search(response, 0, max(head_bytes, 0))
    return length is not None and len(response) >= head_bytes + 4 + int(length[1])


def _parse_date(head: bytes) -> int | None:
    found = _DATE.search(head)
    try:
        parts = None if found is None else parsedate_tz(found[1].decode("ascii"))
        return None if parts is None else mktime_tz(parts)
    except ValueError, OverflowError:
        return None
