"""What the YAML and JSON forms of a dump share."""

from __future__ import annotations

import base64
from collections.abc import Iterable
from typing import Final

# The maps of a dump, `keys` and `base64_keys`, each with its names and values.
Fields = Iterable[tuple[str, Iterable[tuple[str, bytes]]]]

# The body of a character class: characters after U+007E that control a terminal, break or reorder a line, or
# are invisible. `str.isprintable` would make a dump depend on the Unicode version of Python.
HIDDEN: Final = "\x7f-\x9f\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb\ufffe\uffff"


def as_text(data: bytes) -> str | None:
    """Decode UTF-8. Return None for other bytes."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return None


def as_base64(data: bytes) -> str:
    """Encode bytes in one line of base64."""
    return base64.b64encode(data).decode()
