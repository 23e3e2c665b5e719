"""A Bloom filter of the keys in the index, so that most puts of a new key need no proof that it is absent.

That proof (`index_borders`) would make such a put a tenth slower. The filter only confirms a miss of the
index, so it never decides what is written. The scrubber fills it anew in each pass.
"""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from mypy_extensions import i64

# Half a MiB. With a million keys, it confirms four of five misses.
_BITS: Final = 1 << 22
_ZEROS: Final = bytes(4096)


class KnownKeys:
    """The keys that have been added.

    Attributes:
        is_complete: whether those are all keys of the index.
    """

    def __init__(self, is_complete: bool) -> None:
        self._bits = bytearray(_BITS >> 3)
        self.is_complete = is_complete

    def clear(self) -> None:
        # A new array would leave a hole of the same size in the heap.
        for start in range(0, len(self._bits), len(_ZEROS)):
            self._bits[start : start + len(_ZEROS)] = _ZEROS
        self.is_complete = False

    def add(self, key: bytes) -> None:
        place = _place(key)
        bits = self._bits
        bits[place >> 3] = bits[place >> 3] | 1 << (place & 7)

    def lacks(self, key: bytes) -> bool:
        """Return True if the index cannot have a row for the key. False proves nothing."""
        if not self.is_complete:
            return False
        place = _place(key)
        return not self._bits[place >> 3] >> (place & 7) & 1


def _place(key: bytes) -> int:
    number: i64 = hash(key)  # compiled code would otherwise compute with a long integer
    return number & _BITS - 1
