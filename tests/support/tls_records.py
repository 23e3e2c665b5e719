"""Writes TLS 1.3 records that no TLS library sends, such as an endless sequence of key updates.

Python's `ssl` does the handshake. The records after it are encrypted here, with the secret from the key log.
"""

import socket
import ssl
from typing import TYPE_CHECKING

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand

if TYPE_CHECKING:
    from pathlib import Path

HANDSHAKE, DATA = 22, 23
KEY_UPDATE = b"\x18\0\0\x01\0"


class RecordWriter:
    """Encrypts the records of a client after its handshake, with AES-256-GCM and SHA-384."""

    def __init__(self, secret: bytes) -> None:
        self._set_secret(secret)

    def _set_secret(self, secret: bytes) -> None:
        self._secret = secret
        self._cipher = AESGCM(_expand(secret, b"key", 32))
        self._nonce = int.from_bytes(_expand(secret, b"iv", 12), "big")
        self._number = 0

    def data(self, content: bytes, kind: int = DATA) -> bytes:
        """Return a record with this content."""
        header = b"\x17\x03\x03" + (len(content) + 17).to_bytes(2, "big")
        nonce = (self._nonce ^ self._number).to_bytes(12, "big")
        self._number += 1
        return header + self._cipher.encrypt(nonce, content + bytes((kind,)), header)

    def key_update(self) -> bytes:
        """Return a key update, and use the new keys for the following records."""
        record = self.data(KEY_UPDATE, HANDSHAKE)
        self._set_secret(_expand(self._secret, b"traffic upd", 48))
        return record


def _expand(secret: bytes, label: bytes, size: int) -> bytes:
    """Compute HKDF-Expand-Label (RFC 8446, section 7.1) without a context."""
    name = b"tls13 " + label
    info = size.to_bytes(2, "big") + bytes((len(name),)) + name + b"\0"
    return HKDFExpand(hashes.SHA384(), size, info).derive(secret)


def connect(port: int, directory: Path) -> tuple[socket.socket, RecordWriter]:
    """Do a handshake for HTTP/2. Return the socket without TLS, and the writer of its records."""
    keys = directory / "keys.log"
    context = ssl.create_default_context()
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.keylog_filename = str(keys)
    context.set_alpn_protocols(["h2"])
    secure = context.wrap_socket(socket.create_connection(("127.0.0.1", port)))
    cipher = secure.cipher()
    assert cipher is not None
    assert cipher[0] == "TLS_AES_256_GCM_SHA384", cipher
    lines = [line.split() for line in keys.read_text().splitlines()]
    (secret,) = [line[2] for line in lines if line[0] == "CLIENT_TRAFFIC_SECRET_0"]
    keys.unlink()
    return socket.socket(fileno=secure.detach()), RecordWriter(bytes.fromhex(secret))
