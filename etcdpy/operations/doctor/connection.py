"""Finds out why a client cannot connect, by performing the steps of a connection one at a time.

grpcio reports most of these causes with the same message, or as a timeout.
"""

import ssl
from typing import Final
lazy import socket

from etcdpy.net.tls.der import name_text
from etcdpy.net.tls.issuers import with_issuers
from etcdpy.net.tls.settings import BadTls
from etcdpy.operations.doctor.causes import ConnectionFailed, Failure, FailureCause, error_reason
from etcdpy.operations.doctor.certificates import bad_dates, read_if_possible
lazy from etcdpy.operations.doctor.sockets import Dialer

# The HTTP/2 preface and an empty SETTINGS frame. A server responds with its own SETTINGS frame.
_PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0"
_SETTINGS: Final = b"\x04\0\0\0\0\0"


def diagnose(dialer: Dialer) -> Failure | None:
    """Return why the endpoint cannot be used, or None if its server speaks HTTP/2 with this client."""
    try:
        failure = _try_tls(dialer) if dialer.is_secure else _try_plain_text(dialer)
        is_other_server = failure is None or failure.cause is FailureCause.NOT_ETCD
        return Failure(FailureCause.PEER_PORT) if is_other_server and _is_peer_port(dialer) else failure
    except ConnectionFailed as error:
        return error.failure
    except BadTls as error:
        return Failure(FailureCause.BAD_TLS_FILE, str(error))


def _try_plain_text(dialer: Dialer) -> Failure | None:
    with dialer.connect() as connection:
        response = _greet(connection)
    if response is None:
        return Failure(FailureCause.NO_RESPONSE)
    if _is_http2(response):
        return None
    try:
        dialer.connect_tls(verifies=False, shows_certificate=False, protocol="h2").close()
    except OSError as error:
        if "alert" not in error_reason(error):  # only a server with TLS sends alerts
            return Failure(FailureCause.NOT_ETCD, "" if response else "it closes the connection")
    return Failure(FailureCause.SERVER_NEEDS_TLS)


def _try_tls(dialer: Dialer) -> Failure | None:
    try:
        connection = dialer.connect_tls(verifies=dialer.tls.verify, shows_certificate=True, protocol="h2")
    except ConnectionFailed, BadTls:
        raise
    except OSError as error:
        return _handshake_failure(error, dialer)
    with connection:
        response = _greet(connection)
    if response is None:
        return Failure(FailureCause.NO_RESPONSE)
    if not response:  # with TLS 1.3, the server rejects a client only after the handshake
        return _client_failure(dialer)
    return None if _is_http2(response) else Failure(FailureCause.NOT_ETCD)


def _greet(connection: socket.socket) -> bytes | None:
    """Send the HTTP/2 preface and return the first response bytes: empty on close, None on timeout."""
    try:
        connection.sendall(_PREFACE)
        return connection.recv(64)
    except TimeoutError:
        return None
    except OSError:
        return b""


def _is_http2(response: bytes) -> bool:
    return response[3:9] == _SETTINGS


def _handshake_failure(error: OSError, dialer: Dialer) -> Failure:
    reason = error_reason(error)
    if "certificate" in reason or "unknown ca" in reason:
        return _client_failure(dialer)
    if "wrong version number" in reason or "record layer" in reason:
        return Failure(FailureCause.SERVER_HAS_NO_TLS)
    response = None
    if "alert" not in reason:  # a server without TLS may also close the connection, or wait for more data
        with dialer.connect() as connection:
            connection.settimeout(dialer.timeout_s / 2)
            response = _greet(connection)
        if _is_http2(response or b""):
            return Failure(FailureCause.SERVER_HAS_NO_TLS)
    if isinstance(error, TimeoutError):
        return Failure(FailureCause.NO_RESPONSE)
    if _has_asked_for_certificate(dialer):
        return _client_failure(dialer)
    if response == b"" and _closes_unasked(dialer):
        return Failure(FailureCause.NOT_ETCD, "it closes the connection")
    return Failure(FailureCause.TLS_FAILED, reason)


def _closes_unasked(dialer: Dialer) -> bool:
    """Return whether the server closes a connection on which it has received nothing.

    A forwarder such as Docker's does so while nothing listens behind it. A TLS server waits for the client.
    """
    with dialer.connect() as connection:
        connection.settimeout(dialer.timeout_s / 2)
        try:
            return not connection.recv(1)
        except OSError as error:
            return isinstance(error, ConnectionError)


def _has_asked_for_certificate(dialer: Dialer) -> bool:
    """Return whether a TLS 1.2 handshake failed only after the server had sent its certificate.

    The error does not say at which step the handshake failed, so this retries without any trusted CA. If the
    earlier steps succeed, the retry fails when it verifies the server's certificate.
    """
    try:
        with dialer.connect() as connection:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.wrap_socket(connection, server_hostname=dialer.server_name).close()
    except OSError as error:
        return isinstance(error, ssl.SSLCertVerificationError)
    return False


def _client_failure(dialer: Dialer) -> Failure:
    """Return why a server closed the connection after receiving the client's part of the handshake."""
    own = read_if_possible(dialer.tls.cert)
    if not own:
        return Failure(FailureCause.CLIENT_CERTIFICATE_MISSING)
    if dates := bad_dates(with_issuers(own[0], own[1:])):
        return Failure(FailureCause.CLIENT_CERTIFICATE_DATES, dates)
    return Failure(
        FailureCause.CLIENT_CERTIFICATE_REFUSED, f'{own[0]}, issued by "{name_text(own[0].issuer)}"'
    )


def _is_peer_port(dialer: Dialer) -> bool:
    try:
        return '"OK"' in dialer.get("/raft/probing", dialer.timeout_s).text
    except OSError:
        return False
