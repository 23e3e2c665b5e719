"""Password hashing with bcrypt, compatible with etcd.

By design, hashing takes about fifty milliseconds of CPU time, so the hashing functions must run in a thread.
"""

from base64 import b64decode, b64encode
from hashlib import sha256
from typing import Final

lazy import bcrypt

from etcdpy.proto.names import encode_name
from etcdpy.state.auth.errors import NoPasswordUser, PasswordTooLong

PASSWORD_BYTES_MAX: Final = 72
COST_DEFAULT: Final = 10
COST_MIN = 4
COST_MAX = 31
# The bcrypt revision that Go writes. Hashes of all revisions can be verified.
_REVISION: Final = b"2a"
_SALT_AND_HASH_LETTERS: Final = 53
# A password that is set again needs a new hash, which ends its JWTs. But its streams must go on, and no other
# member sees the password. So the new salt begins with this word and an id of the password's first hash.
_REPEATED: Final = b"again"
_ORIGIN: Final = slice(7, 22)


def encode_password(password: str) -> bytes:
    """Return the password as bytes. Raises PasswordTooLong if bcrypt would truncate it."""
    data = password.encode()
    if len(data) > PASSWORD_BYTES_MAX:
        raise PasswordTooLong
    return data


def hash_password(password: bytes, cost: int, old: bytes = b"") -> bytes:
    """Return a new bcrypt hash of a password. If `old` is one too, both have the same `origin_of`."""
    salt = bytearray(bcrypt.gensalt(cost, _REVISION))
    is_affordable = old[4:6] <= b"%02d" % max(cost, COST_DEFAULT)  # a check at the highest cost takes days
    if old and is_affordable and password_matches(password.decode(), old):
        salt[_ORIGIN] = origin_of(old)
    return bcrypt.hashpw(password, bytes(salt))


def origin_of(hashed: bytes) -> bytes:
    """Return what stays the same in a user's hashes until the password changes."""
    if hashed[_ORIGIN].startswith(_REPEATED):
        return hashed[_ORIGIN]
    return _REPEATED + password_id(hashed)[:10].encode()


def password_matches(password: str, hashed: bytes) -> bool:
    """Return whether a password matches a hash.

    Only the first 72 bytes are compared, because older releases truncated longer passwords when hashing.
    """
    try:
        return bcrypt.checkpw(password.encode()[:PASSWORD_BYTES_MAX], hashed)
    except ValueError:  # the hash is malformed
        return False


def dummy_hash(cost: int) -> bytes:
    """Return a hash that matches no password, but takes as long to check as a real hash."""
    return b"$%b$%02d$" % (_REVISION, cost) + b"." * _SALT_AND_HASH_LETTERS


def password_id(hashed: bytes) -> str:
    """Return an id for a password hash. The id reveals nothing about the password, as the hash is salted."""
    return sha256(hashed).hexdigest()[:16]


def effective_cost(cost: int) -> int:
    """Return the value of `--bcrypt-cost`, or the default cost if the value is outside bcrypt's range."""
    return cost if COST_MIN <= cost <= COST_MAX else COST_DEFAULT


def encode_hash(hashed: bytes) -> str:
    """Encode a hash for the field `hashedPassword` of a log entry."""
    return b64encode(hashed).decode()


def decode_hash(password: str, hashed: str, cost: int) -> bytes:
    """Return the password hash from a log entry.

    Entries from etcd before 3.5 contain the plaintext password instead, which is hashed here.

    Raises:
        NoPasswordUser: the hash is not valid base64. etcd returns the same error.
    """
    if password and not hashed:
        return hash_password(encode_name(password)[:PASSWORD_BYTES_MAX], cost)
    try:
        return b64decode(hashed, validate=True)
    except ValueError:
        raise NoPasswordUser from None
