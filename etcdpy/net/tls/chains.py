"""Verifies certificate chains by the rules of Go's `crypto/x509`, which determine what etcd accepts.

Go's rules differ from OpenSSL's. Go tries every CA with the issuer's name, regardless of key identifiers. It
ignores the leaf's key usage and the Netscape certificate type, and anyExtendedKeyUsage allows all purposes.
The `flaws` module lists our only deviations from Go. A rejected chain raises `BadCertificate`.

This module does no I/O and does not read the clock.
"""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING

from etcdpy.net.tls import der
from etcdpy.net.tls.certificates import BadCertificate
from etcdpy.net.tls.flaws import find_flaws, is_unmarked_root
from etcdpy.net.tls.identity import name_key
from etcdpy.net.tls.name_constraints import check_name_constraints
from etcdpy.net.tls.signatures import check_signature, check_strength, public_key
from etcdpy.net.tls.syntax import check_critical_extensions, check_syntax

if TYPE_CHECKING:
    import datetime
    from collections.abc import Iterable, Iterator, Sequence

# Maximum number of issuers tried per chain. Each costs a signature check, and real chains need only a few.
CANDIDATES_MAX = 32

# A leaf certificate followed by its chain of issuers. The last certificate is trusted.
CertificatePath = tuple[der.Certificate, ...]


class Usage(Enum):
    """The purpose of the remote end's certificate. The value is the OID of the extended key usage."""

    SERVER = der.SERVER_AUTH
    CLIENT = der.CLIENT_AUTH


def find_path(
    sent: Sequence[der.Certificate], trusted: Sequence[der.Certificate], usage: Usage, now: datetime.datetime
) -> CertificatePath:
    """Return a path from the leaf, `sent[0]`, to a trusted certificate. Paths with flaws are rejected."""
    path, flaws = find_tolerable_path(sent, trusted, usage, now)
    if flaws:
        raise BadCertificate(flaws[0])
    return path


def find_tolerable_path(
    sent: Sequence[der.Certificate], trusted: Sequence[der.Certificate], usage: Usage, now: datetime.datetime
) -> tuple[CertificatePath, tuple[str, ...]]:
    """Return a path to a trusted certificate, and its flaws. A path without flaws is preferred."""
    leaf = sent[0]
    for certificate in sent:
        check_syntax(certificate)
    check_critical_extensions(leaf)
    public_key(leaf)
    check_validity([leaf], now)
    search = _Search(sent[1:], trusted)
    flawed = None
    for path in [(leaf,)] if leaf in trusted else search.extend((leaf,)):
        try:
            _check_restrictions(path, usage, now)
            flaws = tuple(find_flaws(path, sent))
            if not flaws:
                return path, ()
            check_strength(path)
            flawed = flawed or (path, flaws)
        except BadCertificate as error:
            search.refusal = str(error)
    if flawed is not None:
        return flawed
    issuer = der.name_text(sent[-1].issuer)
    raise BadCertificate(
        search.refusal
        or f'certificate {leaf} is signed by an unknown authority: "{issuer}" is not among the trusted CAs'
    )


def complete_chain(
    own: der.Certificate, trusted: Sequence[der.Certificate], now: datetime.datetime
) -> CertificatePath:
    """Return our certificate `own`, followed by any of its intermediate CAs that are in `trusted`."""
    usable = [
        authority
        for authority in trusted
        if authority.subject != authority.issuer and authority.not_before <= now <= authority.not_after
    ]
    chain: CertificatePath = (own,)
    while longer := next(_Search((), usable).extend(chain), None):
        chain = longer
    return chain


def _check_restrictions(path: Sequence[der.Certificate], usage: Usage, now: datetime.datetime) -> None:
    """Check validity periods, extended key usages and name constraints. Violations are never tolerated."""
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
    """Raise `BadCertificate` if any certificate has expired or is not yet valid."""
    for certificate in certificates:
        if now > certificate.not_after:
            raise BadCertificate(
                f"certificate {certificate} has expired at {certificate.not_after:%Y-%m-%dT%H:%M:%SZ}"
            )
        if now < certificate.not_before:
            raise BadCertificate(
                f"certificate {certificate} is not valid before {certificate.not_before:%Y-%m-%dT%H:%M:%SZ}"
            )


def extended_key_usages(certificate: der.Certificate) -> list[bytes]:
    """Return the extended key usage OIDs. An empty list allows every usage. Raises `ValueError`."""
    return [oid for _, oid in certificate.sequence(der.EXTENDED_KEY_USAGE)]


class _Search:
    """A depth-first search for certificate paths with valid signatures and CA flags."""

    def __init__(self, intermediates: Sequence[der.Certificate], trusted: Sequence[der.Certificate]) -> None:
        self._trusted = trusted
        self._pools = ((trusted, True), (intermediates, False))
        self._candidates_left = CANDIDATES_MAX
        self.refusal = ""

    def extend(self, path: CertificatePath) -> Iterator[CertificatePath]:
        wanted = name_key(path[-1].issuer)
        for pool, is_trusted in self._pools:
            for issuer in pool:
                if not self._candidates_left or name_key(issuer.subject) != wanted or _is_in(issuer, path):
                    continue
                self._candidates_left -= 1
                if not self._is_issuer(issuer, path, is_trusted):
                    continue
                yield from [(*path, issuer)] if is_trusted else self.extend((*path, issuer))

    def _is_issuer(self, issuer: der.Certificate, path: CertificatePath, is_trusted: bool) -> bool:
        try:
            check_signature(path[-1], issuer)
        except BadCertificate as error:
            self.refusal = self.refusal or str(error)  # keep an earlier, more specific error
            return False
        try:
            check_syntax(issuer)
            check_critical_extensions(issuer)
            # Certificates before X.509 v3 have no extensions, so being in the CA file makes them a CA.
            is_root = is_trusted and (issuer.version < 3 or is_unmarked_root(issuer, self._trusted))
            _check_authority(issuer, len(path) - 1, is_root)
        except BadCertificate as error:
            self.refusal = str(error)
        except ValueError as error:
            self.refusal = f"certificate {issuer} is malformed: {error}"
        else:
            return True
        return False


def _is_in(certificate: der.Certificate, path: CertificatePath) -> bool:
    """Return whether `path` contains this certificate or a reissued version of it."""
    return any(
        (other.raw_subject, other.public_key, other.alternative_names)
        == (certificate.raw_subject, certificate.public_key, certificate.alternative_names)
        for other in path
    )


def _check_authority(issuer: der.Certificate, intermediates_below: int, is_root: bool) -> None:
    constraints = issuer.sequence(der.BASIC_CONSTRAINTS)
    if constraints[:1] != [(der.BOOLEAN, b"\xff")] and not is_root:
        raise BadCertificate(f"certificate {issuer} is used as an issuer, but lacks CA:TRUE")
    usage = issuer.flags(der.KEY_USAGE)
    if usage is not None and not usage & der.CERTIFICATE_SIGNING:
        raise BadCertificate(f"the CA {issuer} lacks the key usage keyCertSign")
    limit = dict(constraints[:2]).get(der.INTEGER)
    if limit is not None and intermediates_below > int.from_bytes(limit, signed=True):
        raise BadCertificate(f"the path length of the CA {issuer} allows fewer intermediate CAs")
