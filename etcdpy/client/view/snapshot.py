"""The contents of a view at one revision.

A snapshot is immutable, so reads need no lock and never see half a transaction. It has three layers: a large
dictionary, a smaller one with older changes, and a tiny one with recent changes. The next snapshot copies
only the tiny layer. A layer that has grown too large is merged into the layer below it. With 100,000 keys, a
change therefore copies about 100 entries on average.
"""

from collections.abc import ItemsView, Iterator, KeysView, Mapping
from dataclasses import dataclass
from math import isqrt
from typing import Any, Final, overload

from etcdpy.client.errors import InvalidValue
from etcdpy.client.results import KeyValue, key_value
from etcdpy.proto import kv_pb2
lazy from etcdpy.client.keys import Key

"""The type of the keys that a view returns."""
RECENT_KEYS_MAX: Final = 32


@dataclass(slots=True, eq=False)
class Entry:
    """A stored key with its decoded value, or with the exception that decoding raised."""

    key: bytes
    name: Any
    """The key as the view returns it: bytes or text."""
    revision: int
    stored: bytes
    """The serialized `KeyValue`, which takes less time and memory than a parsed object."""
    value: Any = None
    has_value: bool = False
    """Whether `value` is valid. If `error` is also set, `value` is the last good value."""
    error: Exception | None = None
    is_listed: bool = True
    """Whether the mapping has this key. Service discovery leaves out invalid entries, as Go does."""


Layer = dict[bytes, Entry | None]
"""Entries that override those in the layers below. None marks a deleted key."""
Transition = tuple[Entry | None, Entry | None, int]
"""A key's entries before and after a change (None if the key is absent), and the change's revision."""


# The key type is `Any`, because with `bytes` type checkers would reject `"key" in snapshot`.
class ViewSnapshot[T, K = bytes](Mapping[Any, T]):
    """An immutable mapping that holds a view's contents at one revision, in key order.

    Keys can be looked up as `bytes` or `str`. Reading a value that could not be decoded raises
    `InvalidValue`; `errors` lists those keys.
    """

    __slots__ = ("_base", "_errors", "_length", "_older", "_recent", "_revision", "_sorted")

    def __init__(
        self, revision: int, base: dict[bytes, Entry], older: Layer, recent: Layer, length: int
    ) -> None:
        self._revision = revision
        self._base = base
        self._older = older
        self._recent = recent
        self._length = length
        self._sorted: list[K] | None = None
        self._errors: dict[K, Exception] | None = None

    @property
    def revision(self) -> int:
        """The revision at which the store had exactly these keys and values."""
        return self._revision

    @property
    def errors(self) -> dict[K, Exception]:
        """The keys whose values could not be decoded, mapped to the exception that `decode` raised."""
        if self._errors is None:
            self._errors = {
                entry.name: entry.error for entry in self._entries().values() if entry.error is not None
            }
        return dict(self._errors)

    def kv(self, key: Key) -> KeyValue | None:
        """Return the stored key-value pair with its revisions and lease, or None if the key is absent."""
        entry = self._find(key)
        return None if entry is None else key_value(kv_pb2.KeyValue.FromString(entry.stored))

    @overload
    def get(self, key: Key, /) -> T | None: ...
    @overload
    def get[D](self, key: Key, /, default: D) -> T | D: ...
    def get(self, key: Key, /, default: object = None) -> object:
        """Return the value of a key, or `default` if the key is not in the snapshot. Raises InvalidValue."""
        entry = self._find(key)
        return default if entry is None or not entry.is_listed else _value_of(entry)

    def keys(self) -> KeysView[K]:
        """Return the keys, in order."""
        return KeysView(self)

    def items(self) -> ItemsView[K, T]:
        """Return the keys and values, in key order."""
        mapping: Mapping[Any, T] = self
        return ItemsView(mapping)

    def __getitem__(self, key: Key) -> T:
        entry = self._find(key)
        if entry is None or not entry.is_listed:
            raise KeyError(key)
        value: T = _value_of(entry)
        return value

    def __contains__(self, key: object) -> bool:
        entry = self._find(key) if isinstance(key, str | bytes) else None
        return entry is not None and entry.is_listed

    def __iter__(self) -> Iterator[K]:
        if self._sorted is None:
            entries = self._entries()
            self._sorted = [entry.name for key in sorted(entries) if (entry := entries[key]).is_listed]
        return iter(self._sorted)

    def __len__(self) -> int:
        return self._length

    def __repr__(self) -> str:
        return f"<ViewSnapshot of {self._length} keys at revision {self._revision}>"

    def _find(self, key: Key) -> Entry | None:
        if isinstance(key, str):
            key = key.encode("utf-8", "surrogateescape")
        if key in self._recent:
            return self._recent[key]
        return self._older[key] if key in self._older else self._base.get(key)

    def _entries(self) -> dict[bytes, Entry]:
        """Return all entries. The caller must not modify the result."""
        return _merge(self._base, self._older | self._recent) if self._older or self._recent else self._base


def snapshot_of(revision: int, entries: dict[bytes, Entry]) -> ViewSnapshot[Any, Any]:
    """Return a snapshot that takes ownership of the `entries` dictionary."""
    return ViewSnapshot(revision, entries, {}, {}, sum(entry.is_listed for entry in entries.values()))


def next_snapshot[T, K = bytes](
    snapshot: ViewSnapshot[T, K], revision: int, writes: list[tuple[bytes, Entry | None, int]]
) -> tuple[ViewSnapshot[T, K], list[Transition]]:
    """Apply writes to a snapshot. Return the new snapshot and the transitions.

    Args:
        writes: tuples of the key, the new entry or None for a deletion, and the revision.
    """
    base = snapshot._base
    older = snapshot._older
    recent = snapshot._recent.copy()
    length = snapshot._length
    transitions: list[Transition] = []
    for key, new, written_at in writes:
        old = recent[key] if key in recent else snapshot._find(key)
        recent[key] = new
        length += (new is not None and new.is_listed) - (old is not None and old.is_listed)
        if old is not new:
            transitions.append((old, new, written_at))
    if len(recent) > min(RECENT_KEYS_MAX, isqrt(len(base))):
        older = older | recent
        recent = {}
    if len(older) > min(isqrt(2 * RECENT_KEYS_MAX * len(base)), len(base)):
        base = _merge(base, older)
        older = {}
    return ViewSnapshot(revision, base, older, recent, length), transitions


def differences[T, K = bytes](before: ViewSnapshot[T, K], after: ViewSnapshot[T, K]) -> list[Transition]:
    """Return one transition for each key that differs between two snapshots, ordered by revision."""
    old = before._entries()
    new = after._entries()
    found: list[Transition] = [
        (previous, entry, entry.revision)
        for key, entry in new.items()
        if (previous := old.get(key)) is not entry and (previous is None or previous.stored != entry.stored)
    ]
    found += [(entry, None, after.revision) for key, entry in old.items() if key not in new]
    return sorted(found, key=lambda transition: transition[2])


def _value_of(entry: Entry) -> Any:
    if not entry.has_value:
        raise InvalidValue(f"cannot decode the value of {entry.name!r}: {entry.error}") from entry.error
    return entry.value


def _merge(base: dict[bytes, Entry], layer: Layer) -> dict[bytes, Entry]:
    merged = base.copy()
    for key, entry in layer.items():
        if entry is None:
            merged.pop(key, None)
        else:
            merged[key] = entry
    return merged
