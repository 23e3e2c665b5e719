"""Verifies a certificate chain by the rules of Go's `crypto/x509`, which decide what etcd accepts.

They differ from OpenSSL's. Every CA with the issuer's name is tried, whatever the key identifiers say. The
key usage of a leaf and Netscape's certificate type do not count, and anyExtendedKeyUsage allows all uses.
Refusals are `BadCertificate`. Nothing here reads a clock, a file or a socket.
"""

from __future__ import annotations

import re
from enum import Enum
from typing import TYPE_CHECKING

from etcdpy.tls import der
from etcdpy.tls.certificates import BadCertificate
from etcdpy.tls.name_constraints import KINDS, NAME_CONSTRAINTS_OID, check_name_constraints, read_constraints
from etcdpy.tls.signatures import check_signature, public_key

if TYPE_CHECKING:
    import datetime
    from collections.abc import Iterable, Iterator, Sequence

# Issuers that are tried for one chain. An honest one needs a few; each costs a signature check.
CANDIDATES_MAX = 32

KEY_ID, KEY_USAGE, BASIC_CONSTRAINTS, CRL_POINTS, POLICIES, POLICY_MAPPINGS = (
    b"\x55\x1d" + bytes([last]) for last in (14, 15, 19, 31, 32, 33)
)
ISSUER_KEY_ID, POLICY_CONSTRAINTS, EXTENDED_KEY_USAGE, INHIBIT_ANY_POLICY = (
    b"\x55\x1d" + bytes([last]) for last in (35, 36, 37, 54)
)
_ANY_POLICY = POLICIES + b"\0"
_MAY_BE_CRITICAL = frozenset(
    {KEY_USAGE, BASIC_CONSTRAINTS, CRL_POINTS, EXTENDED_KEY_USAGE}
    | {POLICIES, POLICY_MAPPINGS, POLICY_CONSTRAINTS, INHIBIT_ANY_POLICY}
)
DIGITAL_SIGNATURE, CERTIFICATE_SIGNING = 0x80, 0x04
_REQUIRE_POLICY = 0x80
# What each string type may contain in a name: UTF8, Numeric, Printable, T61, IA5 and BMP.
_STRINGS = {
    tag: re.compile(pattern, re.DOTALL)
    for tag, pattern in {
        0x0C: ".*",
        0x12: "[0-9 ]*",
        0x13: "[A-Za-z0-9 '()+,./:=?*&-]*",
        0x14: ".*",
        0x16: "[\0-\x7f]*",
        0x1E: ".*",
    }.items()
}

_URI = re.compile(
    r"(?P<scheme>[A-Za-z][A-Za-z0-9+.-]*:)?(//(?P<authority>[^/?#]*))?(?P<path>[^?#]*)"
    r"(\?[^#]*)?(#(?P<fragment>.*))?"
)
_URI_HOST = re.compile(r"(\[[^] ]*\]|[^ \\^`{|}:]*)(:[0-9]*)?")

# A certificate, its issuer, and so on. The last one is trusted.
CertificatePath = tuple[der.Certificate, ...]


class Usage(Enum):
    """What the other side of a connection uses its certificate for. The value is the object identifier."""

    SERVER = der.SERVER_AUTH
    CLIENT = der.CLIENT_AUTH


def find_path(
    sent: Sequence[der.Certificate], trusted: Sequence[der.Certificate], usage: Usage, now: datetime.datetime
) -> CertificatePath:
    """Return a valid path from the first certificate that was sent to a trusted one."""
    leaf = sent[0]
    search = _Search(sent[1:], trusted)
    try:
        _check_format(leaf)
        public_key(leaf)
        check_validity([leaf], now)
    except ValueError as error:
        raise BadCertificate(f"certificate {leaf} is malformed: {error}") from error
    for path in [(leaf,)] if leaf in trusted else search.extend((leaf,)):
        try:
            check_restrictions(path, usage, now)
            _check_policies(path)
        except BadCertificate as error:
            search.refusal = error
        else:
            return path
    issuer = der.name_text(sent[-1].issuer)
    raise search.refusal or BadCertificate(
        f'certificate {leaf} is signed by an unknown authority: "{issuer}" is not among the trusted CAs'
    )


def complete_chain(
    own: der.Certificate, trusted: Sequence[der.Certificate], now: datetime.datetime
) -> CertificatePath:
    """Return a certificate, followed by the intermediate CAs above it that are among the trusted ones."""
    usable = [one for one in trusted if one.subject != one.issuer and one.not_before <= now <= one.not_after]
    chain: CertificatePath = (own,)
    while longer := next(_Search((), usable).extend(chain), None):
        chain = longer
    return chain


def check_restrictions(path: Sequence[der.Certificate], usage: Usage, now: datetime.datetime) -> None:
    """Check the limits that the CAs have set: times, uses and names. These are never tolerated."""
    check_validity(path, now)
    try:
        for certificate in path:
            usages = extended_key_usages(certificate)
            if usages and usage.value not in usages and der.ANY_USAGE not in usages:
                needed = f"{usage.name.lower()}Auth"
                raise BadCertificate(f"certificate {certificate} lacks the extended key usage {needed}")
        check_name_constraints(path)
    except ValueError as error:
        raise BadCertificate(f"the chain of certificate {path[0]} is malformed: {error}") from error


def check_validity(certificates: Iterable[der.Certificate], now: datetime.datetime) -> None:
    """Check that no certificate has expired or is not valid yet."""
    for one in certificates:
        if now > one.not_after:
            raise BadCertificate(f"certificate {one} has expired at {one.not_after:%Y-%m-%dT%H:%M:%SZ}")
        if now < one.not_before:
            raise BadCertificate(f"certificate {one} is not valid before {one.not_before:%Y-%m-%dT%H:%M:%SZ}")


def extended_key_usages(certificate: der.Certificate) -> list[bytes]:
    """Return the identifiers of the allowed uses; none if all are allowed. Raises `ValueError`."""
    return [oid for _, oid in _sequence_of(certificate, EXTENDED_KEY_USAGE)]


def key_usage(certificate: der.Certificate) -> int | None:
    """Return the first eight bits of the key usage, None if there is none. Raises `ValueError`."""
    value = certificate.extension(KEY_USAGE)
    if value is None:
        return None
    ((_, bits),) = der.decode_elements(value)
    return int.from_bytes(bits[1:2])


class _Search:
    """A depth-first search for paths whose signatures and CA flags are right."""

    def __init__(self, intermediates: Sequence[der.Certificate], trusted: Sequence[der.Certificate]) -> None:
        self._pools = ((trusted, True), (intermediates, False))
        self._candidates_left = CANDIDATES_MAX
        self.refusal: BadCertificate | None = None

    def extend(self, path: CertificatePath) -> Iterator[CertificatePath]:
        for pool, is_trusted in self._pools:
            for issuer in pool:
                if issuer.subject != path[-1].issuer or issuer in path or not self._candidates_left:
                    continue
                self._candidates_left -= 1
                if not self._is_issuer(issuer, path, is_trusted):
                    continue
                yield from [(*path, issuer)] if is_trusted else self.extend((*path, issuer))

    def _is_issuer(self, issuer: der.Certificate, path: CertificatePath, is_trusted: bool) -> bool:
        try:
            check_signature(path[-1], issuer)
        except BadCertificate as error:
            self.refusal = self.refusal or error  # says less than the refusal of a real issuer
            return False
        try:
            _check_format(issuer)
            _check_authority(issuer, len(path) - 1, is_trusted)
        except BadCertificate as error:
            self.refusal = error
        except ValueError as error:
            self.refusal = BadCertificate(f"certificate {issuer} is malformed: {error}")
        else:
            return True
        return False


def _check_authority(issuer: der.Certificate, intermediates_below: int, is_trusted: bool) -> None:
    constraints = dict(_sequence_of(issuer, BASIC_CONSTRAINTS))
    # Certificates before version 3 have no extensions, so the CA file alone makes them a CA.
    if constraints.get(der.BOOLEAN) != b"\xff" and not (is_trusted and issuer.version < 3):
        raise BadCertificate(f"certificate {issuer} has signed another one, but lacks CA:TRUE")
    usage = key_usage(issuer)
    if usage is not None and not usage & CERTIFICATE_SIGNING:
        raise BadCertificate(f"the CA {issuer} lacks the key usage keyCertSign")
    limit = constraints.get(der.INTEGER)
    if limit is not None and intermediates_below > int.from_bytes(limit, signed=True):
        raise BadCertificate(f"the path length of the CA {issuer} allows fewer intermediate CAs")


def _check_format(certificate: der.Certificate) -> None:
    """Raise `ValueError` for what Go does not parse, and for critical extensions that it does not know."""
    extensions = certificate.extensions
    if certificate.serial < 0:
        raise ValueError("its serial number is negative")
    if certificate.version > 3 or (extensions and certificate.version < 3):
        raise ValueError("its version is wrong")
    if len({one.oid for one in extensions}) < len(extensions):
        raise ValueError("an extension is repeated")
    for _, value in certificate.subject + certificate.issuer:
        if value[0] not in _STRINGS or not _STRINGS[value[0]].fullmatch(der.decode_text(value)):
            raise ValueError("a name has an unusual string type, or a character that its type forbids")
    names = [(kind, name) for kind, name in certificate.alternative_names if kind in KINDS]
    if not all(len(name) in (4, 16) if kind == der.IP_ADDRESS else name.isascii() for kind, name in names):
        raise ValueError("an alternative name is invalid")
    if not all(_is_uri(name.decode()) for kind, name in names if kind == der.URI):
        raise ValueError("an alternative name is not a valid URI")
    known = set(_MAY_BE_CRITICAL)
    if names:
        known.add(der.ALTERNATIVE_NAME_OID)
    if all(kind in KINDS for group in read_constraints(certificate) for kind, _ in group):
        known.add(NAME_CONSTRAINTS_OID)
    if any(one.is_critical and one.oid not in known for one in extensions):
        raise ValueError("it has a critical extension that is not supported")


def _is_uri(text: str) -> bool:
    """Return False for control characters, and for a scheme, escape, host or port that Go does not parse."""
    parts = _URI.fullmatch(text)
    if parts is None or re.search(r"[\0-\x1f\x7f]", text):
        return False
    authority, path = parts["authority"], parts["path"]
    if authority is None and not path.startswith("/"):
        if parts["scheme"]:
            path = ""  # opaque, as in urn:x
        elif ":" in path.partition("/")[0]:
            return False
    if re.search("%(?![0-9A-Fa-f]{2})", f"{authority or ''} {path} {parts['fragment'] or ''}"):
        return False
    host = (authority or "").rpartition("@")[2]
    return not host or (_URI_HOST.fullmatch(host) is not None and all(host.split(".")))


def _check_policies(path: CertificatePath) -> None:
    """Refuse a path that requires a policy, unless all its certificates share one.

    This is stricter than RFC 5280, which also follows mappings and counts the certificates to skip.
    """
    issued = path[:-1]
    try:
        if not any(_REQUIRE_POLICY in dict(_sequence_of(one, POLICY_CONSTRAINTS)) for one in issued):
            return
        lists = [
            {oid for _, policy in _sequence_of(one, POLICIES) for _, oid in der.decode_elements(policy)[:1]}
            for one in issued
        ]
    except ValueError as error:
        raise BadCertificate(f"the chain of certificate {path[0]} is malformed: {error}") from error
    wildcard = set() if any(one.extension(INHIBIT_ANY_POLICY) for one in issued) else {_ANY_POLICY}
    candidates = set().union(*lists) - ({_ANY_POLICY} - wildcard)
    is_shared = any(all(policies & {one, *wildcard} for policies in lists) for one in candidates)
    if not is_shared or any(one.extension(POLICY_MAPPINGS) for one in issued):
        raise BadCertificate(f"the chain of certificate {path[0]} requires a policy and has no common one")


def _sequence_of(certificate: der.Certificate, oid: bytes) -> list[der.Element]:
    value = certificate.extension(oid)
    return [] if value is None else der.decode_sequence(value)
