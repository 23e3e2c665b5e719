"""Keys as text that is safe to show."""

from __future__ import annotations


def key_label(key: bytes) -> str:
    r"""Return a key as one line. Backslashes and bytes that cannot be shown are written like `\x00`."""
    return "".join(map(_escape, key.decode("utf-8", "surrogateescape")))


def _escape(letter: str) -> str:
    if letter.isprintable() and letter != "\\":
        return letter
    return "".join(f"\\x{byte:02x}" for byte in letter.encode("utf-8", "surrogateescape"))
