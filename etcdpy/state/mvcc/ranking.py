"""Filter and sort the keys of a range in steps. With a limit of N, at most about 2N keys are kept.

Each page of keys is sorted into a *run*, and the runs are merged. Index entries contain every field that a
request can filter or sort by except the value, so values are read only when sorting by value.

An *item* of a run is one bytes object that compares in the requested order. It holds the sort field (inverted
for descending order), the key's position in the range, the key, the index entry, and the sizes of the last
two. Keys with equal sort fields therefore stay in key order in both directions, as in etcd.
"""

from collections.abc import Iterator
from heapq import merge
from itertools import islice
from struct import Struct
from typing import Final

from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.rpc_pb2 import RangeRequest
from etcdpy.proto.wire.parts import total_size
from etcdpy.state.mvcc.records import REVISION_BYTES
from etcdpy.state.mvcc.values import STEP_BYTES, Values

_KEY: Final[int] = RangeRequest.KEY
_VALUE: Final[int] = RangeRequest.VALUE
_DESCEND: Final[int] = RangeRequest.DESCEND

# Offset of each sort field in an index entry. The fields are 8-byte big-endian numbers.
_OFFSETS: Final[dict[int, int]] = {
    RangeRequest.MOD: 0,
    RangeRequest.CREATE: REVISION_BYTES,
    RangeRequest.VERSION: REVISION_BYTES + 8,
}
_REVISIONS: Final = Struct(f">Q{REVISION_BYTES - 8}xQ")  # mod revision and create revision
_INVERTED: Final = bytes(range(255, -1, -1))
_NUMBER: Final = Struct(">Q")
_SIZES: Final = Struct(">IB")
_SIZES_BYTES: Final = 5
# Memory overhead per item: the bytes object, plus its slots in a run and in the merged list.
_ITEM_BYTES: Final = 56


def is_key_order(request: RangeRequest) -> bool:
    """Whether the request needs no sorting, because it asks for ascending key order."""
    return request.sort_target == _KEY and request.sort_order != _DESCEND


def has_filters(request: RangeRequest) -> bool:
    """Return whether the request filters by create revision or mod revision."""
    return bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )


class Ranking:
    """Applies a request's filters, sort order and limit to the keys of a range.

    Call `add` for each page and `finish` after the last one. Before adding a page or calling `take`, call
    `step` until `is_busy` is false.

    Attributes:
        matches: the number of keys that have passed the filters.
    """

    def __init__(self, request: RangeRequest, values: Values) -> None:
        self._values = values
        self._limit: int = max(request.limit, 0)
        self._target: int = request.sort_target
        self._is_descending: bool = request.sort_order == _DESCEND
        self._has_filters = has_filters(request)
        self._mod_min: int = request.min_mod_revision
        self._mod_max: int = request.max_mod_revision
        self._create_min: int = request.min_create_revision
        self._create_max: int = request.max_create_revision
        self._keys: list[bytes] = []
        self._entries: list[bytes] = []
        self._runs: list[list[bytes]] = []
        self._merging: Iterator[bytes] | None = None
        self._merged: list[bytes] = []
        self._kept = 0
        self._built = 0
        self._built_bytes = 0
        self._is_finished = False
        self.matches = 0

    @property
    def is_busy(self) -> bool:
        return bool(self._entries) or self._merging is not None

    @property
    def size(self) -> int:
        """The number of keys in the result."""
        return min(self.matches, self._limit) if self._limit else self.matches

    @property
    def memory_bytes(self) -> int:
        """Estimated memory use of the keys that are currently kept."""
        return self._kept * (_ITEM_BYTES + self._built_bytes // max(1, self._built))

    def add(self, keys: list[bytes], entries: list[bytes]) -> None:
        """Add the next page. `keys` may be empty if the result does not need the keys."""
        if self._has_filters:
            places = [place for place, entry in enumerate(entries) if self._passes(entry)]
            keys = [keys[place] for place in places] if keys else keys
            entries = [entries[place] for place in places]
        self._keys = keys
        self._entries = entries

    def finish(self) -> None:
        """Signal that the last page has been added."""
        self._is_finished = True
        self._merge_if_due()

    def step(self, rows_max: int) -> int:
        """Sort the last page or continue a merge. Return the cost of this step, in rows."""
        merging = self._merging
        if merging is None:
            return self._sort_page(rows_max)
        rows = min(rows_max, self.size - len(self._merged))
        self._merged += islice(merging, rows)
        if len(self._merged) == self.size:
            self._runs = [self._merged]
            self._kept = self.size
            self._merging = None
            self._merged = []
        return rows

    def take(self, start: int, number: int) -> tuple[list[bytes], list[bytes]]:
        """Return the keys and entries of a slice of the result. Each key is b"" if `add` got no keys."""
        keys: list[bytes] = []
        entries: list[bytes] = []
        for item in self._runs[0][start : start + number]:
            end = len(item) - _SIZES_BYTES
            key_bytes, entry_bytes = _SIZES.unpack_from(item, end)
            keys.append(item[end - entry_bytes - key_bytes : end - entry_bytes])
            entries.append(item[end - entry_bytes : end])
        return keys, entries

    def _passes(self, entry: bytes) -> bool:
        mod_revision: int
        create_revision: int
        mod_revision, create_revision = _REVISIONS.unpack_from(entry)
        return (
            mod_revision >= self._mod_min
            and create_revision >= self._create_min
            and (not self._mod_max or mod_revision <= self._mod_max)
            and (not self._create_max or create_revision <= self._create_max)
        )

    def _sort_page(self, rows_max: int) -> int:
        keys = self._keys
        entries = self._entries
        fields = self._sort_fields()
        run: list[bytes] = []
        for place in self._best_places(fields):
            field = fields[place]
            key = keys[place] if keys else b""
            entry = entries[place]
            run.append(
                b"".join(
                    (
                        field.translate(_INVERTED) if self._is_descending else field,
                        _NUMBER.pack(self.matches + place),
                        key,
                        entry,
                        _SIZES.pack(len(key), len(entry)),
                    )
                )
            )
        self.matches += len(fields)
        self._built += len(run)
        self._built_bytes += total_size(run)
        del keys[: len(fields)]
        del entries[: len(fields)]
        self._runs.append(run)
        self._kept += len(run)
        self._merge_if_due()
        if self._target != _VALUE:
            return 0  # the scan has already counted the cost of these rows
        return len(fields) + rows_max * sum(map(len, fields)) // STEP_BYTES

    def _best_places(self, fields: list[bytes]) -> list[int]:
        """Return the places of a page in the requested order, up to the limit.

        Each waiter of a lock asks for one key of all waiters. So only keys within the limit get an item.
        """
        places = sorted(range(len(fields)), key=fields.__getitem__, reverse=self._is_descending)
        return places[: self._limit] if self._limit else places

    def _merge_if_due(self) -> None:
        is_due = (self._is_finished and not self._entries) or 0 < 2 * self._limit < self._kept
        if is_due and len(self._runs) > 1:
            self._merging = iter(merge(*self._runs))

    def _sort_fields(self) -> list[bytes]:
        """Return the sort fields of the pending entries. With large values, only the first few are read."""
        entries = self._entries
        if self._target == _KEY:
            return [_NUMBER.pack(self.matches + place) for place in range(len(entries))]
        if self._target == _VALUE:
            # The escaping and terminator preserve the order and ensure that no field is a prefix of another.
            kvs = self._values.read_many(entries, kept=False)
            return [KeyValue.FromString(kv).value.replace(b"\0", b"\0\xff") + b"\0\0" for kv in kvs]
        offset = _OFFSETS[self._target]
        return [entry[offset : offset + 8] for entry in entries]
