"""Finds the key prefix under which `etcdpyctl top` counts a request.

The request has not been checked yet, and decoding it would cost too much. So this module follows the numbers
of the fields that lead to a key. It never returns the bytes of another field, such as a value or a password.
"""

from __future__ import annotations

from typing import Final

from etcdpy.proto.wire.protobuf import LENGTH_DELIMITED, read_field

PREFIX_BYTES_MAX: Final = 256
# A message can have 100,000 fields. A key is looked for only among the first ones.
FIELDS_MAX: Final = 16

_KUBERNETES: Final = b"/registry/"
_KUBERNETES_SERVICES: Final = b"/registry/services/"


class KeyPlace:
    """The numbers of the nested fields that lead to a key. If `has_end`, the next field ends its range."""

    def __init__(self, numbers: list[int], *, has_end: bool = False) -> None:
        self.outer = numbers[:-1]
        self.number = numbers[-1]
        self.has_end = has_end


def _operations(branch: int) -> list[KeyPlace]:
    """Return the places of the key in the first put, range or delete of a Txn's branch."""
    return [KeyPlace([branch, kind, 1], has_end=kind != 2) for kind in (2, 1, 3)]


_KEY: Final = [KeyPlace([1])]
_RANGE: Final = [KeyPlace([1], has_end=True)]
_LEADER: Final = [KeyPlace([1, 1])]
# By the path of the method. The first place that has a key counts.
_PLACES: Final = {
    "/etcdserverpb.KV/Range": _RANGE,
    "/etcdserverpb.KV/RangeStream": _RANGE,
    "/etcdserverpb.KV/Put": _KEY,
    "/etcdserverpb.KV/DeleteRange": _RANGE,
    "/etcdserverpb.KV/Txn": [*_operations(2), *_operations(3), KeyPlace([1, 3])],
    "/v3lockpb.Lock/Lock": _KEY,
    "/v3lockpb.Lock/Unlock": _KEY,
    "/v3electionpb.Election/Campaign": _KEY,
    "/v3electionpb.Election/Leader": _KEY,
    "/v3electionpb.Election/Observe": _KEY,
    "/v3electionpb.Election/Proclaim": _LEADER,
    "/v3electionpb.Election/Resign": _LEADER,
}


class Prefixes:
    """Cuts keys after `depth` levels. As in `etcdpyctl usage`, the first level of `/a/b` is `/a/`."""

    def __init__(self, separator: bytes, depth: int) -> None:
        self._separator = separator
        self._depth = depth

    def of_request(self, path: str, data: bytes) -> bytes:
        """Return the prefix of a request's first key. It is empty if there is none, or if it is malformed."""
        places = _PLACES.get(path)
        if places is None:
            return b""
        try:
            for place in places:
                start = 0
                end = len(data)
                for number in place.outer:
                    start, end = _find_field(data, start, end, number)
                key_start, key_end = _find_field(data, start, end, place.number)
                if key_start < key_end:
                    start, end = _find_field(data, key_end, end, 2) if place.has_end else (0, 0)
                    return self.of_range(_cut(data, key_start, key_end), _cut(data, start, end))
        except (ValueError, IndexError):
            pass
        return b""

    def of_range(self, key: bytes, range_end: bytes) -> bytes:
        """Return the prefix of a key, or of the range that starts there."""
        separator = self._separator
        size = min(len(key), PREFIX_BYTES_MAX)
        length = 0
        levels_left = self._depth
        while levels_left:
            found = _find(key, separator, length + 1, size)
            if found < 0:
                # A read of all keys with a prefix names that prefix, even if no separator ends it.
                is_prefix = len(range_end) == len(key) and key[:-1] == range_end[:-1]
                return key[: size if is_prefix else length]
            if length != len(_KUBERNETES) or not _is_api_group(key[: found + 1]):
                levels_left -= 1
            length = found + len(separator)
        return key[:length]


def _is_api_group(prefix: bytes) -> bool:
    """Return whether the name of a Kubernetes resource goes on, as in `/registry/example.com/widgets/`."""
    return prefix.startswith(_KUBERNETES) and (b"." in prefix or prefix == _KUBERNETES_SERVICES)


def _find(key: bytes, separator: bytes, start: int, end: int) -> int:
    """Like `bytes.find`. Compiled, a call of that method takes longer than this loop over a short level."""
    if len(separator) > 1:
        return key.find(separator, start, end)
    byte = separator[0]
    for position in range(start, end):
        if key[position] == byte:
            return position
    return -1


def _cut(data: bytes, start: int, end: int) -> bytes:
    return data[start : min(end, start + PREFIX_BYTES_MAX)] if start < end else b""


def _find_field(data: bytes, position: int, end: int, number: int) -> tuple[int, int]:
    """Return the start and end of a field's content, or (0, 0). Raises ValueError or IndexError."""
    for _ in range(FIELDS_MAX):
        if position >= end:
            break
        tag, start, position = read_field(data, position, end)
        if tag == number << 3 | LENGTH_DELIMITED:
            return start, position
    return 0, 0
