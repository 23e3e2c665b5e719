"""Formats a dump as `json.dumps(indent=2, ensure_ascii=False)` would, but entry by entry."""

import json
import re
from collections.abc import Iterator
from typing import Final

from etcdpy.foundation.escaping import HIDDEN
from etcdpy.tools.files.output import Fields, as_base64, as_text

_HIDDEN: Final = re.compile(f"[{HIDDEN}]")
_ENCODER: Final = json.JSONEncoder(ensure_ascii=False)


def json_parts(prefix: bytes, fields: Fields) -> Iterator[str]:
    """Yield the parts of the text."""
    yield f'{{\n  "prefix": {_value(prefix, "  ")}'
    for field, entries in fields:
        yield f',\n  "{field}": {{'
        comma = ""
        for name, value in entries:
            yield f"{comma}\n    {_ENCODER.encode(name)}: {_value(value, '    ')}"
            comma = ","
        yield "\n  }" if comma else "}"
    yield "\n}\n"


def escape_for_terminal(part: str) -> str:
    """Return equivalent JSON without the control characters that JSON allows in a string."""
    return _HIDDEN.sub(lambda found: f"\\u{ord(found[0]):04x}", part)


def _value(data: bytes, indent: str) -> str:
    text = as_text(data)
    if text is None:
        return f'{{\n{indent}  "base64": "{as_base64(data)}"\n{indent}}}'
    return _ENCODER.encode(text)
