"""Checks the subject alternative names of certificates against the name constraints of their CAs.

The rules follow Go's interpretation of RFC 5280, section 4.2.1.10, and cover DNS names, IP addresses, email
addresses and URIs. Malformed constraints and names raise `ValueError`.
"""

import ipaddress
import re
from collections.abc import Sequence
from urllib.parse import urlsplit

from etcdpy.net.tls import der
from etcdpy.net.tls.certificates import BadCertificate

NAME_CONSTRAINTS_OID = b"\x55\x1d\x1e"
KINDS = (der.DNS_NAME, der.IP_ADDRESS, der.EMAIL_ADDRESS, der.URI)
_PERMITTED = 0xA0
_EXCLUDED = 0xA1
_ADDRESS = re.compile(rb"\d+(\.\d+){3}|.*:.*:.*")
_USER = re.compile(rb"[\w!#$%&'*+/=?^`{|}~-]+(\.[\w!#$%&'*+/=?^`{|}~-]+)*")
_DOMAIN = re.compile(rb"[!-\-/-~]+(\.[!-\-/-~]+)*")


def check_name_constraints(path: Sequence[der.Certificate]) -> None:
    """Raise `BadCertificate` if a certificate in `path` violates the name constraints of a CA above it."""
    for position, authority in enumerate(path):
        permitted, excluded = read_constraints(authority)
        for certificate in path[:position] if permitted or excluded else ():
            for kind, name in certificate.alternative_names:
                if kind in KINDS and not _is_allowed(kind, name, permitted, excluded):
                    shown = str(ipaddress.ip_address(name)) if kind == der.IP_ADDRESS else name.decode()
                    raise BadCertificate(
                        f"the name constraints of the CA {authority} forbid {shown!r} in {certificate}"
                    )


def read_constraints(authority: der.Certificate) -> tuple[list[der.Element], list[der.Element]]:
    """Return the names that a CA's constraints permit, and the names that they exclude."""
    value = authority.extension(NAME_CONSTRAINTS_OID)
    if value is None:
        return [], []
    groups = der.decode_sequence(value)
    if [tag for tag, _ in groups] not in ([], [_PERMITTED], [_EXCLUDED], [_PERMITTED, _EXCLUDED]):
        raise ValueError("the name constraints are malformed")
    lists = dict(groups)
    permitted, excluded = (
        [
            name
            for _, subtree in der.decode_elements(lists.get(tag, b""))
            for name in der.decode_elements(subtree)[:1]
        ]
        for tag in (_PERMITTED, _EXCLUDED)
    )
    if not permitted and not excluded:
        raise ValueError("the name constraints are empty")
    for kind, name in permitted + excluded:
        if kind == der.IP_ADDRESS and not _is_range(name):
            raise ValueError("an address range in the name constraints is malformed")
        if kind in KINDS and kind != der.IP_ADDRESS and name:
            _domain(name.removeprefix(b"."))
        if kind == der.EMAIL_ADDRESS and b"@" in name:
            _mailbox(name)
        if kind == der.URI and _ADDRESS.fullmatch(name):
            raise ValueError("the name constraints have an address in place of the host of a URI")
    return permitted, excluded


def _is_range(value: bytes) -> bool:
    """Return whether `value` is an IP address followed by a valid CIDR netmask."""
    mask = "".join(f"{byte:08b}" for byte in value[len(value) // 2 :])
    return len(value) in (8, 32) and "01" not in mask


def _is_allowed(kind: int, name: bytes, permitted: list[der.Element], excluded: list[der.Element]) -> bool:
    if kind != der.IP_ADDRESS:
        _host_of(kind, name)  # Go rejects a malformed name even if no constraint covers its type
    inside = [_is_within(kind, name, base) for tag, base in permitted if tag == kind]
    if inside and not any(inside):
        return False
    for constraint in (base for tag, base in excluded if tag == kind):
        # A wildcard name that covers an excluded name is excluded too.
        first, _, parent = (b"" if kind == der.IP_ADDRESS else _host_of(kind, name)).partition(b".")
        is_covered = first.startswith(b"*") and b"" != parent == constraint.lower().partition(b".")[2]
        if is_covered or _is_within(kind, name, constraint):
            return False
    return True


def _is_within(kind: int, name: bytes, constraint: bytes) -> bool:
    if kind == der.IP_ADDRESS:
        network = int.from_bytes(constraint[: len(name)])
        mask = int.from_bytes(constraint[len(name) :])
        return len(constraint) == 2 * len(name) and int.from_bytes(name) & mask == network & mask
    if kind == der.EMAIL_ADDRESS and b"@" in constraint:
        return _mailbox(name) == _mailbox(constraint)
    domain = _host_of(kind, name)
    suffix = constraint.lower()
    return not suffix or domain == suffix or domain.endswith(b"." + suffix.removeprefix(b"."))


def _host_of(kind: int, name: bytes) -> bytes:
    if kind == der.EMAIL_ADDRESS:
        return _mailbox(name)[1]
    if kind == der.URI:
        name = urlsplit(name).hostname or b""
        if re.fullmatch(rb"[\d.]*|.*[:%].*", name):
            raise ValueError("a URI has no host name")
    return name and _domain(name)


def _mailbox(name: bytes) -> tuple[bytes, bytes]:
    user, _, domain = name.partition(b"@")
    if not _USER.fullmatch(user):
        raise ValueError("an e-mail address is malformed or quoted")
    return user, _domain(domain)


def _domain(name: bytes) -> bytes:
    if not _DOMAIN.fullmatch(name):
        raise ValueError(f"{name!r} is not a domain name")
    return name.lower()
