"""Verifies the signature of a certificate, with the algorithms and key sizes that Go accepts."""

from __future__ import annotations

from typing import TYPE_CHECKING

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa

from etcdpy.tls import der
from etcdpy.tls.certificates import BadCertificate

if TYPE_CHECKING:
    from collections.abc import Sequence

# Larger keys and exponents would let a stranger make the event loop compute for a long time.
RSA_BITS_MIN, RSA_BITS_MAX, RSA_EXPONENT_MAX = 1024, 8192, 2**31 - 1
CURVES = ("secp256r1", "secp384r1", "secp521r1")
_PKCS1, _ECDSA, _SHA2 = map(bytes.fromhex, ("2a864886f70d0101", "2a8648ce3d0403", "6086480165030402"))
_RSA_PSS, _ED25519 = _PKCS1 + b"\x0a", b"\x2b\x65\x70"
_HASHES = (hashes.SHA256(), hashes.SHA384(), hashes.SHA512())
# The identifiers of each family end in consecutive numbers, in the order of `_HASHES`.
_RSA_HASHES = {_PKCS1 + bytes([last]): one for last, one in enumerate(_HASHES, 11)}
_ECDSA_HASHES = {_ECDSA + bytes([last]): one for last, one in enumerate(_HASHES, 2)}
_PSS_HASHES = {_SHA2 + bytes([last]): one for last, one in enumerate(_HASHES, 1)}
# Also SHA-224, Ed448, and the algorithms of NIST that use SHA-2 or SHA-3.
_STRONG_ALGORITHMS = (*_RSA_HASHES, _PKCS1 + b"\x0e", _ECDSA, _ED25519, b"\x2b\x65\x71", _SHA2[:-1])

PublicKey = rsa.RSAPublicKey | ec.EllipticCurvePublicKey | ed25519.Ed25519PublicKey


def public_key(certificate: der.Certificate) -> PublicKey:
    """Return the key of a certificate. Raises `BadCertificate` if etcd does not support it."""
    try:
        (_, algorithm), _ = der.decode_sequence(certificate.public_key)
        key = serialization.load_der_public_key(certificate.public_key)
    except (ValueError, UnsupportedAlgorithm):
        pass
    else:
        if isinstance(key, rsa.RSAPublicKey) and _RSA_PSS not in algorithm:
            if RSA_BITS_MIN <= key.key_size <= RSA_BITS_MAX and key.public_numbers().e <= RSA_EXPONENT_MAX:
                return key
        elif isinstance(key, ed25519.Ed25519PublicKey) or (
            isinstance(key, ec.EllipticCurvePublicKey) and key.curve.name in CURVES
        ):
            return key
    supported = "RSA of 1024 to 8192 bits, P-256, P-384, P-521 or Ed25519"
    raise BadCertificate(f"the key of certificate {certificate} is not {supported}")


def check_signature(certificate: der.Certificate, issuer: der.Certificate) -> None:
    """Raise `BadCertificate` unless the key of the issuer has signed the certificate."""
    key = public_key(issuer)
    try:
        fields, algorithm, (_, signature) = der.decode_sequence(certificate.data)
        if algorithm not in der.decode_elements(fields[1])[1:3] or not signature.startswith(b"\0"):
            raise InvalidSignature
        _verify(key, algorithm[1], signature[1:], der.encode_element(*fields))
    except UnsupportedAlgorithm:
        raise BadCertificate(
            f"certificate {certificate} is signed with an insecure or unknown algorithm, such as SHA-1"
        ) from None
    except (InvalidSignature, ValueError):
        raise BadCertificate(
            f"certificate {certificate} is signed by an unknown authority: the CA {issuer} has another key"
        ) from None


def check_strength(path: Sequence[der.Certificate]) -> None:
    """Raise `BadCertificate` for keys and hashes below 112 bits of security, OpenSSL's usual level.

    Our contexts have a lower level, for RSA 1024. It must not let in anything that etcd refuses.
    """
    for certificate in path:
        try:
            key = serialization.load_der_public_key(certificate.public_key)
            _, (_, algorithm), _ = der.decode_sequence(certificate.data)
        except (ValueError, UnsupportedAlgorithm) as error:
            raise BadCertificate(f"the key of certificate {certificate} is not supported") from error
        bits_min = 224 if isinstance(key, ec.EllipticCurvePublicKey) else 2048
        is_hash_strong = certificate is path[-1] or any(one in algorithm for one in _STRONG_ALGORITHMS)
        if getattr(key, "key_size", bits_min) < bits_min or not is_hash_strong:
            raise BadCertificate(
                f"certificate {certificate} has a short key, or a weak signature such as SHA-1"
            )


def _verify(key: PublicKey, algorithm: bytes, signature: bytes, signed: bytes) -> None:
    (_, oid), *_ = der.decode_elements(algorithm)
    pss_hash = next((one for name, one in _PSS_HASHES.items() if oid == _RSA_PSS and name in algorithm), None)
    if isinstance(key, rsa.RSAPublicKey) and oid in _RSA_HASHES:
        key.verify(signature, signed, padding.PKCS1v15(), _RSA_HASHES[oid])
    elif isinstance(key, rsa.RSAPublicKey) and pss_hash is not None:
        key.verify(signature, signed, padding.PSS(padding.MGF1(pss_hash), pss_hash.digest_size), pss_hash)
    elif isinstance(key, ec.EllipticCurvePublicKey) and oid in _ECDSA_HASHES:
        key.verify(signature, signed, ec.ECDSA(_ECDSA_HASHES[oid]))
    elif isinstance(key, ed25519.Ed25519PublicKey) and oid == _ED25519:
        key.verify(signature, signed)
    elif oid in (*_RSA_HASHES, *_ECDSA_HASHES, _ED25519) or pss_hash is not None:
        raise InvalidSignature  # made with a key of another type
    else:
        raise UnsupportedAlgorithm(oid.hex())
