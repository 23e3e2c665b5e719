"""Says who a certificate is and whether its chain is revoked, for both ports and the gRPC proxy.

`chains` verifies chains and signatures. Names are read as in Go. The user is the last common name. For hosts
only subject alternative names count, a wildcard matches exactly one label, and an IP address only matches an
address. All functions raise `BadCertificate` if they cannot read the certificate.
"""

from __future__ import annotations

import functools
import ipaddress
import re
from typing import TYPE_CHECKING

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

from etcdpy.tls import der
from etcdpy.tls.certificates import BadCertificate
from etcdpy.tls.host_names import lower_ascii, matches_host
from etcdpy.tls.watched_files import WatchedFiles

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from etcdpy.tls.settings import FileContent

COMMON_NAME_OID = b"\x55\x04\x03"
# A complete PEM block, except for a revocation list with another label than ours.
_PEM_BLOCK = re.compile(rb"-----BEGIN (X509 CRL|(?![^-]*CRL)[^-]+)-----[^-]*-----END \1-----")
# What remains of any other block, or of DER, which always has the tag of an object identifier.
_UNREAD_LIST = re.compile(rb"--(?:BEGIN|END) |\x06")

# A name without the differences that do not count: string types, ASCII case, and repeated spaces.
NameKey = tuple[tuple[bytes, str], ...]


def common_name(certificate: bytes) -> str:
    """Return the last common name of a DER certificate, an empty string if it has none."""
    names = [value for oid, value in decode(certificate).subject if oid == COMMON_NAME_OID]
    try:
        return der.decode_text(names[-1]) if names else ""
    except ValueError as error:
        raise BadCertificate(f"malformed common name: {error}") from error


def common_names_for_host(certificate: bytes, host: str) -> list[str]:
    """Return the common names that match a host, if the certificate has no other host names."""
    if is_address(host) or alternative_names(certificate)[0]:
        return []
    subject = decode(certificate).subject
    names = [der.decode_text(value, "replace") for oid, value in subject if oid == COMMON_NAME_OID]
    # A wildcard needs two labels after it.
    return [one for one in names if matches_host(one, host) and not re.fullmatch(r"\*\.[^.]*", one)]


def alternative_names(certificate: bytes) -> tuple[list[str], list[str]]:
    """Return the host names and the addresses of a DER certificate, without the common name."""
    names = decode(certificate).alternative_names
    try:
        hosts = [value.decode() for tag, value in names if tag == der.DNS_NAME]
        return hosts, [_address_text(value) for tag, value in names if tag == der.IP_ADDRESS]
    except ValueError as error:
        raise BadCertificate(f"malformed alternative name: {error}") from error


def has_name(certificate: bytes, wanted: str) -> bool:
    """Return whether a DER certificate is valid for a host name or an IP address."""
    hosts, addresses = alternative_names(certificate)
    if is_address(wanted):
        return _address_text(wanted.strip("[]").partition("%")[0]) in addresses
    return any(matches_host(pattern, wanted) for pattern in hosts)


def _address_text(value: bytes | str) -> str:
    """Return the shortest form of an address. As in Go, `::ffff:a.b.c.d` is `a.b.c.d`."""
    address = ipaddress.ip_address(value)
    return str(getattr(address, "ipv4_mapped", None) or address)


def is_address(host: str) -> bool:
    """Return whether a host is an IP address, which may be in brackets."""
    try:
        ipaddress.ip_address(host.removeprefix("[").removesuffix("]"))
    except ValueError:
        return False
    return True


class RevocationLists:
    """The revocation lists in one file, which is read again when it changes.

    Each certificate that a client sends is looked up by its serial number, as in etcd. Its authorities in the
    CA file are looked up too. The verified path cannot be used for that: it ends at the first trusted
    certificate.

    The constructor raises `BadCertificate` if the file cannot be used.
    """

    def __init__(self, path: Path) -> None:
        self._files = WatchedFiles([path])
        (self._content,) = self._files.read()
        self._serials = _read_lists(self._content)
        self._trusted: Sequence[der.Certificate] | None = None
        """The authorities that are in `_valid` and `_revoked`."""
        self._valid: list[der.Certificate] = []
        self._revoked: list[der.Certificate] = []

    def check(self, sent: Sequence[der.Certificate], trusted: Sequence[der.Certificate]) -> None:
        """Raise `BadCertificate` if the other side's chain is revoked, or if that cannot be found out."""
        self._reload_if_changed()
        if not any(self._serials.values()):
            return
        if trusted is not self._trusted:
            self._sort_authorities(trusted)
        for certificate in sent:
            own = self._serials.get(name_key(certificate.issuer))
            # Serial numbers are unique only within an issuer, so its own list takes precedence.
            if any(certificate.serial in one for one in (self._serials.values() if own is None else [own])):
                raise BadCertificate(f"certificate serial {certificate.serial:x} has been revoked")
            issuer = _revoked_issuer(certificate, self._revoked, self._valid)
            if issuer is not None:
                raise BadCertificate(f"CA certificate serial {issuer.serial:x} has been revoked")

    def _reload_if_changed(self) -> None:
        (content,) = self._files.read()
        if content is not self._content:
            self._serials = _read_lists(content)
            self._content, self._trusted = content, None

    def _sort_authorities(self, trusted: Sequence[der.Certificate]) -> None:
        """Divide the trusted authorities into valid ones, and those that are revoked or below such a one."""
        valid = list(trusted)
        revoked: list[der.Certificate] = []
        # A root cannot revoke itself; its serial number may equal that of a certificate that it has issued.
        found = [
            one
            for one in valid
            if one.serial in self._serials.get(name_key(one.issuer), ()) and _is_issuer(one, one) is False
        ]
        while found:
            revoked += found
            valid = [one for one in valid if one not in found]
            found = [one for one in valid if _revoked_issuer(one, revoked, valid) is not None]
        self._trusted, self._valid, self._revoked = trusted, valid, revoked


def _read_lists(file: FileContent) -> dict[NameKey, set[int]]:
    """Return the revoked serial numbers by issuer. The file has one list in DER, or any number in PEM."""
    path, data = file.path, file.data
    if not isinstance(data, bytes):
        reason = (getattr(data, "strerror", None) or str(data)).lower()
        raise BadCertificate(f"cannot read the revocation list {path}: {reason}") from data
    serials: dict[NameKey, set[int]] = {}
    try:
        blocks = der.decode_pem(data, "X509 CRL")
        # To skip a list would let its certificates in. Without zero bytes, a part in UTF-16 is noticed too.
        if blocks and _UNREAD_LIST.search(_PEM_BLOCK.sub(b"", data).replace(b"\0", b"")):
            raise ValueError("a part of it is a damaged PEM block, or is in DER or UTF-16")
        for one in blocks or [data]:
            revoked = [entry.serial_number for entry in x509.load_der_x509_crl(one)]
            serials.setdefault(name_key(der.decode_list_issuer(one)), set()).update(revoked)
    except (ValueError, x509.InvalidVersion) as error:
        raise BadCertificate(f"{path} is not a revocation list: {error}") from error
    return serials


def _revoked_issuer(
    certificate: der.Certificate, revoked: Sequence[der.Certificate], valid: Sequence[der.Certificate]
) -> der.Certificate | None:
    """Return a revoked authority that may have issued the certificate, unless a valid one certainly has."""
    found = next((one for one in revoked if _is_issuer(one, certificate) is not False), None)
    return None if found is None or any(_is_issuer(one, certificate) for one in valid) else found


def _is_issuer(authority: der.Certificate, certificate: der.Certificate) -> bool | None:
    """Return whether the authority has signed the certificate; None if only the names can be compared."""
    if name_key(authority.subject) != name_key(certificate.issuer):
        return False
    try:
        issuer = x509.load_der_x509_certificate(authority.data)
        x509.load_der_x509_certificate(certificate.data).verify_directly_issued_by(issuer)
    except InvalidSignature:
        return False
    except (ValueError, TypeError, UnsupportedAlgorithm, x509.InvalidVersion):
        return None
    return True


def name_key(name: der.Name) -> NameKey:
    """Return a name in the form in which OpenSSL compares it."""
    texts = ((oid, lower_ascii(der.decode_text(value, "replace"))) for oid, value in name)
    return tuple((oid, " ".join(re.findall(r"\S+", text, re.ASCII))) for oid, text in texts)


@functools.lru_cache(maxsize=16)  # a handshake reads the same certificate several times
def decode(certificate: bytes) -> der.Certificate:
    """Return the fields of a DER certificate."""
    try:
        return der.decode_certificate(certificate)
    except ValueError as error:
        raise BadCertificate(f"malformed certificate: {error}") from error
