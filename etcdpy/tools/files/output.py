"""What the YAML and JSON forms of a dump share."""

import base64
from collections.abc import Iterable

# The maps of a dump, `keys` and `base64_keys`, each with its names and values.
Fields = Iterable[tuple[str, Iterable[tuple[str, bytes]]]]


def as_text(data: bytes) -> str | None:
    """Decode UTF-8. Return None for other bytes."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return None


def as_base64(data: bytes) -> str:
    """Encode bytes in one line of base64."""
    return base64.b64encode(data).decode()
