"""Says who a certificate is, for the client port, the peer port and the gRPC proxy.

OpenSSL verifies chains and signatures. Names are read as in Go. The user is the last common name. For hosts
only subject alternative names count, a wildcard matches exactly one label, and an IP address only matches an
address. All functions raise `BadCertificate` if they cannot read the certificate.
"""

from __future__ import annotations

import ipaddress
from typing import TYPE_CHECKING

from etcdpy.tls import der
from etcdpy.tls.certificates import BadCertificate

if TYPE_CHECKING:
    from pathlib import Path

COMMON_NAME_OID = b"\x55\x04\x03"
DNS_NAME, IP_ADDRESS = 0x82, 0x87


def common_name(certificate: bytes) -> str:
    """Return the last common name of a DER certificate, an empty string if it has none."""
    names = [value for oid, value in _decode(certificate).subject if oid == COMMON_NAME_OID]
    try:
        return der.decode_text(names[-1]) if names else ""
    except ValueError as error:
        raise BadCertificate(f"malformed common name: {error}") from error


def alternative_names(certificate: bytes) -> tuple[list[str], list[str]]:
    """Return the host names and the addresses of a DER certificate, without the common name."""
    names = _decode(certificate).alternative_names
    try:
        hosts = [value.decode() for tag, value in names if tag == DNS_NAME]
        return hosts, [str(ipaddress.ip_address(value)) for tag, value in names if tag == IP_ADDRESS]
    except ValueError as error:
        raise BadCertificate(f"malformed alternative name: {error}") from error


def has_name(certificate: bytes, wanted: str) -> bool:
    """Return whether a DER certificate is valid for a host name or an IP address."""
    hosts, addresses = alternative_names(certificate)
    try:
        address = ipaddress.ip_address(wanted.removeprefix("[").removesuffix("]"))
    except ValueError:
        return any(_matches(pattern, wanted) for pattern in hosts)
    return str(address) in addresses


def _matches(pattern: str, host: str) -> bool:
    labels, wanted = pattern.lower().rstrip(".").split("."), host.lower().rstrip(".").split(".")
    if len(labels) != len(wanted) or not all(wanted):
        return False
    return (labels[0] in ("*", wanted[0])) and labels[1:] == wanted[1:]


def read_certificate(path: Path) -> bytes:
    """Return the first certificate of a PEM file in DER. Also raises `OSError`."""
    try:
        certificates = der.decode_pem(path.read_bytes(), "(?:X509 )?CERTIFICATE")
    except ValueError as error:
        raise BadCertificate(f"{path}: {error}") from error
    if not certificates:
        raise BadCertificate(f"{path} contains no certificate")
    return certificates[0]


def _decode(certificate: bytes) -> der.Certificate:
    try:
        return der.decode_certificate(certificate)
    except ValueError as error:
        raise BadCertificate(f"malformed certificate: {error}") from error
