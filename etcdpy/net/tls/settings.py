"""TLS settings for one end of a connection: files, versions, cipher suites and allowed remote names."""

import os
import ssl
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path


@dataclass(frozen=True, slots=True)
class FileContent:
    """The content of a file, or the error raised when reading it. `str()` returns the path."""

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

# Maps Go's TLS 1.2 cipher suite names to OpenSSL's. As in Go, TLS 1.3 suites are not configurable.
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

# Python's default cipher suites minus DHE, which Go does not support.
DEFAULT_SUITES = "ECDH+AESGCM:ECDH+CHACHA20:ECDH+AES:!aNULL:!eNULL:!aDSS:!SHA1:!AESCCM"
# Security level 1 allows RSA keys of 1024 bits, as Go does. Versions and suites are restricted separately.
SECURITY_LEVEL = "@SECLEVEL=1"
# An OpenSSL 3.2 option that Python's `ssl` module does not export.
OP_NO_RX_CERTIFICATE_COMPRESSION = 1 << 33

# A file's mtime, ctime, size and inode number, or None if the file is missing.
Stamp = tuple[int, int, int, int] | None
Stamps = tuple[Stamp, ...]


class BadTls(OSError):
    """The TLS files or settings are invalid."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Setup:
    """The TLS settings of a listener or of outgoing connections.

    Attributes:
        cert, key: our own certificate and private key, if any.
        verifies: whether the remote end must present a valid certificate.
        ca: the trusted CAs; None for the system's CAs.
        crl: revocation lists for remote certificates.
        allowed_common_names, allowed_hosts: if not empty, the remote certificate must match an entry.
        protocols: the ALPN protocol names.
    """

    is_server: bool
    cert: Source | None = None
    key: Source | None = field(default=None, repr=False)
    verifies: bool = True
    ca: Source | None = None
    crl: Path | None = None
    allowed_common_names: Sequence[str] = ()
    allowed_hosts: Sequence[str] = ()
    protocols: Sequence[str] = ()
    min_version: str = ""
    max_version: str = ""
    cipher_suites: Sequence[str] = ()


def file_stamps(sources: Iterable[Source | None]) -> Stamps:
    """Return the `file_stamp` of each source that is a file path."""
    return tuple(file_stamp(source) for source in sources if isinstance(source, str | Path))


def file_stamp(path: str | Path) -> Stamp:
    """Return a value that changes when the file is replaced or rewritten."""
    try:
        found = os.stat(path)
    except OSError, ValueError:
        return None
    return found.st_mtime_ns, found.st_ctime_ns, found.st_size, found.st_ino


def path_or_none(text: str) -> Path | None:
    """Convert a flag value to a path, or to None if the value is empty."""
    return Path(text) if text else None


def configure_protocol(context: ssl.SSLContext, setup: Setup) -> None:
    """Set TLS versions, cipher suites and application protocols. Raises `BadTls`."""
    # Disable session tickets: they omit the client's chain, which a revocation check needs.
    context.options |= ssl.OP_NO_TICKET | ssl.OP_NO_COMPRESSION | ssl.OP_NO_RENEGOTIATION
    if ssl.OPENSSL_VERSION_INFO >= (3, 2):  # our message callback cannot read a compressed chain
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
