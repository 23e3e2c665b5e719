"""Password hashes: comparison, length limit, cost, and their form in the log."""

import bcrypt
import pytest

from etcdpy.state.auth import passwords
from etcdpy.state.auth.errors import NoPasswordUser, PasswordTooLong

pytestmark = pytest.mark.land


@pytest.mark.parametrize("password", ["", "p", "p\0q", "ключ", "x" * 72])
def test_password_matches_its_hash(password: str) -> None:
    hashed = passwords.hash_password(passwords.encode_password(password), 4)
    assert hashed.startswith(b"$2a$04$")
    assert passwords.password_matches(password, hashed)
    assert not passwords.password_matches(password[:-1] if password else "x", hashed)


def test_long_passwords_are_refused_when_set_and_truncated_when_compared() -> None:
    with pytest.raises(PasswordTooLong):
        passwords.encode_password("x" * 73)
    with pytest.raises(PasswordTooLong):
        passwords.encode_password("ы" * 37)
    hashed = passwords.hash_password(b"x" * 72, 4)
    assert passwords.password_matches("x" * 100, hashed)


@pytest.mark.parametrize("stored", [b"", b"junk", b"$2a$04$short"])
def test_invalid_hash_matches_no_password(stored: bytes) -> None:
    assert not passwords.password_matches("", stored)


@pytest.mark.parametrize("cost", [4, 10])
def test_dummy_hash_takes_as_long_as_a_real_one(cost: int) -> None:
    hashed = passwords.dummy_hash(cost)
    # `checkpw` raises for an invalid hash. Its duration depends only on the cost.
    assert not bcrypt.checkpw(b"", hashed)
    assert hashed[:7] == passwords.hash_password(b"", cost)[:7]


@pytest.mark.parametrize(
    ("given", "used"), [(4, 4), (10, 10), (31, 31), (3, 10), (32, 10), (0, 10), (-1, 10)]
)
def test_unsupported_cost_is_replaced_by_the_default(given: int, used: int) -> None:
    assert passwords.effective_cost(given) == used


def test_hash_is_decoded_from_a_log_entry() -> None:
    hashed = passwords.hash_password(b"pw", 4)
    assert passwords.decode_hash("", passwords.encode_hash(hashed), 4) == hashed
    assert passwords.decode_hash("", "", 4) == b""
    # Entries of releases before 3.5 contain the password itself.
    assert passwords.password_matches("old", passwords.decode_hash("old", "", 4))
    with pytest.raises(NoPasswordUser):
        passwords.decode_hash("", "no base64!", 4)
