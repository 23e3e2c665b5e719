"""Extracts names from certificates and checks revocation, for both ports and the gRPC proxy.

Chains and signatures are verified in `chains`. Names are interpreted as in Go. The user name is the last
common name. Hosts are matched only against subject alternative names: a wildcard matches exactly one label,
and an IP address matches only an IP entry. All functions raise `BadCertificate` for a malformed certificate.
"""

import functools
import ipaddress
import re
import threading
from collections.abc import Sequence
from contextlib import suppress
lazy from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

from etcdpy.net.tls import der
from etcdpy.net.tls.certificates import BadCertificate
from etcdpy.net.tls.host_names import lower_ascii, matches_host
from etcdpy.net.tls.watched_files import WatchedFiles
lazy from etcdpy.net.tls.settings import FileContent

COMMON_NAME_OID = b"\x55\x04\x03"
# Matches a complete PEM block, unless it is a revocation list with a label other than "X509 CRL".
_PEM_BLOCK = re.compile(rb"-----BEGIN (X509 CRL|(?![^-]*CRL)[^-]+)-----[^-]*-----END \1-----")
# Matches data in a CRL file that was not parsed: a stray PEM marker, or DER (which always has an OID tag).
_UNREAD_LIST = re.compile(rb"--(?:BEGIN|END) |\x06")

# A distinguished name normalized for comparison: string types, ASCII case and repeated spaces are ignored.
NameKey = tuple[tuple[bytes, str], ...]


def common_name(certificate: bytes) -> str:
    """Return the last common name in a DER certificate, or an empty string if there is none."""
    names = [value for oid, value in decode(certificate).subject if oid == COMMON_NAME_OID]
    try:
        return der.decode_text(names[-1]) if names else ""
    except ValueError as error:
        raise BadCertificate(f"malformed common name: {error}") from error


def alternative_names(certificate: bytes) -> tuple[list[str], list[str]]:
    """Return the DNS names and the IP addresses among a DER certificate's subject alternative names."""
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
    """Return the shortest form of an address. As in Go, `::ffff:a.b.c.d` becomes `a.b.c.d`."""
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
    """The certificate revocation lists in one file, which is reloaded when it changes.

    As in etcd, each certificate that a client sends is looked up by serial number. All of its issuers in the
    CA file are looked up too. Checking only the verified path would miss some, because that path stops at the
    first trusted certificate.

    The constructor raises `BadCertificate` if the file is unusable.
    """

    def __init__(self, path: Path) -> None:
        self._files = WatchedFiles([path])
        (self._content,) = self._files.read()
        self._serials = _read_lists(self._content)
        self._polled = self._content
        self._lock = threading.Lock()  # the client port's handshakes run in a thread
        self._trusted: Sequence[der.Certificate] | None = None
        """The trusted CAs from which `_valid` and `_revoked` were computed."""
        self._valid: list[der.Certificate] = []
        self._revoked: list[der.Certificate] = []

    def check(self, sent: Sequence[der.Certificate], trusted: Sequence[der.Certificate]) -> None:
        """Raise `BadCertificate` if a client's chain is revoked or its status cannot be determined."""
        (content,) = self._files.read()
        self._load(content)
        self.check_known(sent, trusted, is_client=True)

    def poll(self) -> object:
        """Load the file if it has changed and is usable. Return a value that is another object after that."""
        (content,) = self._files.cached
        if content is not self._polled:
            self._polled = content
            with suppress(BadCertificate):  # each handshake of a client reports it
                self._load(content)
        return self._content

    def check_known(
        self, sent: Sequence[der.Certificate], trusted: Sequence[der.Certificate], *, is_client: bool
    ) -> None:
        """Raise `BadCertificate` if the last usable lists revoke the chain."""
        with self._lock:
            if not any(self._serials.values()):
                return
            if trusted is not self._trusted:
                self._sort_authorities(trusted)
            for certificate in sent:
                # Serial numbers are unique only per issuer, so use only the issuer's list if there is one.
                # Without one, etcd looks for a client's number in the others.
                own = self._serials.get(name_key(certificate.issuer))
                others = self._serials.values() if is_client else ()
                if any(certificate.serial in serials for serials in (others if own is None else [own])):
                    raise BadCertificate(f"certificate serial {certificate.serial:x} has been revoked")
                issuer = _revoked_issuer(certificate, self._revoked, self._valid)
                if issuer is not None:
                    raise BadCertificate(f"CA certificate serial {issuer.serial:x} has been revoked")

    def _load(self, content: FileContent) -> None:
        if content is not self._content:
            serials = _read_lists(content)
            with self._lock:
                self._serials = serials
                self._content = content
                self._trusted = None

    def _sort_authorities(self, trusted: Sequence[der.Certificate]) -> None:
        """Split the trusted CAs into valid and revoked. A CA below a revoked CA also counts as revoked."""
        valid = list(trusted)
        revoked: list[der.Certificate] = []
        # Skip roots: a root cannot revoke itself, and may share its serial with a certificate it issued.
        found = [
            certificate
            for certificate in valid
            if certificate.serial in self._serials.get(name_key(certificate.issuer), ())
            and _is_issuer(certificate, certificate) is False
        ]
        while found:
            revoked += found
            valid = [certificate for certificate in valid if certificate not in found]
            found = [
                certificate
                for certificate in valid
                if _revoked_issuer(certificate, revoked, valid) is not None
            ]
        self._trusted = trusted
        self._valid = valid
        self._revoked = revoked


def _read_lists(file: FileContent) -> dict[NameKey, set[int]]:
    """Return the revoked serial numbers by issuer. The file has one list in DER, or any number in PEM."""
    path = file.path
    data = file.data
    if not isinstance(data, bytes):
        reason = (getattr(data, "strerror", None) or str(data)).lower()
        raise BadCertificate(f"cannot read the revocation list {path}: {reason}") from data
    serials: dict[NameKey, set[int]] = {}
    try:
        blocks = der.decode_pem(data, "X509 CRL")
        # Skipping a list would let revoked certificates pass. NUL bytes are removed to detect UTF-16 too.
        if blocks and _UNREAD_LIST.search(_PEM_BLOCK.sub(b"", data).replace(b"\0", b"")):
            raise ValueError("a part of it is a damaged PEM block, or is in DER or UTF-16")
        for revocation_list in blocks or [data]:
            revoked = [entry.serial_number for entry in x509.load_der_x509_crl(revocation_list)]
            serials.setdefault(name_key(der.decode_list_issuer(revocation_list)), set()).update(revoked)
    except (ValueError, x509.InvalidVersion) as error:
        raise BadCertificate(f"{path} is not a revocation list: {error}") from error
    return serials


def _revoked_issuer(
    certificate: der.Certificate, revoked: Sequence[der.Certificate], valid: Sequence[der.Certificate]
) -> der.Certificate | None:
    """Return a revoked CA that may have issued the certificate, unless a valid CA provably issued it."""
    found = next(
        (candidate for candidate in revoked if _is_issuer(candidate, certificate) is not False), None
    )
    return None if found is None or any(_is_issuer(candidate, certificate) for candidate in valid) else found


def _is_issuer(authority: der.Certificate, certificate: der.Certificate) -> bool | None:
    """Return whether `authority` signed the certificate.

    Return None if the names match but the signature cannot be checked.
    """
    if name_key(authority.subject) != name_key(certificate.issuer):
        return False
    try:
        issuer = x509.load_der_x509_certificate(authority.data)
        x509.load_der_x509_certificate(certificate.data).verify_directly_issued_by(issuer)
    except InvalidSignature:
        return False
    except ValueError, TypeError, UnsupportedAlgorithm, x509.InvalidVersion:
        return None
    return True


def name_key(name: der.Name) -> NameKey:
    """Normalize a distinguished name for comparison, as OpenSSL does."""
    return tuple((oid, _value_key(value)) for oid, value in name)


def _value_key(value: der.Element) -> str:
    if value[0] in der.BINARY_VALUES:
        return der.encode_element(*value).hex()
    return " ".join(re.findall(r"\S+", lower_ascii(der.decode_text(value, "replace")), re.ASCII))


@functools.lru_cache(maxsize=16)  # a handshake reads the same certificate several times
def decode(certificate: bytes) -> der.Certificate:
    """Return the fields of a DER certificate."""
    try:
        return der.decode_certificate(certificate)
    except ValueError as error:
        raise BadCertificate(f"malformed certificate: {error}") from error
