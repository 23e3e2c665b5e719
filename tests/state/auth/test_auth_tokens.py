"""Simple tokens and JWT: identification of users, expiry, and the options of `--auth-token`."""

import base64
import hmac
import json
from typing import TYPE_CHECKING, Any

import jwt
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from etcdpy.config.value_types import parse_duration
from etcdpy.state.auth import AuthInfo, make_tokens
from etcdpy.state.auth.errors import AuthFailed, BadTokenOptions, TokenNotSigned, VerifyOnlyKey
from etcdpy.state.auth.jwt_tokens import METHODS
from etcdpy.state.auth.tokens import SimpleTokens
from tests.support.pki import Authority

if TYPE_CHECKING:
    from pathlib import Path

    from etcdpy.state.auth import Tokens


class Clock:
    def __init__(self, now: float = 1_000_000.0) -> None:
        self.now = now

    def __call__(self) -> float:
        return self.now


def create_tokens(text: str, clock: Clock | None = None, ttl_s: float = 300) -> Tokens:
    clock = clock or Clock()
    return make_tokens(text, ttl_s, clock=clock, unix_clock=clock, parse_duration=parse_duration)


# Simple tokens.


def simple_tokens(clock: Clock, ttl_s: float = 10) -> SimpleTokens:
    tokens = SimpleTokens(ttl_s, clock)
    tokens.enable()
    return tokens


def test_simple_token_consists_of_prefix_and_index() -> None:
    tokens = simple_tokens(Clock())
    prefix = tokens.new_token_prefix()
    assert len(prefix) == 16
    assert prefix.isalpha()
    assert prefix.isascii()
    token = tokens.assign("ann", 7, prefix, 42)
    assert token == f"{prefix}.41", "etcd uses the index before the entry"
    assert tokens.identify(token, 9) == AuthInfo("ann", 9), "the revision is the current one"
    assert tokens.identify(f"{prefix}.42", 9) == AuthInfo("ann", 9)
    for other in (prefix, f"{prefix}.", f"{prefix}.40", f"{prefix}.43", f"{prefix}.041", f"other.{41}"):
        assert tokens.identify(other, 9) is None


def test_unknown_token_requires_the_entry_after_its_index() -> None:
    tokens = simple_tokens(Clock())
    assert tokens.required_index("word.41") == 42
    token = tokens.assign("ann", 7, "word", 42)
    assert tokens.required_index(token) == 0, "a known token requires no entry"
    assert tokens.required_index("word.42") == 0, "this is its form in etcd up to 3.5.2"


@pytest.mark.parametrize("token", ["", "a", "a.b", "a.1.2", "a.-1", "a.1e3", "a.٣", "a. 1", "a.1_0"])
def test_malformed_token_requires_no_entry(token: str) -> None:
    tokens = simple_tokens(Clock())
    assert tokens.required_index(token) == 0
    assert tokens.identify(token, 1) is None


def test_required_index_is_limited_to_64_bits() -> None:
    assert simple_tokens(Clock()).required_index("a." + "9" * 5000) == 2**64 - 1


def test_simple_token_expires_when_it_is_not_used() -> None:
    clock = Clock()
    tokens = simple_tokens(clock, ttl_s=10)
    used, unused = (tokens.assign("ann", 1, prefix, 1) for prefix in ("used", "unused"))
    for _ in range(5):
        clock.now += 8
        assert tokens.identify(used, 1) is not None
    assert tokens.identify(unused, 1) is None
    clock.now += 10.1
    assert tokens.identify(used, 1) is None
    assert tokens.identify(used, 1) is None, "it stays invalid"


def test_expired_tokens_are_removed() -> None:
    clock = Clock()
    tokens = simple_tokens(clock, ttl_s=10)
    for number in range(100):
        clock.now += 1
        tokens.assign("ann", 1, f"w{number}", number)
    assert len(tokens) <= 2 * 12, "each has two forms"


def test_tokens_of_one_user_or_of_all_are_invalidated() -> None:
    tokens = simple_tokens(Clock())
    anns, bobs = tokens.assign("ann", 1, "a", 1), tokens.assign("bob", 1, "b", 2)
    tokens.invalidate_user("ann")
    assert tokens.identify(anns, 1) is None
    assert tokens.identify(bobs, 1) == AuthInfo("bob", 1)
    tokens.disable()
    assert tokens.identify(bobs, 1) is None
    assert tokens.identify(tokens.assign("bob", 1, "c", 3), 1) is None, (
        "no tokens are stored while auth is disabled"
    )


def test_user_can_be_deleted_after_auth_was_disabled() -> None:
    tokens = simple_tokens(Clock())
    tokens.assign("ann", 1, "a", 1)
    tokens.disable()
    tokens.enable()
    token = tokens.assign("ann", 1, "b", 2)
    tokens.invalidate_user("ann")
    assert tokens.identify(token, 1) is None


def test_login_removes_the_last_expired_token_of_another_user() -> None:
    clock = Clock()
    tokens = simple_tokens(clock, ttl_s=10)
    tokens.assign("ann", 1, "a", 1)
    clock.now += 11
    tokens.assign("bob", 1, "b", 2)
    assert len(tokens) == 2, "bob's token has two forms"


def test_ttl_of_zero_means_five_minutes() -> None:
    clock = Clock()
    tokens = simple_tokens(clock, ttl_s=0)
    used, unused = (tokens.assign("ann", 1, prefix, 1) for prefix in ("used", "unused"))
    clock.now += 300
    assert tokens.identify(used, 1) is not None
    clock.now += 1
    assert tokens.identify(unused, 1) is None


def test_empty_flag_disables_tokens() -> None:
    tokens = create_tokens("")
    with pytest.raises(AuthFailed):
        tokens.new_token_prefix()
    with pytest.raises(AuthFailed):
        tokens.assign("ann", 1, "prefix", 1)
    assert tokens.identify("anything.1", 1) is None


# JWT.


def pem(key: Any) -> bytes:
    return bytes(
        key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
    )


def public_pem(key: Any) -> bytes:
    return bytes(
        key.public_key().public_bytes(
            serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
        )
    )


RSA_KEY = rsa.generate_private_key(65537, 2048)
CURVES: dict[str, ec.EllipticCurve] = {
    "ES256": ec.SECP256R1(),
    "ES384": ec.SECP384R1(),
    "ES512": ec.SECP521R1(),
}


def key_of(method: str) -> Any:
    if method in CURVES:
        return ec.generate_private_key(CURVES[method])
    return ed25519.Ed25519PrivateKey.generate() if method == "EdDSA" else RSA_KEY


def signed_token(claims: dict[str, Any], key: Any, method: str) -> str:
    """Sign a token without etcdpy. PyJWT has `Key` from 2.16 on, and deprecates raw keys."""
    return jwt.encode(claims, jwt.Key.load(key, method) if hasattr(jwt, "Key") else key, method)


def jwt_flag(directory: Path, method: str, key: Any, *, private: bool = True, public: bool = True) -> str:
    text = f"jwt,sign-method={method},ttl=1h"
    if key is None:
        (directory / "secret").write_bytes(b"not long")
        return f"{text},priv-key={directory / 'secret'}"
    (directory / "key.pem").write_bytes(pem(key))
    (directory / "pub.pem").write_bytes(public_pem(key))
    text += f",priv-key={directory / 'key.pem'}" if private else ""
    return text + (f",pub-key={directory / 'pub.pem'}" if public else "")


@pytest.mark.land
@pytest.mark.parametrize("method", METHODS)
def test_signed_token_contains_user_revision_and_expiry(tmp_path: Path, method: str) -> None:
    clock = Clock()
    key = None if METHODS[method] is None else key_of(method)
    flag = jwt_flag(tmp_path, method, key)
    tokens = create_tokens(flag, clock)
    assert tokens.new_token_prefix() == ""
    token = tokens.assign("ann", 7, "", 42)
    assert tokens.identify(token, 99) == AuthInfo("ann", 7)
    header, payload = (json.loads(base64.urlsafe_b64decode(part + "==")) for part in token.split(".")[:2])
    assert header == {"alg": method, "typ": "JWT"}
    assert payload == {"username": "ann", "revision": 7, "exp": 1_003_600}
    assert create_tokens(flag, clock).identify(token, 1) == AuthInfo("ann", 7), "another member accepts it"
    clock.now += 3600
    assert tokens.identify(token, 1) is None


@pytest.mark.parametrize("method", ["RS256", "ES256", "EdDSA"])
def test_member_with_a_public_key_verifies_but_does_not_sign(tmp_path: Path, method: str) -> None:
    key = key_of(method)
    token = create_tokens(jwt_flag(tmp_path, method, key, public=False)).assign("ann", 7, "", 1)
    verifying = create_tokens(jwt_flag(tmp_path, method, key, private=False))
    assert verifying.identify(token, 1) == AuthInfo("ann", 7)
    with pytest.raises(VerifyOnlyKey):
        verifying.assign("ann", 7, "", 1)


def test_key_of_another_curve_is_refused(tmp_path: Path) -> None:
    tokens = create_tokens(jwt_flag(tmp_path, "ES384", key_of("ES256")))
    with pytest.raises(TokenNotSigned, match="key is invalid"):
        tokens.assign("ann", 1, "", 1)
    token = signed_token({"username": "ann", "revision": 1}, key_of("ES384"), "ES384")
    assert tokens.identify(token, 1) is None


def test_forged_tokens_are_refused(tmp_path: Path) -> None:
    tokens = create_tokens(jwt_flag(tmp_path, "RS256", RSA_KEY))
    good = {"username": "ann", "revision": 7}
    assert tokens.identify(signed_token(good, RSA_KEY, "RS256"), 1) == AuthInfo("ann", 7)
    forged = [
        signed_token(good, rsa.generate_private_key(65537, 2048), "RS256"),
        signed_token(good, RSA_KEY, "RS512"),
        signed_token(good, RSA_KEY, "PS256"),
        jwt.encode(good, None, "none"),
        # An HMAC with the public key as its secret.
        hmac_token(good, public_pem(RSA_KEY)),
        "",
        "a.b.c",
        "\ud800.\ud800.\ud800",
        signed_token(good, RSA_KEY, "RS256")[:-4] + "AAAA",
    ]
    for token in forged:
        assert tokens.identify(token, 1) is None, token


def hmac_token(claims: dict[str, Any], secret: bytes) -> str:
    parts = [json.dumps(part).encode() for part in ({"alg": "HS256", "typ": "JWT"}, claims)]
    signed = b".".join(base64.urlsafe_b64encode(part).rstrip(b"=") for part in parts)
    signature = base64.urlsafe_b64encode(hmac.digest(secret, signed, "sha256")).rstrip(b"=")
    return (signed + b"." + signature).decode()


@pytest.mark.land
@pytest.mark.parametrize(
    "claims",
    [
        {},
        {"username": "ann"},
        {"revision": 1},
        {"username": 5, "revision": 1},
        {"username": "ann", "revision": "1"},
        {"username": "ann", "revision": True},
        {"username": "ann", "revision": 1, "exp": 999_999},
        {"username": "ann", "revision": 1, "exp": "soon"},
        {"username": "ann", "revision": 1, "nbf": 1_000_001},
        {"username": "ann", "revision": float("inf")},
        {"username": "ann", "revision": float("nan")},
    ],
)
def test_token_with_invalid_claims_is_refused(tmp_path: Path, claims: dict[str, Any]) -> None:
    tokens = create_tokens(jwt_flag(tmp_path, "RS256", RSA_KEY))
    assert tokens.identify(signed_token(claims, RSA_KEY, "RS256"), 1) is None


def test_additional_claims_are_ignored(tmp_path: Path) -> None:
    tokens = create_tokens(jwt_flag(tmp_path, "RS256", RSA_KEY))
    claims = {
        "username": "ann",
        "revision": 3.0,
        "nbf": 1_000_000,
        "iat": 2_000_000_000,
        "aud": "x",
        "more": [1],
    }
    assert tokens.identify(signed_token(claims, RSA_KEY, "RS256"), 1) == AuthInfo("ann", 3)


# Options.


def test_traditional_pem_keys_and_certificates_are_accepted(tmp_path: Path) -> None:
    """A certificate can be given instead of a public key."""
    identity = Authority(tmp_path / "ca").rsa_server()
    flag = f"jwt,sign-method=RS256,priv-key={identity.key},pub-key={identity.cert}"
    token = create_tokens(flag).assign("ann", 1, "", 1)
    assert create_tokens(f"jwt,sign-method=RS256,pub-key={identity.cert}").identify(token, 1) is not None
    old = RSA_KEY.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.TraditionalOpenSSL,
        serialization.NoEncryption(),
    )
    (tmp_path / "old.pem").write_bytes(old)
    assert create_tokens(f"jwt,sign-method=PS512,priv-key={tmp_path / 'old.pem'}").assign("ann", 1, "", 1)


@pytest.mark.release
@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("foo", "auth: invalid auth options"),
        ("simple,x", "auth: invalid auth options"),
        ("jwt", "auth: invalid auth options"),
        ("jwt,sign-method=none", "auth: invalid auth options"),
        ("jwt,sign-method=HS256", "auth: missing key data"),
        ("jwt,sign-method=RS256", "auth: missing key data"),
        ("jwt,sign-method=ES256", "auth: missing key data"),
        ("jwt,sign-method=RS256,sign-method=RS256", "auth: invalid auth options"),
        ("jwt,sign-method=RS256,pub-key=/nowhere", "auth: invalid auth options"),
        ("jwt,sign-method=HS256,priv-key={key},ttl=5", "auth: invalid auth options"),
        ("jwt,sign-method=HS256,priv-key={key}=x", "auth: invalid auth options"),
        ("jwt,sign-method=RS256,priv-key={key},pub-key={other}", "auth: public and private keys don't match"),
        ("jwt,sign-method=ES256,priv-key={key}", "type of the keys does not match"),
        ("jwt,sign-method=EdDSA,pub-key={other}", "type of the keys does not match"),
        ("jwt,sign-method=RS256,priv-key={junk}", "auth: "),
        ("jwt,sign-method=RS256,priv-key={other}", "auth: "),
    ],
)
def test_invalid_options_are_refused(tmp_path: Path, text: str, message: str) -> None:
    (tmp_path / "key").write_bytes(pem(RSA_KEY))
    (tmp_path / "other").write_bytes(public_pem(rsa.generate_private_key(65537, 2048)))
    (tmp_path / "junk").write_bytes(b"junk")
    names = {name: tmp_path / name for name in ("key", "other", "junk")}
    with pytest.raises(BadTokenOptions, match=message):
        create_tokens(text.format(**names))


def test_unknown_options_are_ignored(tmp_path: Path) -> None:
    (tmp_path / "key").write_bytes(b"secret")
    tokens = create_tokens(f"jwt,sign-method=HS256,priv-key={tmp_path / 'key'},colour=red")
    assert tokens.assign("a", 1, "", 1)
    assert create_tokens("simple,colour=red").new_token_prefix()
