"""Counts the keys that exist after a sequence of puts and deletes, in bounded memory."""

import tempfile
from hashlib import blake2b
from itertools import chain, pairwise
from pathlib import Path
from typing import Final

from etcdpy.operations.invocation.errors import CommandError
from etcdpy.storage.backend.row_sorter import RowSorter

# Maximum number of keys held in memory (about 25 MB). Beyond this, keys spill to a temporary file.
KEYS_MAX: Final = 250_000
# Keys are stored as fixed-size digests. With a billion keys, the probability of a collision is 1e-11.
DIGEST_BYTES: Final = 12
PART_NUMBER_BYTES: Final = 4


class LiveKeys:
    """A `bolt.KeySet` that spills its keys to a temporary file in batches. Call `len` once, at the end."""

    def __init__(self) -> None:
        self._is_live: dict[bytes, bool] = {}  # keyed by digest
        self._parts = 0
        self._can_spill = True
        self._sorter: RowSorter | None = None

    def add(self, key: bytes) -> None:
        self._set(key, True)

    def discard(self, key: bytes) -> None:
        self._set(key, False)

    def __len__(self) -> int:
        if self._sorter is None:
            return sum(self._is_live.values())
        self._write_part()
        # After sorting, the rows for each key are adjacent, with the newest row last.
        rows = chain(chain.from_iterable(self._sorter.pieces()), [b""])
        return sum(row[-1] for row, after in pairwise(rows) if row[:DIGEST_BYTES] != after[:DIGEST_BYTES])

    def close(self) -> None:
        if self._sorter is not None:
            self._sorter.close()

    def _set(self, key: bytes, is_live: bool) -> None:
        self._is_live[blake2b(key, digest_size=DIGEST_BYTES).digest()] = is_live
        if len(self._is_live) > KEYS_MAX and self._can_spill:
            try:
                tempfile.gettempdir()
            except FileNotFoundError:  # nothing is writable, so count in memory, as etcdutl does
                self._can_spill = False
            else:
                self._write_part()

    def _write_part(self) -> None:
        """Spill the keys to the sorter. Each row holds the digest, the batch number and an is-live byte."""
        number = self._parts.to_bytes(PART_NUMBER_BYTES)
        endings = number + b"\x00", number + b"\x01"
        try:
            if self._sorter is None:
                self._sorter = RowSorter(Path(tempfile.gettempdir()))
            for digest, is_live in self._is_live.items():
                self._sorter.add(digest + endings[is_live])
        except OSError as error:
            raise CommandError(
                f"cannot count the keys in the temporary directory (TMPDIR): {error.strerror}"
            ) from error
        self._is_live.clear()
        self._parts += 1
