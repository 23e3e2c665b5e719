"""The settings of one side of TLS connections: files, versions, cipher suites, and whom it accepts."""

from __future__ import annotations

import ssl
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence


@dataclass(frozen=True, slots=True)
class FileContent:
    """The bytes of a file, or the error of reading it. In a message it stands for the path."""

    path: Path
    data: bytes | OSError | ValueError = field(repr=False)

    @classmethod
    def read(cls, path: Path, bytes_max: int = -1) -> FileContent:
        try:
            with path.open("rb") as file:
                return cls(path, file.read(bytes_max))
        except (OSError, ValueError) as error:
            return cls(path, error.with_traceback(None))

    def __str__(self) -> str:
        return str(self.path)


# The path of a file, or its content.
Source = bytes | str | Path | FileContent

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

# Python's default suites without DHE, which Go does not have either.
DEFAULT_SUITES = "ECDH+AESGCM:ECDH+CHACHA20:ECDH+AES:!aNULL:!eNULL:!aDSS:!SHA1:!AESCCM"
# Level 1 allows RSA keys from 1024 bits, as Go does. Versions and suites are limited separately.
SECURITY_LEVEL = "@SECLEVEL=1"
# An option of OpenSSL 3.2 for which Python has no name.
OP_NO_RX_CERTIFICATE_COMPRESSION = 1 << 33

# Times of the last changes, size and inode of a file; None for a missing file.
Stamp = tuple[int, int, int, int] | None
Stamps = tuple[Stamp, ...]


class BadTls(OSError):
    """The TLS files or settings are invalid."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Setup:
    """The settings of a listener, or of outgoing connections.

    Attributes:
        cert, key: our own certificate, if any.
        verifies: whether the other side needs a valid certificate.
        is_strict: refuse the flaws of the other side's certificates that otherwise cause a warning.
        has_strict_files: also refuse the flaws of our own files.
        ca: the trusted authorities; None for those of the system.
        crl: revocation lists for the other side's certificates.
        allowed_common_names, allowed_hosts: if there are any, the other side's certificate must have one.
        protocols: the names for ALPN.
    """

    is_server: bool
    cert: Source | None = None
    key: Source | None = field(default=None, repr=False)
    verifies: bool = True
    is_strict: bool = False
    has_strict_files: bool = False
    ca: Source | None = None
    crl: Path | None = None
    allowed_common_names: Sequence[str] = ()
    allowed_hosts: Sequence[str] = ()
    protocols: Sequence[str] = ()
    min_version: str = ""
    max_version: str = ""
    cipher_suites: Sequence[str] = ()


def file_stamps(sources: Iterable[Source | None]) -> Stamps:
    """Return the stamps of the sources that are files."""
    return tuple(file_stamp(Path(one)) for one in sources if isinstance(one, str | Path))


def file_stamp(path: Path) -> Stamp:
    """Return a value that changes when the file is replaced or rewritten."""
    try:
        found = path.stat()
    except (OSError, ValueError):
        return None
    return found.st_mtime_ns, found.st_ctime_ns, found.st_size, found.st_ino


def path_or_none(text: str) -> Path | None:
    """Return the path in a flag, None if the flag is empty."""
    return Path(text) if text else None


def configure_protocol(context: ssl.SSLContext, setup: Setup) -> None:
    """Set TLS versions, cipher suites and application protocols. Raises `BadTls`."""
    # No session tickets: connections are few and long.
    context.options |= ssl.OP_NO_TICKET | ssl.OP_NO_COMPRESSION | ssl.OP_NO_RENEGOTIATION
    if ssl.OPENSSL_VERSION_INFO >= (3, 2):  # a compressed chain could not be read during the handshake
        context.options |= OP_NO_RX_CERTIFICATE_COMPRESSION
    if setup.is_server:
        context.num_tickets = 0
    context.minimum_version = VERSIONS[setup.min_version or "TLS1.2"]
    context.maximum_version = VERSIONS[setup.max_version]
    if setup.protocols:
        context.set_alpn_protocols(list(setup.protocols))
    _select_suites(context, setup.cipher_suites)


def _select_suites(context: ssl.SSLContext, names: Sequence[str]) -> None:
    selected = [name for name in names if name not in SUITES_OF_TLS13]
    if names and not selected:
        context.minimum_version = ssl.TLSVersion.TLSv1_3
    missing = [name for name in selected if name not in OPENSSL_NAMES]
    if missing:
        raise BadTls(f"OpenSSL does not have the cipher suites {', '.join(missing)}")
    suites = ":".join(OPENSSL_NAMES[name] for name in selected) or DEFAULT_SUITES
    try:
        context.set_ciphers(f"{SECURITY_LEVEL}:{suites}")
    except ssl.SSLError as error:
        raise BadTls(f"OpenSSL refuses the cipher suites {', '.join(selected)}: {error}") from error
