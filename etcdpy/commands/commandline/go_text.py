"""Parses and prints numbers, quoted strings and JSON in the formats of Go's standard library.

etcdctl prints values with Go's `fmt`, `strconv` and `encoding/json`, and reports invalid numbers with
their error messages. Keys and values are bytes that need not be valid UTF-8; in text, invalid bytes are
represented by surrogates (Python's `surrogateescape`).
"""

import re
from contextlib import suppress
from typing import Final
lazy import base64

INT_MAX: Final = 2**63 - 1
UINT_MAX: Final = 2**64 - 1
ESCAPES: Final = {
    "\a": r"\a",
    "\b": r"\b",
    "\f": r"\f",
    "\n": r"\n",
    "\r": r"\r",
    "\t": r"\t",
    "\v": r"\v",
    "\\": r"\\",
    '"': r"\"",
}
UNESCAPES: Final = {escape[1]: letter for letter, escape in ESCAPES.items()}
DELETE: Final = 0x7F
# Surrogates that represent bytes that are not valid UTF-8.
INVALID_BYTES: Final = range(0xDC80, 0xDD00)
# The characters that Go's `strings` and `fmt` treat as whitespace. Python also includes U+001C to U+001F.
SPACES: Final = "\t\n\v\f\r \x85\xa0\u1680\u2028\u2029\u202f\u205f\u3000" + "".join(
    map(chr, range(0x2000, 0x200B))
)
# Matches a quoted or unquoted word. Go's regular expressions treat only these five characters as whitespace.
WORD: Final = re.compile(r""""(?:[^"\\]|\\.)*"|'[^']*'|[^'"\t\n\f\r ][^\t\n\f\r ]*""")
NUMERIC_ESCAPE: Final = re.compile(r"x[0-9a-fA-F]{2}|u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8}|[0-7]{3}")


def parse_int(text: str, base: int = 10) -> int:
    """Parse a signed 64-bit number. Raises ValueError with the message of `strconv.ParseInt`."""
    return _parse(text, base, "ParseInt", -INT_MAX - 1, INT_MAX)


def parse_uint(text: str, base: int = 10) -> int:
    """Parse an unsigned 64-bit number. Raises ValueError with the message of `strconv.ParseUint`."""
    return _parse(text, base, "ParseUint", 0, UINT_MAX)


def _parse(text: str, base: int, function: str, lowest: int, highest: int) -> int:
    context = f"strconv.{function}: parsing {quote(text)}"
    digits = text.removeprefix("-") if lowest else text
    digits = digits.removeprefix("+") if lowest and digits is text else digits
    if not digits.isascii() or not digits[:1].isalnum() or digits[-1:].isspace():
        raise ValueError(f"{context}: invalid syntax")
    if base != 0:
        # Go accepts underscores and prefixes such as 0x only with base 0, but Python always accepts them. To
        # make `int` reject both, replace the underscores and put a 0 in front of any prefix.
        digits = "0" + digits.replace("_", "!")
    if base == 0 and re.fullmatch(r"0[0-7]+", digits):
        digits = f"0o{digits}"
    try:
        number = int(digits, base)
    except ValueError:
        raise ValueError(f"{context}: invalid syntax") from None
    number = -number if text.startswith("-") else number
    if not lowest <= number <= highest:
        raise ValueError(f"{context}: value out of range")
    return number


def bool_text(value: bool) -> str:
    """Format a boolean as Go does."""
    return "true" if value else "false"


def quote(text: bytes | str) -> str:
    """Quote a string as Go's `%q` does."""
    letters = text.decode("utf-8", "surrogateescape") if isinstance(text, bytes) else text
    return f'"{"".join(map(_escape, letters))}"'


def _escape(letter: str) -> str:
    escape = ESCAPES.get(letter)
    if escape is not None:
        return escape
    if letter.isprintable():
        return letter
    number = ord(letter)
    if number in INVALID_BYTES:
        return f"\\x{number - 0xDC00:02x}"
    if number < 0x20 or number == DELETE:
        return f"\\x{number:02x}"
    return f"\\u{number:04x}" if number < 0x10000 else f"\\U{number:08x}"


def unquote(text: str) -> tuple[str, int]:
    """Decode the quoted string at the start of `text`. Return its value and its end position.

    Raises ValueError.
    """
    if text[:1] == "`":
        end = text.index("`", 1)
        return text[1:end], end + 1
    if text[:1] != '"':
        raise ValueError("expected quoted string")
    letters = bytearray()
    position = 1
    while True:
        letter = text[position : position + 1]
        if letter in ("", "\n"):
            raise ValueError("unexpected EOF")
        position += 1
        if letter == '"':
            return letters.decode("utf-8", "surrogateescape"), position
        if letter == "\\":
            encoded, position = _unescape(text, position)
            letters += encoded
        else:
            letters += letter.encode("utf-8", "surrogateescape")


def _unescape(text: str, position: int) -> tuple[bytes, int]:
    letter = text[position : position + 1]
    if letter in UNESCAPES:
        return UNESCAPES[letter].encode(), position + 1
    found = NUMERIC_ESCAPE.match(text, position)
    if found is not None:
        number = int(found[0][1:], 16) if letter in "xuU" else int(found[0], 8)
        with suppress(ValueError, OverflowError):  # too large, or a surrogate
            return chr(number).encode() if letter in "uU" else bytes((number,)), found.end()
    raise ValueError(f"bad escape in {quote(text)}")


def trim_space(text: str) -> str:
    """Remove spaces from both ends, as Go's `strings.TrimSpace` does."""
    return text.strip(SPACES)


def split_words(line: str) -> list[str]:
    """Split a line of interactive input into words, honouring quotes.

    Raises ValueError for an invalid escape.
    """
    words = []
    for word in WORD.findall(line):
        if word.startswith("'"):
            words.append(word[1:-1])
        elif word.startswith('"'):
            words.append(unquote(word)[0])
        else:
            words.append(word)
    return words


def json_text(value: object) -> str:
    """Encode a value as Go's `encoding/json` does: bytes in base64, `<`, `>` and `&` escaped."""
    match value:
        case None:
            return "null"
        case bool():
            return bool_text(value)
        case int():
            return str(value)
        case bytes():
            return f'"{base64.b64encode(value).decode()}"'
        case str():
            return f'"{"".join(map(_json_letter, value))}"'
        case dict():
            return "{" + ",".join(f'"{name}":{json_text(member)}' for name, member in value.items()) + "}"
        case list():
            return "[" + ",".join(map(json_text, value)) + "]"
        case _:
            raise TypeError(f"cannot encode {value!r} as JSON")


def _json_letter(letter: str) -> str:
    if letter in '"\\\b\f\n\r\t':
        return ESCAPES[letter]
    number = ord(letter)
    if number in INVALID_BYTES:
        return r"\ufffd"
    # Unlike Go, also escape C1 control characters, because terminals interpret them.
    is_control = number < 0x20 or 0x80 <= number < 0xA0
    return f"\\u{number:04x}" if is_control or letter in "<>&\u2028\u2029" else letter
