"""Evaluates the compares of a Txn.

A range compare must hold for every key in its range. A Txn may have many range compares over the same hundred
thousand keys, so `RangeCompares` evaluates them together. Each key is read once. Each compare is checked
against a summary of a page of keys: the minimum, the maximum and the set of values. For example, all versions
are above 3 if the minimum is. A failed compare is dropped, and reading stops when none are left.
"""

from __future__ import annotations

from bisect import bisect_left
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, Protocol

from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.rpc_pb2 import Compare, RangeRequest

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from etcdpy.server.apply.ranges import RangeSource
    from etcdpy.server.apply.steps import Steps

# Enum members are looked up once here, because a lookup costs as much as a comparison.
TARGET_VERSION: Final[int] = Compare.VERSION
TARGET_CREATE: Final[int] = Compare.CREATE
TARGET_MOD: Final[int] = Compare.MOD
TARGET_VALUE: Final[int] = Compare.VALUE
TARGET_LEASE: Final[int] = Compare.LEASE
_EQUAL: Final[int] = Compare.EQUAL
_GREATER: Final[int] = Compare.GREATER
_LESS: Final[int] = Compare.LESS
_NOT_EQUAL: Final[int] = Compare.NOT_EQUAL
_OPEN_END: Final = b"\0"

# Pages are smaller than a step's row limit, because every compare is checked against every page.
_PAGE_KEYS: Final = 256

_MISSING: Final = KeyValue()


class KeyNumbers(Protocol):
    """The numeric fields of a key that a compare can target."""

    @property
    def create_revision(self) -> int: ...

    @property
    def mod_revision(self) -> int: ...

    @property
    def version(self) -> int: ...

    @property
    def lease(self) -> int: ...


class KeyReader(Protocol):
    """Reads single keys for compares: a store or an open transaction."""

    def current(self, key: bytes, /) -> KeyNumbers | None:
        """Return the numeric fields of a key, or None if the key does not exist."""

    def get(self, key: bytes, /) -> bytes | None:
        """Return the serialized KeyValue of a key, or None if the key does not exist."""


def comparison_holds(result: int, order: int) -> bool:
    """Whether a compare holds. `order` is negative if the key's value is less than the operand."""
    if result == _EQUAL:
        return order == 0
    if result == _NOT_EQUAL:
        return order != 0
    if result == _GREATER:
        return order > 0
    return order < 0 if result == _LESS else True


def key_compare_holds(reader: KeyReader, compare: Compare) -> bool:
    """Whether a single-key compare holds."""
    if compare.target != TARGET_VALUE:
        return _number_compare_holds(compare, reader.current(compare.key))
    kv = reader.get(compare.key)
    if kv is None:
        return False  # A missing key has no value, so not even NOT_EQUAL holds.
    value, operand = KeyValue.FromString(kv).value, compare.value
    return comparison_holds(compare.result, (value > operand) - (value < operand))


def _number_compare_holds(compare: Compare, numbers: KeyNumbers | None) -> bool:
    operand = _OPERANDS.get(compare.target, _zero)
    # As in etcd, the operand is 0 if the compare sets a oneof field that does not match its target.
    order = operand(_MISSING if numbers is None else numbers) - operand(compare)
    return comparison_holds(compare.result, order)


class RangeCompares:
    """Evaluates all range compares of a Txn together and stores their results."""

    def __init__(self, compares: Iterable[Compare]) -> None:
        self._compares = {compare.SerializeToString(): _RangeCompare(compare) for compare in compares}
        self._failed: set[bytes] = set()

    @property
    def has_failed(self) -> bool:
        """Whether any compare has failed."""
        return bool(self._failed)

    def holds(self, compare: Compare) -> bool:
        """Whether a compare holds. Valid only after `steps` has finished."""
        return compare.SerializeToString() not in self._failed

    def steps(self, source: RangeSource) -> Steps[None]:
        """Evaluate the compares on the source's current state, in steps of about a millisecond."""
        for with_values in (False, True):
            compares = {name: one for name, one in self._compares.items() if one.with_values == with_values}
            for start, end, remaining in _joined_ranges(compares):
                reader = source.open_range(
                    RangeRequest(key=start, range_end=end or _OPEN_END, keys_only=not with_values)
                )
                keys_max = min(_PAGE_KEYS, reader.rows_max)
                try:
                    while remaining and not reader.at_end:
                        rows = (
                            _decode_kvs(reader.read(keys_max)) if with_values else reader.read_metas(keys_max)
                        )
                        page = _Page(rows)
                        failed = {name for name, one in remaining.items() if not page.satisfies(one)}
                        self._failed |= failed
                        for name in failed:
                            del remaining[name]
                        # Values may be large, so end the step after each page of values except the last.
                        is_full = with_values and not reader.at_end
                        yield reader.rows_max if is_full else max(reader.rows, len(rows))
                finally:
                    reader.close()
        for name, one in self._compares.items():
            if not one.has_keys and not one.holds_if_empty:
                self._failed.add(name)


class _RangeCompare:
    """The fields of a range compare. `has_keys` records whether any key was found in the range."""

    def __init__(self, compare: Compare) -> None:
        self.start = compare.key
        # The range is empty if its end is at or before its start.
        self.end = None if compare.range_end == _OPEN_END else max(compare.key, compare.range_end)
        self.target = compare.target
        self.result = compare.result
        self.operand: Any = _OPERANDS.get(compare.target, _zero)(compare)
        self.with_values = compare.target == TARGET_VALUE
        self.holds_if_empty = not self.with_values and _number_compare_holds(compare, None)
        self.has_keys = False


def _zero(_: object) -> int:
    """Return 0 as the value of an unknown compare target, as etcd does."""
    return 0


_NAMES: Final = {
    TARGET_VERSION: "version",
    TARGET_CREATE: "create_revision",
    TARGET_MOD: "mod_revision",
    TARGET_LEASE: "lease",
    TARGET_VALUE: "value",
}
# Getters by compare target. They work on both a Compare and a KeyValue, whose field names match.
_OPERANDS: Final[dict[int, Callable[[Any], Any]]] = {
    target: attrgetter(name) for target, name in _NAMES.items()
}


def _joined_ranges(
    compares: dict[bytes, _RangeCompare],
) -> list[tuple[bytes, bytes | None, dict[bytes, _RangeCompare]]]:
    """Merge overlapping ranges so that no key is read twice. Return (start, end, compares) tuples."""
    joined: list[tuple[bytes, bytes | None, dict[bytes, _RangeCompare]]] = []
    for name, one in sorted(compares.items(), key=lambda item: item[1].start):
        if joined and (joined[-1][1] is None or one.start < joined[-1][1]):
            start, end, members = joined[-1]
            members[name] = one
            end = None if end is None or one.end is None else max(end, one.end)
            joined[-1] = (start, end, members)
        elif one.end != one.start:
            joined.append((one.start, one.end, {name: one}))
    return joined


def _decode_kvs(kvs: list[bytes]) -> list[tuple[bytes, KeyValue]]:
    return [(kv.key, kv) for kv in map(KeyValue.FromString, kvs)]


class _Page:
    """A page of keys that caches the minimum, maximum and set of values for each slice that is checked."""

    def __init__(self, rows: Sequence[tuple[bytes, object]]) -> None:
        self._keys = [key for key, _ in rows]
        self._found = [found for _, found in rows]
        self._columns: dict[int, list[Any]] = {}
        self._summaries: dict[tuple[int, int, int], tuple[Any, Any, frozenset[Any]]] = {}

    def satisfies(self, compare: _RangeCompare) -> bool:
        """Whether a compare holds for all keys of the page that are in its range."""
        keys, end = self._keys, compare.end
        first = bisect_left(keys, compare.start)
        last = len(keys) if end is None else bisect_left(keys, end)
        if first >= last:
            return True
        compare.has_keys = True
        lowest, highest, values = self._summary(compare.target, first, last)
        result, operand = compare.result, compare.operand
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
                column = self._columns[target] = list(map(_OPERANDS.get(target, _zero), self._found))
            values = frozenset(column[first:last])
            summary = self._summaries[target, first, last] = min(values), max(values), values
        return summary
