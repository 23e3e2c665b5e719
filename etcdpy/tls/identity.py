"""Says who a certificate is and whether its chain is revoked, for both ports and the gRPC proxy.

OpenSSL verifies chains and signatures. Names are read as in Go. The user is the last common name. For hosts
only subject alternative names count, a wildcard matches exactly one label, and an IP address only matches an
address. All functions raise `BadCertificate` if they cannot read the certificate.
"""

from __future__ import annotations

import ipaddress
import re
import ssl
from typing import TYPE_CHECKING, Any

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

from etcdpy.tls import der
from etcdpy.tls.certificates import BadCertificate
from etcdpy.tls.settings import file_stamp

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

COMMON_NAME_OID = b"\x55\x04\x03"
# A complete PEM block, except for a revocation list with another label than ours.
_PEM_BLOCK = re.compile(rb"-----BEGIN (X509 CRL|(?![^-]*CRL)[^-]+)-----[^-]*-----END \1-----")
# What remains of any other block, or of DER, which always has the tag of an object identifier.
_UNREAD_LIST = re.compile(rb"--(?:BEGIN|END) |\x06")

# A name without the differences that do not count: string types, case, and repeated spaces.
NameKey = tuple[tuple[bytes, str], ...]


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
        hosts = [value.decode() for tag, value in names if tag == der.DNS_NAME]
        return hosts, [str(ipaddress.ip_address(value)) for tag, value in names if tag == der.IP_ADDRESS]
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


class RevocationLists:
    """The revocation lists in one file, which is read again when it changes.

    Each certificate that a client sends is looked up by its serial number, as in etcd. Its authorities in the
    CA file are looked up too. OpenSSL's verified chain cannot be used for that: it ends at the first trusted
    certificate, and a resumed session has none.

    The constructor raises `BadCertificate` or `OSError` if the file cannot be used.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._stamp = file_stamp(path)
        self._serials = _read_lists(path)
        self._context: ssl.SSLContext | None = None
        """The context whose authorities are in `_valid` and `_revoked`."""
        self._valid: list[der.Certificate] = []
        self._revoked: list[der.Certificate] = []

    def check(self, connection: ssl.SSLObject) -> None:
        """Raise `BadCertificate` if the other side's chain is revoked, or if that cannot be found out."""
        self._reload_if_changed()
        if not any(self._serials.values()):
            return
        if connection.context is not self._context:
            self._sort_authorities(connection.context)
        for certificate in map(_decode, _received_chain(connection)):
            own = self._serials.get(_name_key(certificate.issuer))
            # Serial numbers are unique only within an issuer, so its own list takes precedence.
            if any(certificate.serial in one for one in (self._serials.values() if own is None else [own])):
                raise BadCertificate(f"certificate serial {certificate.serial:x} has been revoked")
            issuer = _revoked_issuer(certificate, self._revoked, self._valid)
            if issuer is not None:
                raise BadCertificate(f"CA certificate serial {issuer.serial:x} has been revoked")

    def _reload_if_changed(self) -> None:
        stamp = file_stamp(self._path)
        if stamp != self._stamp:
            try:
                self._serials = _read_lists(self._path)
            except OSError as error:
                raise BadCertificate(f"cannot read the revocation list: {error}") from error
            self._stamp, self._context = stamp, None

    def _sort_authorities(self, context: ssl.SSLContext) -> None:
        """Divide the trusted authorities into valid ones, and those that are revoked or below such a one."""
        valid = [_decode(one) for one in context.get_ca_certs(binary_form=True)]
        revoked: list[der.Certificate] = []
        # A root cannot revoke itself; its serial number may equal that of a certificate that it has issued.
        found = [
            one
            for one in valid
            if one.serial in self._serials.get(_name_key(one.issuer), ()) and _is_issuer(one, one) is False
        ]
        while found:
            revoked += found
            valid = [one for one in valid if one not in found]
            found = [one for one in valid if _revoked_issuer(one, revoked, valid) is not None]
        self._context, self._valid, self._revoked = context, valid, revoked


def _read_lists(path: Path) -> dict[NameKey, set[int]]:
    """Return the revoked serial numbers by issuer. The file has one list in DER, or any number in PEM."""
    data = path.read_bytes()
    serials: dict[NameKey, set[int]] = {}
    try:
        blocks = der.decode_pem(data, "X509 CRL")
        # To skip a list would let its certificates in. Without zero bytes, a part in UTF-16 is noticed too.
        if blocks and _UNREAD_LIST.search(_PEM_BLOCK.sub(b"", data).replace(b"\0", b"")):
            raise ValueError("a part of it is a damaged PEM block, or is in DER or UTF-16")
        for one in blocks or [data]:
            revoked = [entry.serial_number for entry in x509.load_der_x509_crl(one)]
            serials.setdefault(_name_key(der.decode_list_issuer(one)), set()).update(revoked)
    except (ValueError, x509.InvalidVersion) as error:
        raise BadCertificate(f"{path} is not a revocation list: {error}") from error
    return serials


def _received_chain(connection: ssl.SSLObject) -> list[bytes]:
    """Return the certificates that the other side has sent, its own first."""
    # The method is public since Python 3.13. The object behind the connection has had it since 3.10.
    private: Any = getattr(connection, "_sslobj", None)
    if hasattr(connection, "get_unverified_chain"):
        chain: list[bytes] = connection.get_unverified_chain()
    elif hasattr(private, "get_unverified_chain"):
        chain = [ssl.PEM_cert_to_DER_cert(one.public_bytes()) for one in private.get_unverified_chain() or ()]
    else:
        chain = []
    if not chain:
        raise BadCertificate("cannot check for revocation: Python does not provide the certificate chain")
    return chain


def _revoked_issuer(
    certificate: der.Certificate, revoked: Sequence[der.Certificate], valid: Sequence[der.Certificate]
) -> der.Certificate | None:
    """Return a revoked authority that may have issued the certificate, unless a valid one certainly has."""
    found = next((one for one in revoked if _is_issuer(one, certificate) is not False), None)
    return None if found is None or any(_is_issuer(one, certificate) for one in valid) else found


def _is_issuer(authority: der.Certificate, certificate: der.Certificate) -> bool | None:
    """Return whether the authority has signed the certificate; None if only the names can be compared."""
    if _name_key(authority.subject) != _name_key(certificate.issuer):
        return False
    try:
        issuer = x509.load_der_x509_certificate(authority.data)
        x509.load_der_x509_certificate(certificate.data).verify_directly_issued_by(issuer)
    except InvalidSignature:
        return False
    except (ValueError, TypeError, UnsupportedAlgorithm, x509.InvalidVersion):
        return None
    return True


def _name_key(name: der.Name) -> NameKey:
    return tuple((oid, " ".join(der.decode_text(value, "replace").lower().split())) for oid, value in name)


def _decode(certificate: bytes) -> der.Certificate:
    try:
        return der.decode_certificate(certificate)
    except ValueError as error:
        raise BadCertificate(f"malformed certificate: {error}") from error
