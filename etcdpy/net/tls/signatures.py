"""Verifies certificate signatures. Accepts the same algorithms and key sizes as Go."""

from collections.abc import Sequence

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa

from etcdpy.net.tls import der
from etcdpy.net.tls.certificates import BadCertificate, FlawedChain

# Larger RSA keys and exponents would let an unauthenticated client block the event loop for a long time.
RSA_BITS_MIN = 1024
RSA_BITS_MAX = 8192
RSA_EXPONENT_MAX = 2**31 - 1
CURVES = ("secp256r1", "secp384r1", "secp521r1")
# Go supports P-224 in certificate signatures, but not in handshakes.
CA_CURVES = ("secp224r1", *CURVES)
_PKCS1, _X962, _SHA2 = map(bytes.fromhex, ("2a864886f70d0101", "2a8648ce3d", "6086480165030402"))
_RSA, _MGF1, _RSA_PSS = (_PKCS1 + bytes([last]) for last in (1, 8, 10))
_EC = _X962 + b"\x02\x01"
_ED25519 = b"\x2b\x65\x70"
_NULL = (0x05, b"")
# P-224, P-256, P-384 and P-521.
_PARSED_CURVES = tuple(map(bytes.fromhex, ("2b81040021", "2a8648ce3d030107", "2b81040022", "2b81040023")))
_HASHES = (hashes.SHA256(), hashes.SHA384(), hashes.SHA512(), hashes.SHA224(), hashes.SHA1())
# The OID suffixes below are listed in the same order as `_HASHES`.
_RSA_HASHES = {
    _PKCS1 + bytes([last]): algorithm for last, algorithm in zip((11, 12, 13, 14, 5), _HASHES, strict=True)
}
_ECDSA_HASHES = {
    _X962 + b"\x04" + bytes(last): algorithm
    for last, algorithm in zip(((3, 2), (3, 3), (3, 4), (3, 1), (1,)), _HASHES, strict=True)
}
_PSS_HASHES = {_SHA2 + bytes([last]): algorithm for last, algorithm in enumerate(_HASHES[:4], 1)}

PublicKey = rsa.RSAPublicKey | ec.EllipticCurvePublicKey | ed25519.Ed25519PublicKey


def public_key(certificate: der.Certificate, curves: Sequence[str] = CURVES) -> PublicKey:
    """Return a certificate's public key. Raises `BadCertificate` if etcd does not support the key."""
    try:
        (_, algorithm), _ = der.decode_sequence(certificate.public_key)
        key = serialization.load_der_public_key(certificate.public_key)
    except ValueError, UnsupportedAlgorithm:
        pass
    else:
        if isinstance(key, rsa.RSAPublicKey) and _RSA_PSS not in algorithm:
            if RSA_BITS_MIN <= key.key_size <= RSA_BITS_MAX and key.public_numbers().e <= RSA_EXPONENT_MAX:
                return key
        elif isinstance(key, ed25519.Ed25519PublicKey) or (
            isinstance(key, ec.EllipticCurvePublicKey) and key.curve.name in curves
        ):
            return key
    supported = "RSA of 1024 to 8192 bits, P-256, P-384, P-521 or Ed25519"
    raise BadCertificate(f"the key of certificate {certificate} is not {supported}")


def check_key_encoding(certificate: der.Certificate) -> None:
    """Raise `ValueError` if Go cannot parse the public key. Like Go, skip unknown algorithms."""
    (_, algorithm), (_, bits) = der.decode_sequence(certificate.public_key)
    (_, oid), *parameters = der.decode_elements(algorithm)
    if oid == _EC and parameters not in [[(der.OID, curve)] for curve in _PARSED_CURVES]:
        raise ValueError("its key has explicit parameters, or a curve that is not supported")
    if oid == _EC and not bits.startswith(b"\0\4"):
        raise ValueError("its key is a compressed point")
    if (oid == _RSA and parameters != [_NULL]) or (oid == _ED25519 and parameters):
        raise ValueError("its key has invalid parameters")
    if oid == _RSA:
        (_, modulus), _ = der.decode_sequence(bits[1:])
        if not 0 < int.from_bytes(modulus, signed=True) < 1 << RSA_BITS_MAX:
            raise ValueError(f"its key is negative, or longer than {RSA_BITS_MAX} bits")


def check_signature(certificate: der.Certificate, issuer: der.Certificate) -> None:
    """Raise `BadCertificate` unless the certificate was signed with the issuer's key."""
    key = public_key(issuer, CA_CURVES)
    check_hash(certificate)
    if not _has_signed(key, certificate):
        raise BadCertificate(
            f"certificate {certificate} is signed by an unknown authority: the CA {issuer} has another key"
        )


def check_hash(certificate: der.Certificate) -> None:
    """Raise `BadCertificate` unless Go accepts the hash of the certificate's signature."""
    try:
        name = _read_algorithm(certificate)[1].name
    except ValueError:
        name = ""
    if name == "sha224":
        raise FlawedChain(f"certificate {certificate} is signed with SHA-224")
    if name in ("", "sha1"):
        raise BadCertificate(
            f"certificate {certificate} is signed with an insecure or unknown algorithm, such as SHA-1"
        )


def _has_signed(key: PublicKey, certificate: der.Certificate) -> bool:
    try:
        oid, digest = _read_algorithm(certificate)
        fields, _, (_, bits) = der.decode_sequence(certificate.data)
        if not bits.startswith(b"\0"):
            return False
        signature = bits[1:]
        signed = der.encode_element(*fields)
        if isinstance(key, rsa.RSAPublicKey) and oid in _RSA_HASHES:
            key.verify(signature, signed, padding.PKCS1v15(), digest)
        elif isinstance(key, rsa.RSAPublicKey) and oid == _RSA_PSS:
            key.verify(signature, signed, padding.PSS(padding.MGF1(digest), digest.digest_size), digest)
        elif isinstance(key, ec.EllipticCurvePublicKey) and oid in _ECDSA_HASHES:
            key.verify(signature, signed, ec.ECDSA(digest))
        elif isinstance(key, ed25519.Ed25519PublicKey) and oid == _ED25519:
            key.verify(signature, signed)
        else:
            return False  # the signature algorithm does not match the key type
    except InvalidSignature, UnsupportedAlgorithm, ValueError:
        return False
    return True


def _read_algorithm(certificate: der.Certificate) -> tuple[bytes, hashes.HashAlgorithm]:
    """Return the OID and the hash of the signature algorithm. Raises `ValueError` if it is unknown."""
    _, (_, algorithm), _ = der.decode_sequence(certificate.data)
    (_, oid), *parameters = der.decode_elements(algorithm)
    digest: hashes.HashAlgorithm | None = _RSA_HASHES.get(oid) or _ECDSA_HASHES.get(oid)
    if oid == _ED25519 and not parameters:
        digest = hashes.SHA512()
    elif oid == _RSA_PSS and parameters:
        digest = _pss_hash(parameters[0][1])
    if digest is None:
        raise ValueError("the algorithm is unknown")
    return oid, digest


def _pss_hash(parameters: bytes) -> hashes.HashAlgorithm | None:
    """Return the hash in RSA-PSS parameters, or None if the mask hash or salt length does not match it."""
    (_, hashing), (_, mask), (_, salt), *trailer = der.decode_elements(parameters)
    (_, oid), *_ = der.decode_sequence(hashing)
    (_, mask_oid), (_, mask_hashing) = der.decode_sequence(mask)
    digest = _PSS_HASHES.get(oid)
    is_usual = (
        digest is not None
        and mask_oid == _MGF1
        and der.decode_elements(mask_hashing)[:1] == [(der.OID, oid)]
        and salt == bytes([der.INTEGER, 1, digest.digest_size])
        and trailer in ([], [(0xA3, b"\2\1\1")])
    )
    return digest if is_usual else None
