"""Escapes text from a cluster or an archive, so that it cannot inject terminal codes or fake lines."""

from typing import Final

# The body of a character class: characters after U+007E that control a terminal, break or reorder a line, or
# are invisible. `str.isprintable` would make a dump depend on the Unicode version of Python.
HIDDEN: Final = "\x7f-\x9f\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb\ufffe\uffff"
# The surrogates that `surrogateescape` uses for bytes that are not valid UTF-8.
_INVALID_BYTES: Final = range(0xDC80, 0xDD00)


def printable(text: str, *, keep: str = "") -> str:
    r"""Escape non-printable characters (as `\n`, `\x1b` or `\u202e`), except those in `keep`.

    Backslashes are not escaped, so the function is idempotent.
    """
    if text.isprintable():
        return text
    return "".join(
        character if character.isprintable() or character in keep else _escape(character)
        for character in text
    )


def _escape(letter: str) -> str:
    if ord(letter) in _INVALID_BYTES:
        return f"\\x{ord(letter) - 0xDC00:02x}"
    return letter.encode("unicode_escape").decode()
