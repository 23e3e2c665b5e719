"""The size of a database's memory map when the address space is limited (`ulimit -v`).

A map cannot grow while it is read, so its size limits the file. A defragmentation or a received snapshot
needs a second map, and the rest of the process needs address space too. Each of the three gets a third.
"""

from pathlib import Path
from typing import Final

from etcdpy.backend.errors import BackendError
from etcdpy.memory import address_limit_bytes, address_used_bytes

MIB: Final = 1 << 20
# The interpreter, its libraries, and the stacks of its threads.
PROGRAM_BYTES: Final = 384 * MIB
# What a new map must leave free, so that threads can still start.
FREE_BYTES_MIN: Final = 128 * MIB
GROWTH_BYTES_MIN: Final = 32 * MIB


def fit_map(path: Path, map_bytes: int) -> int:
    """Return the size for a map of this file: `map_bytes`, or less if the address space is limited.

    Raises:
        BackendError: the limit leaves no room for the file.
    """
    limit = address_limit_bytes()
    if limit is None:
        return map_bytes
    file_bytes = path.stat().st_size if path.exists() else 0
    needed = min(file_bytes + GROWTH_BYTES_MIN, map_bytes)
    available = limit - address_used_bytes() - FREE_BYTES_MIN
    if available < needed:
        raise BackendError(
            f"cannot map {path}: the limit of address space is {limit // MIB} MiB, which is at least "
            f"{(needed - available) // MIB + 1} MiB too little. Raise it (ulimit -v, or LimitAS of systemd)"
        )
    # A file that has outgrown its third can still grow, at the cost of the second map.
    wanted = max((limit - PROGRAM_BYTES) // 3, needed + file_bytes // 2)
    return min(map_bytes, min(wanted, available) // MIB * MIB)
