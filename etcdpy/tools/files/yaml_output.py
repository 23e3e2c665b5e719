"""Formats a dump as YAML in which each line of a value has a line of its own.

PyYAML's emitter does not do that: it puts a value with a tab or a trailing space in quotes, as one folded
string. Other programs that read a dump get strings too, because text such as `no` or `010` is quoted.
"""

import re
from collections.abc import Iterator
from typing import Final

from etcdpy.foundation.escaping import HIDDEN
from etcdpy.tools.files.output import Fields, as_base64, as_text

# Truncated YAML is usually valid, so `apply` demands the second mark in a file that has the first. Other
# readers skip them as comments. The lines of a value are indented, so none can be taken for a mark.
BEGIN_MARK: Final = "# etcdpyctl dump"
END_MARK: Final = "# end of dump"
# YAML looks only 1,024 characters ahead for the colon. A longer name needs the form with `?`.
_NAME_BYTES_MAX: Final = 1000
_INDENT: Final = "    "
_PLAIN: Final = re.compile(f"[A-Za-z_/\xc0-\u1fff\u3040-\ud7ff][^\0-\x1f{HIDDEN}]*")
_OTHER_TYPES: Final = frozenset(("y", "n", "yes", "no", "true", "false", "on", "off", "null"))
_NOT_IN_BLOCK: Final = re.compile(f"[\0-\x08\x0b-\x1f{HIDDEN}]")
_NOT_IN_SINGLE_QUOTES: Final = re.compile(f"[\0-\x08\n-\x1f{HIDDEN}]")
_ESCAPED: Final = re.compile(f'[\0-\x1f"\\\\{HIDDEN}]')
_ESCAPES: Final = {"\0": "\\0", "\t": "\\t", "\n": "\\n", "\r": "\\r", '"': '\\"', "\\": "\\\\"}
_LINE: Final = re.compile(r"[^\n]*\n|[^\n]+")


def yaml_parts(prefix: bytes, fields: Fields) -> Iterator[str]:
    """Yield the parts of the text."""
    yield begin_line(BEGIN_MARK)
    yield f"prefix: {yaml_line(prefix)}\n"
    for field, entries in fields:
        yield f"{field}:"
        start = "\n"
        for name, value in entries:
            yield f"{start}  {yaml_name(name)}: {_value(value)}\n"
            start = ""
        if start:
            yield " {}\n"
    yield f"{END_MARK}\n"


def begin_line(mark: str) -> str:
    """Return the first line of a dump."""
    return f"{mark}; keep the last line, which shows that the file is complete\n"


def yaml_line(data: bytes) -> str:
    """Format bytes as a value in one line."""
    text = as_text(data)
    return _binary(data) if text is None else _one_line(text)


def yaml_name(name: str) -> str:
    """Format a name in a map that is indented by two spaces."""
    text = _one_line(name)
    return text if len(text.encode()) <= _NAME_BYTES_MAX else f"? {text}\n  "


def _value(data: bytes) -> str:
    text = as_text(data)
    if text is None:
        return _binary(data)
    if "\n" not in text or not text.strip("\n"):
        return _one_line(text)
    return _quoted_lines(text) if _NOT_IN_BLOCK.search(text) else _block(text)


def _binary(data: bytes) -> str:
    return f"{{base64: {_one_line(as_base64(data))}}}"


def _one_line(text: str) -> str:
    is_plain = (
        _PLAIN.fullmatch(text)
        and not (text[-1].isspace() or text[-1] == ":" or ": " in text or " #" in text)
        and text.lower() not in _OTHER_TYPES
    )
    if is_plain:
        return text
    if ('"' in text or "\\" in text) and not _NOT_IN_SINGLE_QUOTES.search(text):
        return "'" + text.replace("'", "''") + "'"
    return f'"{_escape(text)}"'


def _block(text: str) -> str:
    # If the text begins with whitespace, YAML would take that for indentation. So state the indentation.
    indentation = "2" if text.lstrip("\n")[0] in " \t" else ""
    ending = "+" if text.endswith("\n\n") else "" if text.endswith("\n") else "-"
    lines = (_INDENT + line if line else "" for line in text.removesuffix("\n").split("\n"))
    return f"|{indentation}{ending}\n" + "\n".join(lines)


def _quoted_lines(text: str) -> str:
    """Format lines that a block cannot hold, such as those that end with CRLF."""
    lines = map(_escape, _LINE.findall(text))
    # YAML drops the spaces at the start of a continued line, unless the first one is escaped.
    protected = ("\\" + line if line.startswith(" ") else line for line in lines)
    return '"' + "".join(f"\\\n{_INDENT}{line}" for line in protected) + '"'


def _escape(text: str) -> str:
    return _ESCAPED.sub(_escape_letter, text)


def _escape_letter(found: re.Match[str]) -> str:
    number = ord(found[0])
    return _ESCAPES.get(found[0]) or (f"\\x{number:02x}" if number < 0x80 else f"\\u{number:04x}")
