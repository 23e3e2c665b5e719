"""Matches host names as Go does: only ASCII case is ignored, and a wildcard must be the whole first label."""

import re
import string

_LOWER_CASE = str.maketrans(string.ascii_uppercase, string.ascii_lowercase)
_HOST = re.compile(r"\w[\w-]*(\.\w[\w-]*)*", re.ASCII)
# The C library parses up to four decimal, octal or hexadecimal numbers, such as 127.1, as an IP address.
_NUMBERS = re.compile(r"((\d+|0[xX][0-9a-fA-F]*)(\.|\Z))+", re.ASCII)


def lower_ascii(text: str) -> str:
    """Convert only A-Z to lower case. `str.lower` would also turn the Kelvin sign into `k`."""
    return text.translate(_LOWER_CASE)


def matches_host(pattern: str, host: str) -> bool:
    """Return whether a name in a certificate matches `host`. A malformed name needs an exact match."""
    pattern = lower_ascii(pattern)
    host = lower_ascii(host)
    name = host.removesuffix(".")
    if _HOST.fullmatch(name) and _HOST.fullmatch(pattern.removeprefix("*.")):
        return pattern in (name, "*." + name.partition(".")[2])
    return pattern == host and host not in ("", ".")


def is_host_name(name: str) -> bool:
    """Return whether the system resolver would look up `name` unchanged.

    The resolver truncates a name at a NUL byte, normalizes Unicode, and parses numbers as an IP address.
    """
    return _HOST.fullmatch(name.removesuffix(".")) is not None and _NUMBERS.fullmatch(name) is None
