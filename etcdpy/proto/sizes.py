"""Formats sizes in bytes like etcd's programs."""

import math
from typing import Final

UNITS: Final = ("B", "kB", "MB", "GB", "TB", "PB", "EB")


def human_bytes(size: int) -> str:
    """Format a size with a decimal unit: `20 kB`, `1.5 MB`."""
    if size < 10:
        return f"{size} B"
    exponent = min(int(math.log(size, 1000)), len(UNITS) - 1)
    value = math.floor(size / 1000**exponent * 10 + 0.5) / 10
    return f"{value:.1f} {UNITS[exponent]}" if value < 10 else f"{value:.0f} {UNITS[exponent]}"
