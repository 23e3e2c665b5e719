"""Signed auth tokens: JSON Web Tokens with etcd's claims `username`, `revision` and `exp`.

Any member that has the key can verify a token without a token table, even after a restart. A token contains
the auth revision at login, so the next change to users or roles makes it stale, and the client has to log in
again. A member that has only the public key can verify tokens but not sign them.

etcd checks the revision only for reads and writes of keys. For all other requests a token is valid until it
expires, even after the user's password has changed. Our tokens have an additional claim, `password_id`, which
invalidates them when the password changes. etcd members neither check nor create this claim.

PyJWT creates and verifies the signatures. The claims are checked here, with the caller's clock and the rules
of etcd's JWT library: only `exp` and `nbf` are checked, and only if present.
"""

import json
import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import jwt
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from jwt.algorithms import HMACAlgorithm

from etcdpy.foundation.paths import read_small_file
from etcdpy.state.auth.errors import BadTokenOptions, TokenNotSigned, VerifyOnlyKey
from etcdpy.state.auth.tokens import AuthInfo, Tokens

TTL_DEFAULT: Final = "5m"

_PASSWORD_ID: Final = "password_id"

MISSING_KEY: Final = "auth: missing key data"
KEY_MISMATCH: Final = "auth: public and private keys don't match"

_RSA: tuple[type, type] = (rsa.RSAPrivateKey, rsa.RSAPublicKey)
_EC: tuple[type, type] = (ec.EllipticCurvePrivateKey, ec.EllipticCurvePublicKey)
_ED25519: tuple[type, type] = (ed25519.Ed25519PrivateKey, ed25519.Ed25519PublicKey)
# Maps each signing method to its private and public key types, or to None if it uses a shared secret.
METHODS: Final[dict[str, tuple[type, type] | None]] = {
    **dict.fromkeys(("HS256", "HS384", "HS512")),
    **dict.fromkeys(("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"), _RSA),
    **dict.fromkeys(("ES256", "ES384", "ES512"), _EC),
    "EdDSA": _ED25519,
}
_HASHES: Final = {
    "HS256": HMACAlgorithm.SHA256,
    "HS384": HMACAlgorithm.SHA384,
    "HS512": HMACAlgorithm.SHA512,
}


@dataclass(frozen=True, slots=True)
class Keys:
    """The keys for signing and verifying; `signing` is None on a member that only verifies."""

    signing: Any
    verifying: Any


class JwtTokens(Tokens):
    """Tokens with one signing method and one key. Verifying a token needs no state and no log entry.

    Disabling auth or changing a user increments the auth revision, which makes all tokens stale.
    """

    def __init__(self, method: str, keys: Keys, ttl_s: float, unix_clock: Callable[[], float]) -> None:
        self._method = method
        self._keys = keys
        self._ttl_s = ttl_s
        self._clock = unix_clock
        self._jws = jwt.PyJWS(algorithms=[method])
        if method in _HASHES:
            self._jws.unregister_algorithm(method)
            self._jws.register_algorithm(method, _AnySecret(_HASHES[method]))

    def new_token_prefix(self) -> str:
        """Return an empty prefix, because a signed token has no random part."""
        return ""

    def assign(self, username: str, revision: int, prefix: str, index: int, password_id: str = "") -> str:
        """Sign a token.

        Raises:
            VerifyOnlyKey: this member has no private key.
            TokenNotSigned: the key does not match the method.
        """
        if self._keys.signing is None:
            raise VerifyOnlyKey
        claims = {"exp": int(self._clock() + self._ttl_s), "revision": revision, "username": username}
        if password_id:
            claims[_PASSWORD_ID] = password_id
        payload = json.dumps(claims, separators=(",", ":")).encode()
        try:
            return self._jws.encode(payload, self._load(self._keys.signing), algorithm=self._method)
        except (jwt.PyJWTError, ValueError) as error:
            raise TokenNotSigned from error

    def identify(self, token: str, revision: int) -> AuthInfo | None:
        """Return a token's user and the revision at which it was signed, or None if the token is invalid."""
        claims = self._valid_claims(token)
        if claims is None:
            return None
        username = claims.get("username")
        signed_at = _number(claims.get("revision"))
        if not isinstance(username, str) or signed_at is None:
            return None
        return AuthInfo(username, max(int(signed_at), 0), str(claims.get(_PASSWORD_ID, "")))

    def seconds_left(self, token: str) -> float | None:
        claims = self._valid_claims(token)
        if claims is None:
            return 0
        expires_at = _number(claims.get("exp"))
        return None if expires_at is None else expires_at - self._clock()

    def _valid_claims(self, token: str) -> dict[str, Any] | None:
        try:
            payload = self._jws.decode(token, self._load(self._keys.verifying), algorithms=[self._method])
            claims = json.loads(payload)
        except jwt.PyJWTError, ValueError:  # ValueError: bad JSON or Unicode, or a key on the wrong curve
            return None
        return claims if isinstance(claims, dict) and self._is_valid_now(claims) else None

    def _load(self, key: Any) -> Any:
        """Return a key in the form that PyJWT expects.

        Loading refuses a key on the wrong curve, but etcd starts with one. So each use loads the key.
        """
        return jwt.Key.load(key, self._method, jws=self._jws)

    def _is_valid_now(self, claims: Mapping[str, Any]) -> bool:
        now = self._clock()
        if claims.get("exp") is not None:
            expires_at = _number(claims["exp"])
            if expires_at is None or now >= expires_at:
                return False
        if claims.get("nbf") is not None:
            begins_at = _number(claims["nbf"])
            return begins_at is not None and now >= begins_at
        return True


class _AnySecret(HMACAlgorithm):
    """An HMAC algorithm that accepts a secret of any form and length, as etcd does."""

    def prepare_key(self, key: str | bytes) -> bytes:
        return key if isinstance(key, bytes) else key.encode()

    def check_key_length(self, key: bytes) -> str | None:
        return None


def make_jwt_tokens(
    options: Mapping[str, str], parse_duration: Callable[[str], float], unix_clock: Callable[[], float]
) -> JwtTokens:
    """Create the token provider for `--auth-token=jwt,...`. Raises BadTokenOptions."""
    try:
        ttl_s = parse_duration(options.get("ttl") or TTL_DEFAULT)
        public = _read(options.get("pub-key"))
        private = _read(options.get("priv-key"))
    except (OSError, ValueError) as error:
        raise BadTokenOptions from error
    method = options.get("sign-method", "")
    if method not in METHODS:
        raise BadTokenOptions
    types = METHODS[method]
    if types is not None:
        keys = _key_pair(types, private, public)
    elif private:
        keys = Keys(private, private)
    else:
        raise BadTokenOptions(MISSING_KEY)
    return JwtTokens(method, keys, ttl_s, unix_clock)


def _read(path: str | None) -> bytes:
    if not path:
        return b""
    with Path(path).open("rb") as file:
        return read_small_file(file)


def _key_pair(types: tuple[type, type], private_pem: bytes, public_pem: bytes) -> Keys:
    try:
        private = serialization.load_pem_private_key(private_pem, None) if private_pem else None
        public = _public_key(public_pem) if public_pem else None
    except (ValueError, TypeError) as error:  # TypeError: the key is encrypted
        raise BadTokenOptions(f"auth: {error}") from error
    private_type, public_type = types
    if not isinstance(private, private_type | None) or not isinstance(public, public_type | None):
        raise BadTokenOptions("auth: the type of the keys does not match the signing method")
    if private is None:
        if public is None:
            raise BadTokenOptions(MISSING_KEY)
        return Keys(None, public)
    own: Any = private
    if public is not None and own.public_key() != public:
        raise BadTokenOptions(KEY_MISMATCH)
    return Keys(private, own.public_key())


def _public_key(pem: bytes) -> object:
    if b"BEGIN CERTIFICATE" in pem:
        return x509.load_pem_x509_certificate(pem).public_key()
    return serialization.load_pem_public_key(pem)


def _number(value: object) -> float | None:
    """Return the value of a claim if it is a finite number, otherwise None."""
    if isinstance(value, bool) or not isinstance(value, int | float):
        return None
    return value if isinstance(value, int) or math.isfinite(value) else None
