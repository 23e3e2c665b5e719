"""Verifies certificate chains by the rules of Go's `crypto/x509`, which determine what etcd accepts.

Go's rules differ from OpenSSL's. Go tries every CA with the issuer's name, regardless of key identifiers. It
ignores the leaf's key usage and the Netscape certificate type, and anyExtendedKeyUsage allows all purposes.
A rejected chain raises `BadCertificate`.

This module does no I/O and does not read the clock.
"""

from collections.abc import Iterable, Iterator, Sequence
from enum import Enum
lazy import datetime

from etcdpy.net.tls import der
from etcdpy.net.tls.certificates import BadCertificate, FlawedChain
from etcdpy.net.tls.identity import name_key
from etcdpy.net.tls.name_constraints import check_name_constraints
from etcdpy.net.tls.policies import lacks_required_policy
from etcdpy.net.tls.signatures import check_signature, public_key
from etcdpy.net.tls.syntax import check_critical_extensions, check_syntax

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
    """Return a path from the leaf, `sent[0]`, to a trusted certificate."""
    leaf = sent[0]
    for certificate in sent:
        check_syntax(certificate)
    check_critical_extensions(leaf)
    public_key(leaf)
    check_validity([leaf], now)
    search = _Search(sent[1:], trusted)
    for path in [(leaf,)] if leaf in trusted else search.extend((leaf,)):
        try:
            _check_restrictions(path, usage, now)
        except BadCertificate as error:
            search.refuse(error)
        else:
            return path
    issuer = der.name_text(sent[-1].issuer)
    raise search.refusal_type(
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


def direct_chain(
    own: der.Certificate, trusted: Sequence[der.Certificate], now: datetime.datetime
) -> CertificatePath:
    """Return our certificate `own`, followed by its issuer if that is a root and no intermediate CA fits."""
    issuers = [authority for authority in trusted if authority.subject == own.issuer]
    if any(authority.subject != authority.issuer for authority in issuers):
        return (own,)
    usable = [root for root in issuers if root.not_before <= now <= root.not_after]
    usable.sort(key=lambda root: root.not_after, reverse=True)  # it is sent until the files change
    return next(_Search((), usable).extend((own,)), (own,))


def _check_restrictions(path: Sequence[der.Certificate], usage: Usage, now: datetime.datetime) -> None:
    """Check validity periods, extended key usages, name constraints and policies."""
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
    if lacks_required_policy(path):
        raise FlawedChain(
            f"the chain of certificate {path[0]} requires a policy, but its certificates share none"
        )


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
        self._pools = ((trusted, True), (intermediates, False))
        self._candidates_left = CANDIDATES_MAX
        self.refusal = ""
        self.refusal_type = BadCertificate

    def refuse(self, error: BadCertificate) -> None:
        """Record why a path is unusable. Storing the error itself would make a reference cycle."""
        self.refusal = str(error)
        self.refusal_type = type(error)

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
            if not self.refusal:  # keep an earlier, more specific error
                self.refuse(error)
            return False
        try:
            check_syntax(issuer)
            check_critical_extensions(issuer)
            _check_issuer_name(path[-1], issuer)
            # Certificates before X.509 v3 have no extensions, so being in the CA file makes them a CA.
            is_root = is_trusted and issuer.version < 3
            _check_authority(issuer, len(path) - 1, is_root)
        except BadCertificate as error:
            self.refuse(error)
        except ValueError as error:
            self.refuse(BadCertificate(f"certificate {issuer} is malformed: {error}"))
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


def _check_issuer_name(certificate: der.Certificate, issuer: der.Certificate) -> None:
    """Compare the names byte by byte, as Go does. The search is looser, so that it can name this cause."""
    if certificate.raw_issuer != issuer.raw_subject:
        raise FlawedChain(
            f"certificate {certificate} writes the name of its CA {issuer} "
            "in another case, spacing or encoding"
        )


def _check_authority(issuer: der.Certificate, intermediates_below: int, is_root: bool) -> None:
    constraints = issuer.sequence(der.BASIC_CONSTRAINTS)
    if constraints[:1] != [(der.BOOLEAN, b"\xff")] and not is_root:
        raise FlawedChain(f"certificate {issuer} is used as an issuer, but lacks CA:TRUE")
    usage = issuer.flags(der.KEY_USAGE)
    if usage is not None and not usage & der.CERTIFICATE_SIGNING:
        raise BadCertificate(f"the CA {issuer} lacks the key usage keyCertSign")
    limit = dict(constraints[:2]).get(der.INTEGER)
    if limit is not None and intermediates_below > int.from_bytes(limit, signed=True):
        raise BadCertificate(f"the path length of the CA {issuer} allows fewer intermediate CAs")
