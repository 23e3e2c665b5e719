"""Encodes and decodes user, role and member names, which may contain invalid UTF-8.

etcd 3.5 and 3.6 accept any bytes as a name. In memory, a name is a `str` decoded with the `surrogateescape`
error handler, so that encoding it returns the original bytes.
"""


def decode_name(data: bytes) -> str:
    """Decode the bytes of a name."""
    return data.decode("utf-8", "surrogateescape")


def encode_name(name: str) -> bytes:
    """Return the bytes from which a name was decoded."""
    return name.encode("utf-8", "surrogateescape")


def printable_name(name: str) -> str:
    """Return a name for responses and JSON, which need valid UTF-8. U+FFFD replaces invalid bytes."""
    return name if name.isascii() else encode_name(name).decode("utf-8", "replace")
