"""Choose the size of a database's memory map.

A map cannot grow while it has readers, so it normally gets its full size at once. That size limits the file.
If the address space is limited (`ulimit -v`), a defragmentation or a received snapshot needs a second map,
and the rest of the process needs address space too. Each of these three gets a third.

On Windows, LMDB makes the file as long as its map. py-lmdb marks the file as sparse, but exFAT and most
programs that copy it would allocate all of it. There the map starts small, and grows whenever it is full.
"""

from typing import Final
lazy from pathlib import Path

from etcdpy.foundation.memory import address_used_bytes
from etcdpy.foundation.paths import size_of
from etcdpy.foundation.systems.limits import address_limit_bytes
from etcdpy.storage.backend.errors import BackendError

MIB: Final = 1 << 20
# Address space reserved for the interpreter, its libraries and its thread stacks.
PROGRAM_BYTES: Final = 384 * MIB
# Address space that a new map must leave free, so that threads can still start.
FREE_BYTES_MIN: Final = 128 * MIB
GROWTH_BYTES_MIN: Final = 32 * MIB
# A growing map starts with this size, and doubles until it grows in the largest steps.
FIRST_MAP_BYTES: Final = 32 * MIB
MAP_STEP_BYTES_MAX: Final = 1024 * MIB


def first_map_bytes(path: Path) -> int:
    """Return the initial size of a growing map. A smaller one than the file would make LMDB truncate it."""
    file_bytes = size_of(path)
    return max(FIRST_MAP_BYTES, file_bytes + -file_bytes % MIB)


def next_map_bytes(map_bytes: int) -> int:
    return map_bytes + min(map_bytes, MAP_STEP_BYTES_MAX)


def fit_map(path: Path, map_bytes: int) -> int:
    """Return the size for a map of this file: `map_bytes`, or less if the address space is limited.

    Raises:
        BackendError: the file does not fit within the limit.
    """
    limit = address_limit_bytes()
    if limit is None:
        return map_bytes
    file_bytes = size_of(path)
    needed = min(file_bytes + GROWTH_BYTES_MIN, map_bytes)
    available = limit - address_used_bytes() - FREE_BYTES_MIN
    if available < needed:
        raise BackendError(
            f"cannot map {path}: the address space limit is {limit // MIB} MiB, which is at least "
            f"{(needed - available) // MIB + 1} MiB too low. Raise it (ulimit -v, or LimitAS of systemd)"
        )
    # A file that exceeds a third of the limit may still grow, using the space meant for the second map.
    wanted = max((limit - PROGRAM_BYTES) // 3, needed + file_bytes // 2)
    return min(map_bytes, min(wanted, available) // MIB * MIB)
