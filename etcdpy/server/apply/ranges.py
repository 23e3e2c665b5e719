"""What the execution of a Txn needs of the store's range reader (`mvcc.range_reader`)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from etcdpy.mvcc.values import STEP_BYTES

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
        """The number of keys in the range, without filters and limit; known at the end."""

    @property
    def has_more(self) -> bool:
        """Whether the limit leaves out keys; known at the end."""

    @property
    def rows(self) -> int:
        """The rows that the last step has visited."""

    @property
    def rows_max(self) -> int:
        """The rows after which a step ends."""

    @rows_max.setter
    def rows_max(self, rows: int) -> None: ...

    @property
    def rows_in_memory(self) -> int:
        """The number of index entries that the reader keeps between its steps."""

    @property
    def sorted_bytes(self) -> int:
        """The memory for sorting or filtering, which grows with the result."""

    def read(self, keys_max: int = 0, bytes_max: int = STEP_BYTES) -> list[bytes]:
        """Do one step and return the next serialized key-values, which may be none before the end."""

    def read_metas(self, keys_max: int = 0) -> Sequence[tuple[bytes, KeyNumbers]]:
        """As `read` for a request with `keys_only`, but return keys with their numbers."""

    def rewind(self, keeps_order: bool = True) -> None:
        """Start again at the first key, after the end."""

    def close(self) -> None:
        """Stop reading, so that compactions can continue."""


class RangeSource(Protocol):
    """A store, or an open write transaction, which reads its own writes."""

    def open_range(self, request: RangeRequest, /) -> Reader:
        """Start to read the present state, or the revision of the request."""
