"""Sum the sizes of keys by prefix, and keep the largest prefixes and keys.

Keys arrive in order, so the keys under a prefix are adjacent, and its sums are complete when the first key
outside it arrives. The sums are exact, and memory use depends only on the request's limits.
"""

from heapq import heappush, heapreplace
from typing import Final

from etcdpy.proto.usage_pb2 import KeyUsage, PrefixUsage, UsageReport, UsageRequest

# These limits keep a report below 4 MiB. A key longer than NAME_BYTES_MAX is truncated, and only the
# truncated key is split into prefixes.
NAME_BYTES_MAX: Final = 1024
ROWS_MAX: Final = 1000
DEPTH_MAX: Final = 64


def check_request(request: UsageRequest) -> None:
    """Raise ValueError if a request is invalid."""
    if len(request.prefix) > NAME_BYTES_MAX:
        raise ValueError(f"the prefix must be at most {NAME_BYTES_MAX} bytes")
    if not 0 < len(request.separator) <= NAME_BYTES_MAX:
        raise ValueError(f"the separator must have 1 to {NAME_BYTES_MAX} bytes")
    if not 0 <= request.depth <= DEPTH_MAX:
        raise ValueError(f"the depth must be from 0 to {DEPTH_MAX}")
    if not 0 <= request.prefixes_max <= ROWS_MAX:
        raise ValueError(f"the number of prefixes must be from 0 to {ROWS_MAX}")
    if not 0 <= request.keys_max <= ROWS_MAX:
        raise ValueError(f"the number of keys must be from 0 to {ROWS_MAX}")


class _Level:
    """The sums of a prefix whose keys are still arriving."""

    def __init__(self, prefix: bytes) -> None:
        self.prefix = prefix
        self.keys = 0
        self.live_bytes = 0
        self.history_bytes = 0
        self.versions = 0

    def message(self, depth: int) -> PrefixUsage:
        return PrefixUsage(
            prefix=self.prefix,
            depth=depth,
            keys=self.keys,
            live_bytes=self.live_bytes,
            history_bytes=self.history_bytes,
            versions=self.versions,
        )


class _Best:
    """Keeps the serialized rows with the highest scores. On a tie in both scores, the earlier row wins."""

    def __init__(self, rows_max: int) -> None:
        self._rows_max = rows_max
        self._heap: list[tuple[int, int, int, bytes]] = []
        self._added = 0

    def accepts(self, score: int, second_score: int) -> bool:
        """Return whether a row with these scores would be kept."""
        if len(self._heap) < self._rows_max:
            return True
        if not self._heap:
            return False
        worst = self._heap[0]
        return score > worst[0] or (score == worst[0] and second_score > worst[1])

    def add(self, score: int, second_score: int, row: bytes) -> None:
        """Add a row for which `accepts` returned True."""
        self._added += 1
        item = (score, second_score, -self._added, row)
        if len(self._heap) < self._rows_max:
            heappush(self._heap, item)
        else:
            heapreplace(self._heap, item)

    def rows(self) -> list[bytes]:
        """Return the rows, best first."""
        return [item[3] for item in sorted(self._heap, reverse=True)]


class UsageSums:
    """Accumulates the usage sums for one validated request.

    Attributes:
        scanned_keys: the number of keys added, including deleted keys.
    """

    def __init__(self, request: UsageRequest) -> None:
        self._separator: bytes = request.separator
        self._depth: int = request.depth
        # Stack of the last key's prefixes. A child's sums are added to its parent when the child is closed.
        self._open = [_Level(request.prefix)]
        self._prefixes = _Best(request.prefixes_max)
        self._largest = _Best(request.keys_max)
        self._rewritten = _Best(request.keys_max)
        self.scanned_keys = 0

    def add(self, key: bytes, live_bytes: int, history_bytes: int, versions: int, writes: int) -> None:
        """Add the next key, which must be under the requested prefix. The arguments are `KeyUsage` fields."""
        self.scanned_keys += 1
        level = self._enter(key)
        if live_bytes:
            level.keys += 1
            level.live_bytes += live_bytes
        level.history_bytes += history_bytes
        level.versions += versions
        is_large = self._largest.accepts(live_bytes + history_bytes, 0)
        is_rewritten = (versions > 1 or writes > 1) and self._rewritten.accepts(versions, writes)
        if is_large or is_rewritten:
            row = KeyUsage(
                key=key[:NAME_BYTES_MAX],
                key_bytes=len(key),
                live_bytes=live_bytes,
                history_bytes=history_bytes,
                versions=versions,
                writes=writes,
            ).SerializeToString()
            if is_large:
                self._largest.add(live_bytes + history_bytes, 0, row)
            if is_rewritten:
                self._rewritten.add(versions, writes, row)

    def finish(self) -> UsageReport:
        """Return a report with the prefixes and keys. Call it once, after the last key."""
        while len(self._open) > 1:
            self._close()
        rows = [PrefixUsage.FromString(row) for row in self._prefixes.rows()]
        return UsageReport(
            prefixes=[self._open[0].message(0), *_in_tree_order(rows)],
            largest_keys=[KeyUsage.FromString(row) for row in self._largest.rows()],
            rewritten_keys=[KeyUsage.FromString(row) for row in self._rewritten.rows()],
        )

    def _enter(self, key: bytes) -> _Level:
        """Update the stack of open prefixes to match `key`, and return the longest one."""
        while not key.startswith(self._open[-1].prefix):
            self._close()
        level = self._open[-1]
        while len(self._open) <= self._depth:
            # A level has at least one byte before its separator: the first level of `/a/b` is `/a/`.
            found = key.find(self._separator, len(level.prefix) + 1, NAME_BYTES_MAX)
            if found < 0:
                break
            level = _Level(key[: found + len(self._separator)])
            self._open.append(level)
        return level

    def _close(self) -> None:
        level = self._open.pop()
        parent = self._open[-1]
        depth = len(self._open)
        parent.keys += level.keys
        parent.live_bytes += level.live_bytes
        parent.history_bytes += level.history_bytes
        parent.versions += level.versions
        # A parent scores higher than its children, so a child is never kept without its parent.
        size = level.live_bytes + level.history_bytes
        if self._prefixes.accepts(size, -depth):
            self._prefixes.add(size, -depth, level.message(depth).SerializeToString())


def _in_tree_order(rows: list[PrefixUsage]) -> list[PrefixUsage]:
    """Sort prefixes so that each parent precedes its children. Siblings keep their order."""
    path: list[int] = []
    paths: list[list[int]] = []
    for _, rank in sorted([(row.prefix, rank) for rank, row in enumerate(rows)]):
        path = [*path[: rows[rank].depth - 1], rank]
        paths.append(path)
    return [rows[path[-1]] for path in sorted(paths)]
