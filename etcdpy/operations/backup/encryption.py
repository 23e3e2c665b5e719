"""Encryption with age, through `pyrage`. Members hold only recipients, which are public keys.

Only the streaming functions of `pyrage` are used, because its other functions hold the GIL until they return.
"""

from collections.abc import Callable, Iterable
from typing import Any, Final
lazy from pathlib import Path

from etcdpy.foundation.escaping import printable
from etcdpy.foundation.text_input import decode_text, split_list
from etcdpy.operations.backup.errors import SettingError, WrongKeyError
from etcdpy.operations.backup.location import import_extra

PRIVATE_PREFIX: Final = "AGE-SECRET-KEY-"
IDENTITY_BYTES_MAX: Final = 1 << 20


class Recipients:
    """The public keys for which files are encrypted. Falsy if there are none. Raises SettingError."""

    def __init__(self, texts: Iterable[str] = ()) -> None:
        # An empty string, for example from an unset variable, must not disable encryption.
        items = [item for text in texts for item in split_list(text) or [""]]
        self._keys = [_parse_recipient(item, number) for number, item in enumerate(items, 1)]
        self.names: tuple[str, ...] = tuple(sorted({str(key) for key in self._keys}))

    def __bool__(self) -> bool:
        return bool(self._keys)

    def encrypt(self, pieces: Iterable[bytes], write: Callable[[bytes], object]) -> None:
        """Encrypt `pieces`, and pass the resulting age file to `write`."""
        _Streams(pieces, write).run(_pyrage().encrypt_io, self._keys)


class Identities:
    """The private keys that decrypt files. Falsy if there are none. Raises SettingError."""

    def __init__(self, texts: Iterable[str] = ()) -> None:
        self._keys = [key for text in texts for key in _parse_identities(text, "the identity")]

    @classmethod
    def from_files(cls, paths: Iterable[Path]) -> Identities:
        """Read identity files in the format of `age-keygen`."""
        identities = cls()
        for path in paths:
            identities.add(_read_identity_file(path), f"the identity file {path}")
        return identities

    def add(self, text: str, source: str) -> None:
        """Add the keys in a text. Errors name `source` as its origin."""
        self._keys += _parse_identities(text, source)

    def __bool__(self) -> bool:
        return bool(self._keys)

    def check(self, name: str, recipients: Iterable[str]) -> None:
        """Raise WrongKeyError unless at least one key matches a recipient of the file."""
        wanted = sorted(map(printable, recipients))
        own = [str(key.to_public()) for key in self._keys]
        if not set(own).intersection(wanted):
            given = (
                f"the given identities belong to {', '.join(own)}" if own else "give its key with --identity"
            )
            raise WrongKeyError(f"{name} is encrypted for {', '.join(wanted)}; {given}")

    def decrypt(self, pieces: Iterable[bytes], write: Callable[[bytes], object]) -> None:
        """Pass the content of an age file to `write`. Raises ValueError if it cannot be decrypted."""
        _Streams(pieces, write).run(_pyrage().decrypt_io, self._keys)


class _Streams:
    """The input and output stream for `pyrage`. Keeps exceptions, because `pyrage` turns them into text."""

    def __init__(self, pieces: Iterable[bytes], write: Callable[[bytes], object]) -> None:
        self._pieces = filter(None, pieces)
        self._rest = memoryview(b"")
        self._write = write
        self._error: BaseException | None = None

    def run(self, function: Callable[[object, object, list[Any]], None], keys: list[Any]) -> None:
        try:
            function(self, self, keys)
        except (OSError, _pyrage().DecryptError, _pyrage().EncryptError) as error:
            if self._error is None:
                raise ValueError(str(error)) from error
        if self._error is not None:  # `pyrage` ignores an error in the last write
            raise self._error

    def read(self, size: int) -> bytes:
        try:
            self._rest = self._rest or memoryview(next(self._pieces, b""))
        except BaseException as error:
            self._error = self._error or error
            raise
        piece = self._rest[:size]
        self._rest = self._rest[size:]
        return bytes(piece)

    def write(self, data: bytes) -> int:
        if self._error is not None:
            raise self._error
        try:
            self._write(data)
        except BaseException as error:
            self._error = error
            raise
        return len(data)

    def flush(self) -> None:
        """Do nothing: there is no buffer."""


def _pyrage() -> Any:
    return import_extra("pyrage", "an encrypted backup")


def _parse_recipient(text: str, number: int) -> Any:
    """Parse a public key. Errors do not quote the text, because it may be a private key."""
    if PRIVATE_PREFIX in text.upper():
        raise SettingError(
            f"backup recipient {number} is a private key; members need only the public one, "
            "which `age-keygen -y FILE` prints"
        )
    try:
        return _pyrage().x25519.Recipient.from_str(text)
    except _pyrage().RecipientError:
        problem = (
            "has a wrong, missing or extra character"
            if text.startswith("age1")
            else "is not a public age key"
        )
        raise SettingError(
            f"backup recipient {number} {problem}: expected age1 and 58 more characters"
        ) from None


def _read_identity_file(path: Path) -> str:
    if PRIVATE_PREFIX in str(path).upper():
        raise SettingError("--identity takes the name of a file, not the key itself")
    try:
        with path.open("rb") as file:
            return decode_text(file.read(IDENTITY_BYTES_MAX), "replace")
    except OSError as error:
        raise SettingError(
            f"cannot read the identity file {path}: {(error.strerror or '').lower()}"
        ) from error


def _parse_identities(text: str, source: str) -> list[Any]:
    """Parse private keys. Errors do not quote a line, because it may hold most of a private key."""
    if text.lstrip().startswith(("age-encryption.org/", "-----BEGIN AGE ENCRYPTED")):
        raise SettingError(
            f"{source} is encrypted; decrypt it first, for example with --identity <(age -d FILE)"
        )
    keys = []
    for number, line in enumerate(map(str.strip, text.splitlines()), 1):
        if not line or line.startswith(("#", "Public key: ")):  # `age-keygen 2>&1` adds "Public key"
            continue
        try:
            keys.append(_pyrage().x25519.Identity.from_str(line))
        except _pyrage().IdentityError:
            kind = "a public key" if line.startswith("age1") else "not a valid private age key"
            raise SettingError(
                f"line {number} of {source} is {kind}: expected {PRIVATE_PREFIX}1..."
            ) from None
    if not keys:
        raise SettingError(f"{source} contains no key")
    return keys
