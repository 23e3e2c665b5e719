"""Evaluates the compares of a Txn.

A range compare must hold for every key in its range. A Txn may have many range compares over the same hundred
thousand keys, so `RangeCompares` evaluates them together. Each key is read once. Each compare is checked
against a summary of each page of keys that its range touches: the minimum, the maximum and the set of values.
For example, all versions are above 3 if the minimum is. A compare is dropped when it fails or its range ends,
and reading stops when none are left.
"""

from bisect import bisect_left, bisect_right
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, Protocol

from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.rpc_pb2 import Compare, RangeRequest
from etcdpy.proto.wire.kv_requests import (
    TARGET_CREATE,
    TARGET_FIELDS,
    TARGET_LEASE,
    TARGET_MOD,
    TARGET_VALUE,
    TARGET_VERSION,
)

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from etcdpy.proto.wire.kv_requests import DecodedCompare
    from etcdpy.server.apply.steps import Steps
    from etcdpy.state.mvcc import KeyMeta, RangeReader

# Looked up once at import time, like the `TARGET_` constants.
_EQUAL: Final[int] = Compare.EQUAL
_GREATER: Final[int] = Compare.GREATER
_LESS: Final[int] = Compare.LESS
_NOT_EQUAL: Final[int] = Compare.NOT_EQUAL
_OPEN_END: Final = b"\0"

# Pages are smaller than a step's row limit, because a compare may need a summary of its own part of a page.
_PAGE_KEYS: Final = 256
# Any number of compares may cover the same page, so one step checks only this many.
_STEP_COMPARES: Final = 256
# A short range counts as this many rows, because it may consist of tombstones.
_SHORT_RANGE_ROWS: Final = 16

# Identifies a compare by its fields, so that duplicates are evaluated only once.
_Fields = tuple[bytes, bytes, int, int, int, bytes]


class TxnReader(Protocol):
    """Reads for a Txn. Implemented by the store and by write transactions, which see their own writes."""

    @property
    def revision(self) -> int:
        """The store's revision. For a write transaction, the revision if the transaction ended now."""

    @property
    def compact_revision(self) -> int:
        """The oldest revision that can be read, -1 if nothing was compacted."""

    def current(self, key: bytes, /) -> KeyMeta | None:
        """Return the numeric fields of a key, or None if the key does not exist."""

    def get(self, key: bytes, /) -> bytes | None:
        """Return the serialized KeyValue of a key, or None if the key does not exist."""

    def get_at(self, key: bytes, revision: int, /) -> bytes | None:
        """Like `get`, at a revision from `compact_revision` to `revision`."""

    def open_range(self, request: RangeRequest, /) -> RangeReader:
        """Open a reader at the requested revision, or at the current state if the request has none."""

    def short_range(self, start: bytes, end: bytes | None, /) -> list[tuple[bytes, KeyMeta]] | None:
        """Return the keys of [start, end) with their numeric fields, or None if that needs a reader."""


def _order_holds(result: int, order: int) -> bool:
    """Whether a compare holds. `order` is negative if the key's value is less than the operand."""
    if result == _EQUAL:
        return order == 0
    if result == _NOT_EQUAL:
        return order != 0
    if result == _GREATER:
        return order > 0
    return order < 0 if result == _LESS else True


def key_compare_holds(reader: TxnReader, compare: DecodedCompare) -> bool:
    """Whether a single-key compare holds."""
    if compare.target == TARGET_VALUE:
        return value_holds(compare, reader.get(compare.key))
    return number_holds(compare, reader.current(compare.key))


def value_holds(compare: DecodedCompare, kv: bytes | None) -> bool:
    """Whether a compare with the target VALUE holds for a serialized KeyValue."""
    if kv is None:
        return False  # A missing key has no value, so not even NOT_EQUAL holds.
    value = KeyValue.FromString(kv).value
    return _order_holds(compare.result, (value > compare.value) - (value < compare.value))


def number_holds(compare: DecodedCompare, meta: KeyMeta | None) -> bool:
    """Whether a non-VALUE compare holds. As in etcd, a missing key or unknown target counts as 0."""
    target = compare.target
    number = 0
    if meta is not None:
        if target == TARGET_MOD:
            number = meta.mod_revision
        elif target == TARGET_CREATE:
            number = meta.create_revision
        elif target == TARGET_VERSION:
            number = meta.version
        elif target == TARGET_LEASE:
            number = meta.lease
    return _order_holds(compare.result, number - compare.number)


class RangeCompares:
    """Evaluates all range compares in `compares` together and stores the results. Ignores other compares.

    Attributes:
        has_failed: whether any compare has failed.
    """

    def __init__(self, compares: Iterable[DecodedCompare]) -> None:
        self._compares = {
            _fields(compare): _RangeCompare(compare) for compare in compares if compare.range_end
        }
        self.has_failed = False

    def holds(self, compare: DecodedCompare) -> bool:
        """Whether a compare holds. Valid only after `steps` has finished."""
        return self._compares[_fields(compare)].holds

    def steps(self, source: TxnReader) -> Steps[None]:
        """Evaluate the compares on the source's current state, in steps of about a millisecond."""
        for with_values in (False, True):
            compares = [compare for compare in self._compares.values() if compare.with_values == with_values]
            for start, end, members in _joined_ranges(compares):
                metas = None if with_values or len(members) > 1 else source.short_range(start, end)
                if metas is not None:
                    self._check_keys(members[0], metas)
                    yield _SHORT_RANGE_ROWS
                    continue
                reader = source.open_range(
                    RangeRequest(key=start, range_end=end or _OPEN_END, keys_only=not with_values)
                )
                try:
                    yield from self._check_range(reader, members, with_values)
                finally:
                    reader.close()
        for finished in self._compares.values():
            if not finished.has_keys and not finished.holds_if_empty:
                self._fail(finished)

    def _check_keys(self, compare: _RangeCompare, metas: list[tuple[bytes, KeyMeta]]) -> None:
        """Fast path of `_check_range` for one compare of numbers, given all keys of its range."""
        compare.has_keys = bool(metas)
        for _, meta in metas:
            if not number_holds(compare.decoded, meta):
                self._fail(compare)

    def _check_range(
        self, reader: RangeReader, compares: list[_RangeCompare], with_values: bool
    ) -> Steps[None]:
        """Check compares, which are sorted by their start, against the pages of their joined range."""
        keys_max = min(_PAGE_KEYS, reader.rows_max)
        starts = [compare.start for compare in compares]
        begun = 0
        active: list[_RangeCompare] = []
        while (active or begun < len(compares)) and not reader.at_end:
            rows = _decode_kvs(reader.read(keys_max)) if with_values else reader.read_metas(keys_max)
            if rows:
                reached = bisect_right(starts, rows[-1][0], begun)
                active += compares[begun:reached]
                begun = reached
                active = yield from self._check_page(_Page(rows), active)
            # Values may be large, so end the step after each page of values except the last.
            is_full = with_values and not reader.at_end
            yield reader.rows_max if is_full else max(reader.rows, len(rows))

    def _check_page(self, page: _Page, compares: list[_RangeCompare]) -> Steps[list[_RangeCompare]]:
        """Evaluate the compares on one page. Return those that still hold and need later pages."""
        undecided: list[_RangeCompare] = []
        for place, compare in enumerate(compares):
            if place and not place % _STEP_COMPARES:
                yield _STEP_COMPARES
            if not page.satisfies(compare):
                self._fail(compare)
            elif compare.end is None or compare.end > page.last_key:
                undecided.append(compare)
        return undecided

    def _fail(self, compare: _RangeCompare) -> None:
        compare.holds = False
        self.has_failed = True


class _RangeCompare:
    """The fields of a range compare.

    Attributes:
        has_keys: whether any key was found in the range.
        holds: False once the compare has failed.
    """

    def __init__(self, compare: DecodedCompare) -> None:
        self.decoded = compare
        self.start = compare.key
        # The range is empty if its end is at or before its start.
        self.end = None if compare.range_end == _OPEN_END else max(compare.key, compare.range_end)
        self.target = compare.target
        self.result = compare.result
        self.with_values = compare.target == TARGET_VALUE
        self.operand: Any = compare.value if self.with_values else compare.number
        self.holds_if_empty = not self.with_values and number_holds(compare, None)
        self.has_keys = False
        self.holds = True


def _fields(compare: DecodedCompare) -> _Fields:
    return compare.key, compare.range_end, compare.target, compare.result, compare.number, compare.value


def _joined_ranges(compares: list[_RangeCompare]) -> list[tuple[bytes, bytes | None, list[_RangeCompare]]]:
    """Merge overlapping ranges so that no key is read twice. Return (start, end, compares) tuples."""
    joined: list[tuple[bytes, bytes | None, list[_RangeCompare]]] = []
    for compare in sorted(compares, key=attrgetter("start")):
        if joined and (joined[-1][1] is None or compare.start < joined[-1][1]):
            start, end, members = joined[-1]
            members.append(compare)
            end = None if end is None or compare.end is None else max(end, compare.end)
            joined[-1] = (start, end, members)
        elif compare.end != compare.start:
            joined.append((compare.start, compare.end, [compare]))
    return joined


def _decode_kvs(kvs: list[bytes]) -> list[tuple[bytes, KeyValue]]:
    return [(kv.key, kv) for kv in map(KeyValue.FromString, kvs)]


class _Page:
    """A page of keys that caches the minimum, maximum and set of values for each slice that is checked."""

    def __init__(self, rows: Sequence[tuple[bytes, object]]) -> None:
        self._keys = [key for key, _ in rows]
        self.last_key = self._keys[-1]
        self._found = [found for _, found in rows]
        self._columns: dict[int, list[Any]] = {}
        self._summaries: dict[tuple[int, int, int], tuple[Any, Any, frozenset[Any]]] = {}

    def satisfies(self, compare: _RangeCompare) -> bool:
        """Whether a compare holds for all keys of the page that are in its range."""
        keys = self._keys
        end = compare.end
        first = bisect_left(keys, compare.start)
        last = len(keys) if end is None else bisect_left(keys, end)
        if first >= last:
            return True
        compare.has_keys = True
        lowest, highest, values = self._summary(compare.target, first, last)
        result = compare.result
        operand = compare.operand
        if result == _EQUAL:
            return bool(lowest == operand == highest)
        if result == _NOT_EQUAL:
            return operand not in values
        if result == _GREATER:
            return bool(lowest > operand)
        return bool(highest < operand) if result == _LESS else True

    def _summary(self, target: int, first: int, last: int) -> tuple[Any, Any, frozenset[Any]]:
        summary = self._summaries.get((target, first, last))
        if summary is None:
            column = self._columns.get(target)
            if column is None:
                field = TARGET_FIELDS.get(target)
                column = list(map(attrgetter(field), self._found)) if field else [0] * len(self._found)
                self._columns[target] = column
            values = frozenset(column[first:last])
            summary = min(values), max(values), values
            self._summaries[target, first, last] = summary
        return summary
