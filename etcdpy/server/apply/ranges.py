"""The interface to the store's range reader (`mvcc.range_reader`) that Txn execution depends on."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from etcdpy.state.mvcc.values import STEP_BYTES

if TYPE_CHECKING:
    from collections.abc import Sequence

    from etcdpy.proto.rpc_pb2 import RangeRequest
    from etcdpy.server.apply.compares import KeyNumbers


class Reader(Protocol):
    """The result of a Range request, in chunks; see `RangeReader`. Close it after use."""

    @property
    def at_end(self) -> bool:
        """Whether all chunks have been read."""

    @property
    def count(self) -> int:
        """The number of keys in the range, ignoring filters and the limit. Valid once `at_end` is true."""

    @property
    def has_more(self) -> bool:
        """Whether the limit cut off any keys. Valid once `at_end` is true."""

    @property
    def rows(self) -> int:
        """The number of rows that the last step visited."""

    @property
    def rows_max(self) -> int:
        """The maximum number of rows per step."""

    @rows_max.setter
    def rows_max(self, rows: int) -> None: ...

    @property
    def rows_in_memory(self) -> int:
        """The number of index entries that the reader keeps between its steps."""

    @property
    def sorted_bytes(self) -> int:
        """The bytes of memory used for sorting or filtering. This grows with the result."""

    def read(self, keys_max: int = 0, bytes_max: int = STEP_BYTES) -> list[bytes]:
        """Run one step and return the next serialized key-values. An empty list does not mean the end."""

    def read_metas(self, keys_max: int = 0) -> Sequence[tuple[bytes, KeyNumbers]]:
        """Like `read` for a `keys_only` request, but return each key with its numeric fields."""

    def rewind(self, keeps_order: bool = True) -> None:
        """Restart from the first key after reaching the end."""

    def close(self) -> None:
        """Close the reader, so that compactions can continue."""


class RangeSource(Protocol):
    """A store, or an open write transaction, which reads its own writes."""

    def open_range(self, request: RangeRequest, /) -> Reader:
        """Open a reader at the requested revision, or at the current state if the request has none."""
