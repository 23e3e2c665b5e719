"""Returns freed memory to the system.

glibc keeps the memory that a burst of large values has used, unless it lies at the end of the heap. After one
list of large objects, that can be more than the member needs for everything else.
"""

import ctypes
from typing import Final

from etcdpy.foundation.memory import own_bytes
from etcdpy.foundation.systems import c_function

CHECK_INTERVAL_S: Final = 5.0
# Returned pages must be faulted in again, so a small gain is not worth it.
GROWTH_BYTES_MIN: Final = 8 << 20
# Memory that was still in use at the last trim is freed later without any growth.
CHECKS_WITHOUT_TRIM_MAX: Final = 12


class HeapTrimmer:
    """Trims the heap when it has grown, and otherwise once a minute. Does nothing without glibc."""

    def __init__(self) -> None:
        self._trim = c_function("malloc_trim")
        self._trimmed_bytes = own_bytes()
        self._checks = 0

    def check(self) -> None:
        """Trim if that is due. Call this every `CHECK_INTERVAL_S`."""
        if self._trim is None:
            return
        self._checks += 1
        if self._checks >= CHECKS_WITHOUT_TRIM_MAX or own_bytes() >= self._trimmed_bytes + GROWTH_BYTES_MIN:
            self._trim(ctypes.c_size_t(0))
            self._trimmed_bytes = own_bytes()
            self._checks = 0
