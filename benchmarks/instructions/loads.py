"""The calls whose instructions are counted. Each load returns how many calls or events it has caused."""

import random
from typing import TYPE_CHECKING

from etcdpy.proto import rpc_pb2 as pb

if TYPE_CHECKING:
    from collections.abc import Callable

    from google.protobuf.message import Message

    from .connection import Connection

KEYS = 10_000
PREFIX, PREFIX_END = b"/bench/keys/", b"/bench/keys0"
VALUE_BYTES = (64, 448)
BATCH_CALLS = 100
# The member flushes its database after this many puts, so each load that writes makes a multiple of them.
FLUSH_PUTS = 1_000
# Left after each load, because a list in a busy cluster always finds some.
UNFLUSHED_PUTS = BATCH_CALLS
CALLS = 2 * FLUSH_PUTS
PAGE_KEYS, LISTS = 500, 2
STREAM_KEYS, STREAMS = 100, 200
WATCHERS, WATCHED_CALLERS = 100, 10
LARGE_KEYS, LARGE_BYTES = 100, 10_000
LARGE_PREFIX, LARGE_PREFIX_END = b"/bench/large/", b"/bench/large0"
LEASES = 100
# As large as the ids that members assign.
FIRST_LEASE = 0x694D_8F3C_0000_0000

PUT = "/etcdserverpb.KV/Put"
TXN = "/etcdserverpb.KV/Txn"
RANGE = "/etcdserverpb.KV/Range"


class Loads:
    """Calls at one member, with keys and values that vary but are the same in each run.

    `settle` waits after each batch of unary calls, so that the next one does not join the end of its work.
    """

    def __init__(self, connect: Callable[[], Connection], settle: Callable[[], None]) -> None:
        self._settle = settle
        self._connection, self._watches = connect(), connect()
        self._random = random.Random(1)

    def fill(self) -> None:
        """Write all keys and grant the leases."""
        for first in range(0, KEYS, BATCH_CALLS):
            self._connection.call(PUT, [self._put(_key(n)) for n in range(first, first + BATCH_CALLS)])
        grants = [pb.LeaseGrantRequest(ID=FIRST_LEASE + number, TTL=36_000) for number in range(LEASES)]
        self._connection.call("/etcdserverpb.Lease/LeaseGrant", grants)

    def put(self) -> int:
        """Puts of 100 callers."""
        return self._calls(PUT, self._put)

    def single_put(self) -> int:
        """Puts of one caller."""
        return self._calls(PUT, self._put, FLUSH_PUTS, 1)

    def txn(self) -> int:
        """Txns as Kubernetes updates an object: compare, then put, else read."""
        return self._calls(TXN, self._txn)

    def delete(self) -> int:
        """Txns as Kubernetes deletes an object: compare, then delete, else read. Only new keys may follow."""
        keys = map(_key, self._random.sample(range(KEYS), CALLS))
        return self._calls(TXN, lambda _: _guarded_delete(next(keys)))

    def new_put(self) -> int:
        """Puts of new keys, each at another place among the old ones."""
        return self._calls(PUT, lambda key: self._put(self._new_key(key)))

    def create(self) -> int:
        """Txns as Kubernetes creates an object, with keys like those of `new_put`."""
        return self._calls(TXN, lambda key: _guarded_create(self._put(self._new_key(key))))

    def get(self) -> int:
        """Linearizable reads of one key."""
        return self._calls(RANGE, lambda key: pb.RangeRequest(key=key))

    def page(self) -> int:
        """Pages of lists, as Kubernetes reads them: one after the other, at the first one's revision."""
        pages = 0
        for _ in range(LISTS):
            first = _key(self._random.randrange(PAGE_KEYS))
            request = pb.RangeRequest(key=first, range_end=PREFIX_END, limit=PAGE_KEYS)
            page = pb.RangeResponse(more=True)
            while page.more:
                page = pb.RangeResponse.FromString(self._connection.call(RANGE, [request])[0])
                request.key = page.kvs[-1].key + b"\0"
                request.revision = request.revision or page.header.revision
                pages += 1
        return pages

    def stream(self) -> int:
        """Short lists with RangeStream, as Kubernetes reads a namespace."""
        for _ in range(STREAMS):
            first = self._random.randrange(KEYS - STREAM_KEYS)
            request = pb.RangeRequest(key=_key(first), range_end=_key(first + STREAM_KEYS))
            self._connection.call("/etcdserverpb.KV/RangeStream", [request])
        return STREAMS

    def event(self) -> int:
        """Events for watchers of all keys, including the puts of ten callers that cause them."""
        watch = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=PREFIX, range_end=PREFIX_END))
        streams = self._watches.open("/etcdserverpb.Watch/Watch", [watch] * WATCHERS)
        for _ in streams:
            self._watches.receive()
        for _ in range(FLUSH_PUTS // WATCHED_CALLERS):
            missing = WATCHERS * self._calls(PUT, self._put, WATCHED_CALLERS, WATCHED_CALLERS)
            while missing:
                missing -= len(pb.WatchResponse.FromString(self._watches.receive()).events)
        self._watches.cancel(streams)
        self._watches.call(RANGE, [pb.RangeRequest(key=PREFIX)])
        return WATCHERS * FLUSH_PUTS

    def large_update(self) -> int:
        """Updates of 10 KB by one caller, each with an event that also has the previous value."""
        keys = [b"%b%08d" % (LARGE_PREFIX, number) for number in range(LARGE_KEYS)]
        create = pb.WatchCreateRequest(key=LARGE_PREFIX, range_end=LARGE_PREFIX_END, prev_kv=True)
        streams = self._watches.open("/etcdserverpb.Watch/Watch", [pb.WatchRequest(create_request=create)])
        self._watches.receive()
        for number in range(FLUSH_PUTS):
            put = pb.PutRequest(key=keys[number % LARGE_KEYS], value=self._random.randbytes(LARGE_BYTES))
            if number < LARGE_KEYS:
                self._connection.call(PUT, [put])
            else:
                self._connection.call(TXN, [_guarded(put.key, pb.RequestOp(request_put=put))])
            self._watches.receive()
            self._settle()
        self._watches.cancel(streams)
        self._watches.call(RANGE, [pb.RangeRequest(key=PREFIX)])
        return FLUSH_PUTS

    def renewal(self) -> int:
        """Renewals of leases, each on a stream of its own, as `KeepAliveOnce` makes them."""
        for _ in range(CALLS // BATCH_CALLS):
            ids = [FIRST_LEASE + self._random.randrange(LEASES) for _ in range(BATCH_CALLS)]
            requests = [pb.LeaseKeepAliveRequest(ID=lease_id) for lease_id in ids]
            streams = self._connection.open("/etcdserverpb.Lease/LeaseKeepAlive", requests)
            for _ in streams:
                assert pb.LeaseKeepAliveResponse.FromString(self._connection.receive()).TTL > 0
            self._connection.cancel(streams)
        return CALLS

    def _calls(
        self, path: str, request: Callable[[bytes], Message], calls: int = CALLS, batch: int = BATCH_CALLS
    ) -> int:
        for _ in range(calls // batch):
            self._connection.call(path, [request(self._any_key()) for _ in range(batch)])
            self._settle()
        return calls

    def _any_key(self) -> bytes:
        return _key(self._random.randrange(KEYS))

    def _new_key(self, neighbour: bytes) -> bytes:
        return b"%b/%08x" % (neighbour, self._random.getrandbits(32))

    def _put(self, key: bytes) -> pb.PutRequest:
        return pb.PutRequest(key=key, value=self._random.randbytes(self._random.randint(*VALUE_BYTES)))

    def _txn(self, key: bytes) -> pb.TxnRequest:
        return _guarded(key, pb.RequestOp(request_put=self._put(key)))


def _guarded_create(put: pb.PutRequest) -> pb.TxnRequest:
    is_absent = pb.Compare(key=put.key, target=pb.Compare.MOD, mod_revision=0)
    return pb.TxnRequest(compare=[is_absent], success=[pb.RequestOp(request_put=put)])


def _guarded_delete(key: bytes) -> pb.TxnRequest:
    return _guarded(key, pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key)))


def _guarded(key: bytes, write: pb.RequestOp) -> pb.TxnRequest:
    exists = pb.Compare(key=key, target=pb.Compare.MOD, result=pb.Compare.GREATER, mod_revision=1)
    read = pb.RequestOp(request_range=pb.RangeRequest(key=key))
    return pb.TxnRequest(compare=[exists], success=[write], failure=[read])


def _key(number: int) -> bytes:
    return b"%b%08d" % (PREFIX, number)
