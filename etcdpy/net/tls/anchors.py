"""Chooses the trust anchor that makes OpenSSL accept a certificate path that we have already verified.

Python cannot replace OpenSSL's verification. However, OpenSSL applies few checks to a certificate that is
explicitly trusted for a purpose, and none to the CAs above it. The anchor is normally the leaf's issuer,
stripped of its extensions, which we have already enforced. OpenSSL then verifies the leaf's signature again,
and all leaves of a CA share one SSL context. If OpenSSL might reject a leaf, the leaf itself is the anchor.
"""

import functools

from etcdpy.net.tls import chains, der
from etcdpy.net.tls.files import encode_pem
from etcdpy.net.tls.identity import name_key
lazy from etcdpy.net.tls.chains import CertificatePath, Usage

_ISSUER_SERIAL = 0x82
_REJECTED_USES = 0xA0
_VERSION_3 = (der.VERSION, b"\2\1\2")
_ONLY_CA_TRUE = (der.EXTENSIONS, bytes.fromhex("300e300c0603551d13040530030101ff"))


@functools.lru_cache(maxsize=256)  # the same clients reconnect often
def choose_anchor(path: CertificatePath, usage: Usage) -> der.Certificate:
    """Return the leaf's issuer as the anchor, or the leaf itself if OpenSSL might otherwise reject it."""
    try:
        return _as_plain_ca(path[1]) if len(path) > 1 and _is_usual(path[0], path[1], usage) else path[0]
    except ValueError:
        return path[0]


def anchor_pem(anchor: der.Certificate, usage: Usage, *, is_trusted: bool) -> bytes:
    """Return `anchor` as PEM, with OpenSSL trust settings that mark it as trusted or rejected for `usage`."""
    uses = der.encode_element(der.OID, usage.value)
    marks = der.encode_element(der.SEQUENCE if is_trusted else _REJECTED_USES, uses)
    return encode_pem("TRUSTED CERTIFICATE", anchor.data + der.encode_element(der.SEQUENCE, marks))


def _as_plain_ca(issuer: der.Certificate) -> der.Certificate:
    """Return a copy of `issuer` whose only extension is CA:TRUE. OpenSSL ignores an anchor's signature."""
    (_, signed), *signature = der.decode_sequence(issuer.data)
    required = [element for element in der.decode_elements(signed) if element[0] != der.VERSION][:6]
    fields = _join([_VERSION_3, *required, _ONLY_CA_TRUE])
    return der.decode_certificate(
        der.encode_element(der.SEQUENCE, _join([(der.SEQUENCE, fields), *signature]))
    )


def _join(elements: list[der.Element]) -> bytes:
    return b"".join(der.encode_element(*element) for element in elements)


def _is_usual(leaf: der.Certificate, issuer: der.Certificate, usage: Usage) -> bool:
    key_usage = leaf.flags(der.KEY_USAGE)
    return (
        name_key(leaf.subject) != name_key(leaf.issuer)
        and (key_usage is None or bool(key_usage & der.DIGITAL_SIGNATURE))
        and (
            leaf.extension(der.EXTENDED_KEY_USAGE) is None or usage.value in chains.extended_key_usages(leaf)
        )
        and leaf.extension(der.NETSCAPE_TYPE) is None
        and _names_its_issuer(leaf, issuer)
    )


def _names_its_issuer(leaf: der.Certificate, issuer: der.Certificate) -> bool:
    """Return False if the leaf's authority key identifier has a serial number other than `issuer`'s.

    After a CA is renewed, its leaves may still refer to the old CA certificate.
    """
    fields = dict(leaf.sequence(der.ISSUER_KEY_ID))
    return _ISSUER_SERIAL not in fields or int.from_bytes(fields[_ISSUER_SERIAL]) == issuer.serial
