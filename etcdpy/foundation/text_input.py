"""Normalizes text from editors, shells and environment files: encodings, byte order marks and quotes."""

from __future__ import annotations

import codecs
import re
import sys
from typing import Final

BOM: Final = "\ufeff"
# Opening and closing quotes. Word processors and chat programs insert the curved ones.
QUOTES: Final = {'"': '"', "'": "'", "\u201c": "\u201d", "\u2018": "\u2019"}
_TRUE: Final = ("1", "t", "T", "TRUE", "true", "True")
_FALSE: Final = ("0", "f", "F", "FALSE", "false", "False")
# Notepad and PowerShell's `>` write UTF-16. Without a BOM, it is detected by the NUL bytes in ASCII text.
_WIDE_ENCODINGS: Final = (
    (re.escape(codecs.BOM_UTF32_LE) + b"|" + re.escape(codecs.BOM_UTF32_BE), "utf-32"),
    (re.escape(codecs.BOM_UTF16_LE) + b"|" + re.escape(codecs.BOM_UTF16_BE), "utf-16"),
    (rb"([^\0]\0){2}", "utf-16-le"),
    (rb"(\0[^\0]){2}", "utf-16-be"),
)


def wide_encoding(head: bytes) -> str | None:
    """Detect UTF-16 or UTF-32 from the first bytes of a text. Return the codec name, or None otherwise."""
    return next((name for pattern, name in _WIDE_ENCODINGS if re.match(pattern, head)), None)


def decode_text(data: bytes, errors: str = "strict") -> str:
    """Decode a file in UTF-8, UTF-16 or UTF-32, without its byte order mark. Raises UnicodeDecodeError."""
    return data.decode(wide_encoding(data) or "utf-8", errors).removeprefix(BOM)


def read_password_file(path: str) -> str:
    """Return the password in a file, without trailing newlines. Raises a ValueError that names the file."""
    try:
        with open(path, "rb") as file:
            text = decode_text(file.read())
    except OSError as error:
        raise ValueError(f"{path}: {error.strerror}") from error
    except UnicodeDecodeError:  # its message would quote the password
        raise ValueError(f"{path} is not UTF-8; save it in that encoding") from None
    password = re.sub(r"\r\n?", "\n", text).rstrip("\n")
    if not password:
        raise ValueError(f"{path} is empty")
    return password


def text_bytes(text: str) -> bytes:
    """Return the raw bytes of a command-line argument. `os.fsencode` would alter invalid bytes on Windows."""
    return text.encode(sys.getfilesystemencoding(), "surrogateescape")


def as_argument(text: str) -> str:
    """Re-decode UTF-8 text with the locale's encoding, as if it had been a command-line argument."""
    return text.encode("utf-8", "surrogateescape").decode(sys.getfilesystemencoding(), "surrogateescape")


def typed_text(argument: str) -> str:
    """Return the name or password that an argument or a variable spells.

    Scripts and environment files are UTF-8 in any locale, but a terminal uses the locale's encoding. UTF-8 is
    tried first, because other text is rarely valid in it. Bytes that fit neither remain surrogates.
    """
    data = text_bytes(argument)
    try:
        return data.decode()
    except UnicodeDecodeError:
        import locale  # rarely needed, and it would slow every command's start

        return data.decode(locale.getencoding(), "surrogateescape")


def unwrap(text: str) -> str:
    """Strip whitespace, a byte order mark and one pair of surrounding quotes from a value.

    When a shell reads an environment file with Windows line endings, each value keeps its CR. `docker run
    --env-file` and `cmd.exe` keep quotes.
    """
    text = text.removeprefix(BOM).strip()
    closing = QUOTES.get(text[:1])
    is_quoted = closing is not None and len(text) > 1 and text.find(closing, 1) == len(text) - 1
    return text[1:-1].strip() if is_quoted else text


def parse_bool(text: str) -> bool:
    """Parse a boolean like Go's `strconv.ParseBool`. Raises ValueError with the same message as Go."""
    if text not in _TRUE + _FALSE:
        raise ValueError(f'strconv.ParseBool: parsing "{text}": invalid syntax')
    return text in _TRUE


def split_list(text: str) -> tuple[str, ...]:
    """Split a comma-separated list, dropping spaces, empty items, and quotes around the list or its items."""
    return tuple(item for part in unwrap(text).split(",") if (item := unwrap(part)))
