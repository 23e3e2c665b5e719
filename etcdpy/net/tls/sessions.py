"""Limits the TLS 1.2 sessions that OpenSSL caches for a server. TLS 1.3 sessions are never cached.

OpenSSL keeps 20,480 sessions for two hours, and one with a client certificate takes 10 kB. Python can neither
configure nor clear that cache. Tickets would not help clients that lack them, and omit the chain that a
revocation check needs. Replacing a full context would not help either: each open connection keeps its own.

But a server must forget a session after a fatal alert (RFC 5246, section 7.2.2). So we evict a session by
starting to resume it, in memory, with a ClientHello that OpenSSL has to refuse.
"""

import contextlib
import ssl
from collections import deque

# Maximum number of cached sessions for each context.
SESSIONS_MAX = 128

_TLS12 = b"\x03\x03"
_HANDSHAKE_RECORD = b"\x16"
_CLIENT_HELLO = b"\x01"
_RANDOM_BYTES = 32
# The session id of a hello follows the record header, the message header, the version and the random bytes.
_ID_LENGTH_OFFSET = 5 + 4 + len(_TLS12) + _RANDOM_BYTES
# Resuming fails unless the session's cipher suite is offered, and no session has this one (RFC 8701).
_RESERVED_SUITE = b"\x0a\x0a"
_NO_COMPRESSION = b"\x00"
_EXTENDED_MASTER_SECRET = b"\x00\x17\x00\x00"


class SessionLimit:
    """Evicts the oldest sessions from the cache of a server's context. Several threads may share it."""

    def __init__(self, context: ssl.SSLContext) -> None:
        self._context = context
        self._ids: deque[bytes] = deque()

    def add(self, session_id: bytes) -> None:
        """Count a session that OpenSSL has just cached, and evict the oldest if there are too many."""
        self._ids.append(session_id)
        if len(self._ids) > SESSIONS_MAX:
            self._evict(self._ids.popleft())

    def _evict(self, session_id: bytes) -> None:
        # OpenSSL selects a session only if the hello matches it in this extension (RFC 7627), so try both.
        for extensions in (_EXTENDED_MASTER_SECRET, b""):
            incoming = ssl.MemoryBIO()
            incoming.write(_refused_hello(session_id, extensions))
            connection = self._context.wrap_bio(incoming, ssl.MemoryBIO(), server_side=True)
            with contextlib.suppress(ssl.SSLError):
                ssl.SSLObject.do_handshake(connection)  # a subclass would report the failure


def peek_session_id(outgoing: ssl.MemoryBIO) -> bytes:
    """Return the session id of the ServerHello at the start of `outgoing`, and leave the data there."""
    data = outgoing.read()
    outgoing.write(data)
    start = _ID_LENGTH_OFFSET + 1
    return data[start : start + int.from_bytes(data[_ID_LENGTH_OFFSET:start])]


def _refused_hello(session_id: bytes, extensions: bytes) -> bytes:
    """Return a record with a ClientHello that names the session, but offers no usable cipher suite."""
    fields = (
        _TLS12,
        bytes(_RANDOM_BYTES),
        _with_length(session_id, 1),
        _with_length(_RESERVED_SUITE, 2),
        _with_length(_NO_COMPRESSION, 1),
        _with_length(extensions, 2),
    )
    message = _CLIENT_HELLO + _with_length(b"".join(fields), 3)
    return _HANDSHAKE_RECORD + _TLS12 + _with_length(message, 2)


def _with_length(data: bytes, length_bytes: int) -> bytes:
    return len(data).to_bytes(length_bytes) + data
