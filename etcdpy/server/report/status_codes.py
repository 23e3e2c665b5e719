"""The codes that end etcdpy's own errors in a StatusResponse, so that programs need not match their texts."""

import re
from enum import StrEnum
from typing import Final

_SUFFIX: Final = re.compile(r" \[([a-z0-9-]+)\]\Z")


class StatusCode(StrEnum):
    """What is wrong with a member's database. A released code never changes."""

    DAMAGED = "damaged-database"
    DIFFERS = "different-data"
    STALLED = "flush-stalled"


def with_code(text: str, code: StatusCode) -> str:
    """Append a code to the text of a status error."""
    return f"{text} [{code}]"


def code_of(error: str) -> str:
    """Return the code of an error, or "" if it has none."""
    found = _SUFFIX.search(error)
    return found[1] if found else ""
