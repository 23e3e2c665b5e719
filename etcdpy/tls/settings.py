"""Configures SSL contexts from flags: TLS versions, cipher suites, and trusted authorities.

`rpc.port.tls` (clients) and `peer.tls` (other members) create the contexts and use these functions.
Certificates can be replaced on disk while the server runs. Therefore both compare `TlsFiles.stamps` before
each handshake and load the files again if they have changed.
"""

from __future__ import annotations

import ssl
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Sequence

    from etcdpy.config.settings import Config

# Go's names of the TLS 1.2 cipher suites that OpenSSL supports. Those of TLS 1.3 cannot be selected, as in
# Go.
OPENSSL_NAMES = {
    "TLS_RSA_WITH_AES_128_CBC_SHA": "AES128-SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA": "AES256-SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256": "AES128-SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256": "AES128-GCM-SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384": "AES256-GCM-SHA384",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA": "ECDHE-ECDSA-AES128-SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA": "ECDHE-ECDSA-AES256-SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA": "ECDHE-RSA-AES128-SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA": "ECDHE-RSA-AES256-SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256": "ECDHE-ECDSA-AES128-SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256": "ECDHE-RSA-AES128-SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256": "ECDHE-RSA-AES128-GCM-SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256": "ECDHE-ECDSA-AES128-GCM-SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384": "ECDHE-RSA-AES256-GCM-SHA384",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384": "ECDHE-ECDSA-AES256-GCM-SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-RSA-CHACHA20-POLY1305",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-ECDSA-CHACHA20-POLY1305",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305": "ECDHE-RSA-CHACHA20-POLY1305",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305": "ECDHE-ECDSA-CHACHA20-POLY1305",
}
SUITES_OF_TLS13 = frozenset(
    {"TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"}
)
VERSIONS = {
    "": ssl.TLSVersion.MAXIMUM_SUPPORTED,
    "TLS1.2": ssl.TLSVersion.TLSv1_2,
    "TLS1.3": ssl.TLSVersion.TLSv1_3,
}

# Modification time, size and inode of a file, None for a missing file.
Stamp = tuple[int, int, int] | None
Stamps = tuple[Stamp, ...]


class BadTls(OSError):
    """The TLS files or settings are invalid."""


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """The files of a TLS configuration.

    `client_cert` and `client_key` are used for outgoing connections, if they differ from the server's.
    """

    cert: Path | None
    key: Path | None
    trusted_ca: Path | None
    client_cert: Path | None = None
    client_key: Path | None = None

    def stamps(self) -> Stamps:
        """Return values that change when a file is replaced or rewritten."""
        paths = (self.cert, self.key, self.trusted_ca, self.client_cert, self.client_key)
        return tuple(file_stamp(path) for path in paths if path is not None)


def file_stamp(path: Path) -> Stamp:
    """Return a value that changes when the file is replaced or rewritten."""
    try:
        found = path.stat()
    except OSError:
        return None
    return found.st_mtime_ns, found.st_size, found.st_ino


def path_or_none(text: str) -> Path | None:
    """Return the path in a flag, None if the flag is empty."""
    return Path(text) if text else None


def configure_protocol(context: ssl.SSLContext, config: Config) -> None:
    """Set TLS versions and cipher suites from the flags. Raises `BadTls`."""
    # No session tickets: connections are few and long, and a ticket could be used after its certificate
    # expired.
    context.options |= ssl.OP_NO_TICKET | ssl.OP_NO_COMPRESSION | ssl.OP_NO_RENEGOTIATION
    context.minimum_version = VERSIONS[config.tls_min_version or "TLS1.2"]
    context.maximum_version = VERSIONS[config.tls_max_version]
    _select_suites(context, config.cipher_suites)


def _select_suites(context: ssl.SSLContext, names: Sequence[str]) -> None:
    if not names:
        return
    selected = [name for name in names if name not in SUITES_OF_TLS13]
    if not selected:
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        return
    missing = [name for name in selected if name not in OPENSSL_NAMES]
    if missing:
        raise BadTls(f"OpenSSL does not have the cipher suites {', '.join(missing)}")
    try:
        context.set_ciphers(":".join(OPENSSL_NAMES[name] for name in selected))
    except ssl.SSLError as error:
        raise BadTls(f"OpenSSL refuses the cipher suites {', '.join(selected)}: {error}") from error


def require_client_certificates(context: ssl.SSLContext, trusted_ca: Path | None) -> None:
    """Require a client certificate of this CA, or by default of one that the system trusts."""
    context.verify_mode = ssl.CERT_REQUIRED
    load_trusted_cas(context, trusted_ca, ssl.Purpose.CLIENT_AUTH)


def load_trusted_cas(context: ssl.SSLContext, trusted_ca: Path | None, purpose: ssl.Purpose) -> None:
    """Trust all certificates in the CA file, including intermediate and self-signed ones."""
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if trusted_ca is not None:
        context.load_verify_locations(trusted_ca)
    else:
        context.load_default_certs(purpose)
