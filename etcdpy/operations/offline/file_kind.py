"""Identifies a file's type from its first bytes, and builds the errors for unusable database files."""

from typing import Final

from etcdpy.operations.invocation.errors import CommandError
from etcdpy.storage import bolt

HEAD_BYTES: Final = 512
MAGIC_OFFSET: Final = 16
LMDB_MAGIC: Final = (0xBEEFC0DE).to_bytes(4, "little")
# The first bytes of a bbolt file: the page header, followed by the magic number.
BBOLT_START: Final = bytes(8) + b"\x04" + bytes(7) + (0xED0CDAED).to_bytes(4, "little")
LMDB_START: Final = bytes(10) + b"\x08" + bytes(5) + LMDB_MAGIC

ENCRYPTED: Final = "it is encrypted; decrypt it first"
OTHER_FORMATS: Final = {
    b"age-encryption.org/": ENCRYPTED,
    b"-----BEGIN AGE ": ENCRYPTED,
    b"-----BEGIN PGP MESSAGE": ENCRYPTED,
    b"Salted__": ENCRYPTED,
    b"7z\xbc\xaf\x27\x1c": "it is a 7z archive; unpack it first",
    b"Rar!\x1a\x07": "it is a RAR archive; unpack it first",
    b"SQLite format 3\x00": "it is an SQLite database",
    b"\xff\xfe": "it is UTF-16 text, as PowerShell's `>` writes it",
}


def has_lmdb_magic(head: bytes) -> bool:
    return head.startswith(LMDB_MAGIC, MAGIC_OFFSET)


def explain_unreadable(name: str, head: bytes, reason: Exception) -> CommandError:
    """Return the error for a file that begins with `head` and could not be opened as a bbolt database."""
    if not head:
        return CommandError(f"invalid database: {name} is empty (0 bytes)")
    if isinstance(reason, bolt.TruncatedFile):
        return truncated(name, str(reason))
    if len(head) < HEAD_BYTES and head[: len(BBOLT_START)] in (
        BBOLT_START[: len(head)],
        LMDB_START[: len(head)],
    ):
        return truncated(name, f"it has only {len(head)} bytes")
    if bolt.is_database(head):
        return damaged(name, str(reason))
    for magic, text in OTHER_FORMATS.items():
        if head.startswith(magic):
            return foreign(name, text)
    if not any(head):
        return foreign(name, "it begins with zeros")
    is_text = all(byte >= ord(" ") or byte in b"\t\r\n" for byte in head)
    return foreign(name, "it contains text" if is_text else "its format is unknown")


def truncated(name: str, reason: str) -> CommandError:
    return CommandError(f"invalid database: {name} is truncated: {reason}")


def damaged(name: str, reason: str) -> CommandError:
    return CommandError(f"invalid database: {name} is damaged: {reason}")


def foreign(name: str, reason: str) -> CommandError:
    return CommandError(
        f"invalid database: {name} is a foreign file, not a snapshot or a database of etcd or etcdpy: "
        f"{reason}"
    )
