"""Validates timeouts and TTLs, so that an invalid argument raises a clear error at the call site."""

import math
import threading
from typing import SupportsFloat, SupportsIndex


def checked_timeout(seconds: object) -> float | None:
    """Return a timeout in seconds, or None for no limit. Raises TypeError or ValueError.

    A negative timeout is valid and counts as expired, because programs compute timeouts from their own
    deadlines.
    """
    if seconds is None:
        return None
    number = _as_seconds(seconds, "timeout")
    return None if number >= threading.TIMEOUT_MAX else number


def checked_interval(seconds: object, name: str) -> float:
    """Return a finite number of seconds. Raises TypeError or ValueError."""
    number = _as_seconds(seconds, name)
    if math.isinf(number):
        raise ValueError(f"`{name}` is a finite number of seconds, not {seconds!r}")
    return number


def checked_ttl(ttl: object, *, is_positive: bool = False) -> int:
    """Return a time to live in whole seconds. Raises TypeError or ValueError.

    Args:
        is_positive: reject values below 1, for which a server would grant its minimum TTL.
    """
    if isinstance(ttl, float) and ttl.is_integer():  # for example from `timedelta.total_seconds`
        ttl = int(ttl)
    if isinstance(ttl, bool) or not isinstance(ttl, SupportsIndex):
        raise TypeError(f"`ttl` is a whole number of seconds, not {ttl!r}")
    seconds = ttl.__index__()
    if is_positive and seconds < 1:
        raise ValueError(f"`ttl` is a whole number of seconds from 1 on, not {ttl!r}")
    return seconds


def _as_seconds(seconds: object, name: str) -> float:
    if not isinstance(seconds, (float, int, SupportsFloat)):  # concrete types first: protocol checks are slow
        raise TypeError(f"`{name}` is a number of seconds, not {seconds!r}")
    if math.isnan(number := float(seconds)):
        raise ValueError(f"`{name}` is a number of seconds, not nan")
    return number
