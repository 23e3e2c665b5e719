"""Detects chain flaws that etcd rejects. We accept them with a warning, unless strict mode is on.

A chain with such a flaw still has valid signatures from a trusted CA and satisfies all time, usage and name
constraints, so it allows no impersonation. `verifier` handles two more flaws, which concern host names.
docs/operate/tls.md lists all of them.
"""

from __future__ import annotations

from itertools import pairwise
from typing import TYPE_CHECKING

from etcdpy.net.tls import der
from etcdpy.net.tls.policies import lacks_required_policy
from etcdpy.net.tls.signatures import is_self_signed, signature_hash

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

_NETSCAPE_CA_FOR_TLS = 0x04


def find_flaws(path: Sequence[der.Certificate], sent: Sequence[der.Certificate]) -> Iterator[str]:
    """Yield a description of each flaw in an otherwise valid certificate path."""
    for certificate in dict.fromkeys((*path, *sent)):
        if certificate.serial < 0:
            yield f"certificate {certificate} is malformed: its serial number is negative"
    for certificate, issuer in pairwise(path):
        if signature_hash(certificate) == "sha224":
            yield f"certificate {certificate} is signed with SHA-224"
        if certificate.raw_issuer != issuer.raw_subject:
            yield (
                f"certificate {certificate} writes the name of its CA {issuer} "
                "in another case, spacing or encoding"
            )
        if issuer.version == 3 and issuer.extension(der.BASIC_CONSTRAINTS) is None:
            yield f"the root CA {issuer} lacks CA:TRUE"
    if lacks_required_policy(path):
        yield f"the chain of certificate {path[0]} requires a policy, but its certificates share none"


def is_unmarked_root(certificate: der.Certificate, trusted: Sequence[der.Certificate]) -> bool:
    """Return whether a certificate in the CA file is a root CA even though it has no basic constraints.

    A CA file may also pin the certificates of individual clients and members. A pinned certificate must not
    act as a CA, so any indication that the certificate is a leaf disqualifies it.
    """
    extensions = (der.BASIC_CONSTRAINTS, der.EXTENDED_KEY_USAGE, der.ALTERNATIVE_NAME_OID)
    if any(certificate.extension(oid) is not None for oid in extensions):
        return False
    usage = certificate.flags(der.KEY_USAGE)
    if usage is None:
        signs = bool((certificate.flags(der.NETSCAPE_TYPE) or 0) & _NETSCAPE_CA_FOR_TLS)
    else:
        may_be_pinned = usage != der.CERTIFICATE_SIGNING and not usage & der.LIST_SIGNING and len(trusted) > 1
        signs = bool(usage & der.CERTIFICATE_SIGNING) and not may_be_pinned
    return signs and is_self_signed(certificate)
