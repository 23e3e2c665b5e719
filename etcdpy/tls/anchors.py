"""Chooses the one certificate that OpenSSL has to trust in order to accept a path that we have verified.

Python cannot replace OpenSSL's verification. But OpenSSL asks little of a certificate that is explicitly
trusted for a use, and nothing of the CAs above it. Normally that is the issuer of the leaf, so OpenSSL
verifies the leaf once more, and all leaves of a CA share one context. An unusual leaf is trusted itself.
"""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING

from etcdpy.tls import chains, der
from etcdpy.tls.files import encode_pem
from etcdpy.tls.identity import name_key
from etcdpy.tls.name_constraints import NAME_CONSTRAINTS_OID

if TYPE_CHECKING:
    from etcdpy.tls.chains import CertificatePath, Usage

_NETSCAPE_TYPE = bytes.fromhex("6086480186f8420101")
_KEY_ID, _ISSUER_SERIAL, _REJECTED_USES = 0x80, 0x82, 0xA0


@functools.lru_cache(maxsize=256)  # callers connect again and again
def choose_anchor(path: CertificatePath, usage: Usage) -> der.Certificate:
    """Return the issuer of the leaf, or the leaf if OpenSSL might refuse it below that issuer."""
    try:
        return path[1] if len(path) > 1 and _is_usual(path[0], path[1], usage) else path[0]
    except ValueError:
        return path[0]


def anchor_pem(anchor: der.Certificate, usage: Usage, *, is_trusted: bool) -> bytes:
    """Return a certificate with OpenSSL's mark that it is trusted, or rejected, for this use."""
    uses = der.encode_element(der.OID, usage.value)
    marks = der.encode_element(der.SEQUENCE if is_trusted else _REJECTED_USES, uses)
    return encode_pem("TRUSTED CERTIFICATE", anchor.data + der.encode_element(der.SEQUENCE, marks))


def _is_usual(leaf: der.Certificate, issuer: der.Certificate, usage: Usage) -> bool:
    key_usage = chains.key_usage(leaf)
    return (
        name_key(leaf.subject) != name_key(leaf.issuer)
        and (key_usage is None or bool(key_usage & chains.DIGITAL_SIGNATURE))
        and (
            leaf.extension(chains.EXTENDED_KEY_USAGE) is None
            or usage.value in chains.extended_key_usages(leaf)
        )
        and leaf.extension(_NETSCAPE_TYPE) is None
        and _names_its_issuer(leaf, issuer)
        and (issuer.version == 3 or issuer.subject == issuer.issuer)
        and issuer.extension(NAME_CONSTRAINTS_OID) is None  # OpenSSL applies them to the common name, too
    )


def _names_its_issuer(leaf: der.Certificate, issuer: der.Certificate) -> bool:
    """Return whether the authority key identifier fits. It may name the CA's certificate before a renewal."""
    value, key_id = leaf.extension(chains.ISSUER_KEY_ID), issuer.extension(chains.KEY_ID)
    fields = {} if value is None else dict(der.decode_sequence(value))
    if _KEY_ID in fields and key_id not in (None, der.encode_element(der.OCTET_STRING, fields[_KEY_ID])):
        return False
    return _ISSUER_SERIAL not in fields or int.from_bytes(fields[_ISSUER_SERIAL]) == issuer.serial
