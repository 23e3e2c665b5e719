"""Finds the key prefix under which `etcdpyctl top` counts a request.

The request has not been checked yet, and decoding it would cost too much. So this module follows the numbers
of the fields that lead to a key. It never returns the bytes of another field, such as a value or a password.
"""

from typing import Final

from etcdpy.proto.wire.protobuf import LENGTH_DELIMITED, read_field

PREFIX_BYTES_MAX: Final = 256
# A message can have 100,000 fields. A key is looked for only among the first ones.
FIELDS_MAX: Final = 16

_KUBERNETES: Final = b"/registry/"
_KUBERNETES_SERVICES: Final = b"/registry/services/"

_TXN: Final = "/etcdserverpb.KV/Txn"
# The first field of these requests is a key. The value says whether the second one ends its range.
_HAS_END: Final = {
    "/etcdserverpb.KV/Range": True,
    "/etcdserverpb.KV/RangeStream": True,
    "/etcdserverpb.KV/DeleteRange": True,
    "/etcdserverpb.KV/Put": False,
    "/v3lockpb.Lock/Lock": False,
    "/v3lockpb.Lock/Unlock": False,
    "/v3electionpb.Election/Campaign": False,
    "/v3electionpb.Election/Leader": False,
    "/v3electionpb.Election/Observe": False,
}
# The first field of these is a LeaderKey, which begins with the name of the election.
_WITH_LEADER: Final = ("/v3electionpb.Election/Proclaim", "/v3electionpb.Election/Resign")
# The tags of the range, the put and the delete in a RequestOp.
_RANGE_TAG: Final = 0x0A
_PUT_TAG: Final = 0x12
_DELETE_TAG: Final = 0x1A


class Prefixes:
    """Cuts keys after `depth` levels. As in `etcdpyctl usage`, the first level of `/a/b` is `/a/`."""

    def __init__(self, separator: bytes, depth: int) -> None:
        self._separator = separator
        self._depth = depth

    def of_request(self, path: str, data: bytes) -> bytes:
        """Return the prefix of a request's first key. It is empty if there is none, or if it is malformed."""
        try:
            has_end = _HAS_END.get(path)
            if has_end is not None:
                return self._of_message(data, 0, len(data), 1, has_end)
            if path == _TXN:
                return self._of_txn(data)
            if path in _WITH_LEADER:
                start, end = _find_field(data, 0, len(data), 1)
                return self._of_message(data, start, end, 1, False)
        except ValueError, IndexError:
            pass
        return b""

    def _of_txn(self, data: bytes) -> bytes:
        """Return the prefix of the first operation of `success` or `failure`, else of the first compare."""
        for branch in range(2, 4):
            start, end = _find_field(data, 0, len(data), branch)
            if start < end:
                tag, start, end = read_field(data, start, end)
                if tag in (_RANGE_TAG, _PUT_TAG, _DELETE_TAG):
                    return self._of_message(data, start, end, 1, tag != _PUT_TAG)
        start, end = _find_field(data, 0, len(data), 1)
        return self._of_message(data, start, end, 3, False)

    def _of_message(self, data: bytes, start: int, end: int, key_field: int, has_end: bool) -> bytes:
        key_start, key_end = _find_field(data, start, end, key_field)
        start, end = _find_field(data, key_end, end, 2) if has_end and key_end else (0, 0)
        return self.of_range(data[key_start:key_end], data[start:end])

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


def _find_field(data: bytes, position: int, end: int, number: int) -> tuple[int, int]:
    """Return the start and end of a field's content, or (0, 0). Raises ValueError or IndexError."""
    for _ in range(FIELDS_MAX):
        if position >= end:
            break
        tag, start, position = read_field(data, position, end)
        if tag == number << 3 | LENGTH_DELIMITED:
            return start, position
    return 0, 0
