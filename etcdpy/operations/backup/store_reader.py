"""Answers Range requests from a store that no member serves, such as that of a replay or a snapshot."""

from contextlib import suppress
from typing import Final

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.kv_pb2 import KeyValue
lazy from etcdpy.state.mvcc import Store
lazy from etcdpy.state.mvcc.records import Event
lazy from etcdpy.storage.backend.mapping import Mapping  # requires Unix

# The kernel maps at least 64 KiB for each record that is read.
MAPPED_RECORDS_MAX: Final = 256


class StoreReader:
    """Reads from an open database, without letting its memory map fill the resident memory."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self._records = 0
        self._mapping = None
        with suppress(OSError):  # only Linux shows where the map is
            self._mapping = Mapping(store.backend.path)

    def read(self, request: pb.RangeRequest) -> pb.RangeResponse:
        """Return a member's response, but only with the revision in its header. Raises MvccError."""
        reader = self.store.open_range(request)
        kvs = reader.read_all()
        self._count(len(kvs))
        return pb.RangeResponse(
            header=pb.ResponseHeader(revision=self.store.revision),
            kvs=map(KeyValue.FromString, kvs),
            more=reader.has_more,
            count=reader.count,
        )

    def read_previous(self, event: Event) -> KeyValue:
        """Return the pair that an event has replaced, which must exist."""
        return self.read(pb.RangeRequest(key=event.key, revision=event.mod_revision - 1)).kvs[0]

    def _count(self, records: int) -> None:
        self._records += records
        if self._records >= MAPPED_RECORDS_MAX and self._mapping is not None:
            self._mapping.release()
            self._records = 0
