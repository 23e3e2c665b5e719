"""Compares host names as Go does: only ASCII letters have a case, and a wildcard is one whole first label."""

from __future__ import annotations

import re
import string

_LOWER_CASE = str.maketrans(string.ascii_uppercase, string.ascii_lowercase)
_HOST = re.compile(r"\w[\w-]*(\.\w[\w-]*)*", re.ASCII)
# The C library takes up to four decimal, octal or hexadecimal numbers for an address, such as 127.1.
_NUMBERS = re.compile(r"((\d+|0[xX][0-9a-fA-F]*)(\.|\Z))+", re.ASCII)


def lower_ascii(text: str) -> str:
    """Return a text with A to Z in lower case. `str.lower` would also turn the Kelvin sign into `k`."""
    return text.translate(_LOWER_CASE)


def matches_host(pattern: str, host: str) -> bool:
    """Return whether a name in a certificate stands for a host. Malformed names match only literally."""
    pattern, host = lower_ascii(pattern), lower_ascii(host)
    name = host.removesuffix(".")
    if _HOST.fullmatch(name) and _HOST.fullmatch(pattern.removeprefix("*.")):
        return pattern in (name, "*." + name.partition(".")[2])
    return pattern == host and host not in ("", ".")


def is_host_name(name: str) -> bool:
    """Return whether the system's resolver would look up exactly this name.

    It ends a name at a zero byte, folds Unicode, and reads numbers as an address.
    """
    return _HOST.fullmatch(name.removesuffix(".")) is not None and _NUMBERS.fullmatch(name) is None
