"""Simulated clients that read and write keys, and the history of their requests (`Call` objects).

Each client sends one request at a time, to any member. After a timeout, the outcome of the request is
unknown. There are only a few keys, so that clients conflict, and every written value is unique.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.server.interfaces.errors import CallerDeadline, ProposalDropped, TooManyRequests
from etcdpy.state.auth import AuthError
from etcdpy.state.mvcc.records import encode_revision
from tests.simulation.checkers import Violation
from tests.simulation.linearizability import Call, Effect
from tests.simulation.reads import read_in_steps

if TYPE_CHECKING:
    import random

    from etcdpy.server.interfaces.proposals import Result
    from tests.simulation.checkers import StoreChecker
    from tests.simulation.machine import Process, World

# Errors that guarantee that the request had no effect.
WITHOUT_EFFECT = (CallerDeadline, ProposalDropped, TooManyRequests, AuthError)


# The key range that `GroupClient` writes atomically, and its number of keys.
GROUP = b"t/"
GROUP_END = b"t0"
GROUP_KEYS = 3


def count_at_replica(process: Process, request: str) -> None:
    """Count a checked response if it comes from a read replica."""
    if process.member.is_read_replica:
        process.world.events[f"replica: {request}"] += 1


class CallHistory:
    """The requests of all clients, and the newest revision of each key that any client has seen."""

    def __init__(self, stores: StoreChecker) -> None:
        self.calls: list[Call] = []
        self.acknowledged: list[tuple[int, Call]] = []
        self._stores = stores
        self._newest_revisions: dict[bytes, int] = {}
        self._timestamp = 0

    def next_timestamp(self) -> int:
        """Return a logical timestamp later than all earlier ones."""
        self._timestamp += 1
        return self._timestamp

    def newest_revision(self, key: bytes) -> int:
        """Return the newest revision of the key that a client has seen."""
        return self._newest_revisions.get(key, 0)

    def record_revision(self, key: bytes, revision: int) -> None:
        """Record that a client has seen this revision of the key."""
        if revision > self._newest_revisions.get(key, 0):
            self._newest_revisions[key] = revision

    def check_write(self, call: Call, revision: int) -> None:
        """Check that an acknowledged write is in the store at its revision."""
        record = encode_revision(revision) + (b"t" if call.kind is Effect.DELETE else b"")
        data = self._stores.records.get(record)
        if data is None:
            raise Violation(f"{call} was acknowledged at revision {revision}, where there is no record")
        stored = KeyValue.FromString(data)
        if stored.key != call.key or (call.kind is not Effect.DELETE and stored.value != call.value):
            raise Violation(f"{call} was acknowledged at revision {revision}, which is {stored}")
        self.record_revision(call.key, revision)

    def check_written_once(self) -> None:
        """Check that no request was applied twice, regardless of the response that its client received."""
        keys = {call.key for call in self.calls}
        revisions: dict[bytes, int] = {}
        for kv in map(KeyValue.FromString, self._stores.records.values()):
            if (
                kv.key in keys
                and kv.value
                and revisions.setdefault(kv.value, kv.mod_revision) != kv.mod_revision
            ):
                raise Violation(f"{kv} was already written at revision {revisions[kv.value]}")


@dataclass(frozen=True, slots=True)
class Workload:
    """Settings shared by all clients: keys, pause between requests, timeout, and fraction of reads."""

    keys: list[bytes]
    pause_s: float
    timeout_s: float
    read_share: float


class KeyClient:
    """A simulated client that sends random reads, puts, deletes and compare-and-swaps, one at a time."""

    def __init__(self, world: World, number: int, history: CallHistory, workload: Workload) -> None:
        self._world = world
        self._clock = world.clock
        self._rng = world.rng
        self._number = number
        self._history = history
        self._workload = workload
        self._last_seen: bytes | None = None
        self._call: Call | None = None

    def act(self, _: object = None) -> None:
        """Send the next request."""
        process = self._world.choose_process(self._number)
        if self._world.is_healed:
            return
        if process is None:
            self._next()
            return
        call = self._new_call()
        self._call = call
        self._world.trace("call", self._number, process.machine.name, call)
        self._clock.later(self._workload.timeout_s * (0.2 + self._rng.random()), self._time_out, call)
        if call.kind is Effect.READ:
            self._read(process, call)
        else:
            self._history.calls.append(call)
            self._write(process, call)
        process.run_pending()

    def _new_call(self) -> Call:
        rng = self._rng
        key = self._workload.keys[int(rng.random() * len(self._workload.keys))]
        start = self._history.next_timestamp()
        value = b"%d" % start
        if rng.random() < self._workload.read_share:
            return Call(self._number, key, Effect.READ, start=start)
        draw = rng.random()
        if draw < 0.6:
            return Call(self._number, key, Effect.PUT, value, start=start)
        if draw < 0.75:
            return Call(self._number, key, Effect.DELETE, start=start)
        return Call(self._number, key, Effect.SWAP, value, self._last_seen, start=start)

    def _time_out(self, call: Call) -> None:
        """Give up on `call` if it is still unanswered, and schedule the next request."""
        if self._call is call:
            self._next()

    def _next(self) -> None:
        self._call = None
        self._clock.later(2 * self._workload.pause_s * self._rng.random(), self.act)

    def _finish(self, call: Call, seen: bytes | None) -> None:
        """Record the response. If the request has already timed out, its outcome stays unknown."""
        if self._call is call:
            call.seen = seen
            self._last_seen = seen
            call.end = self._history.next_timestamp()
            self._world.trace("answer", self._number, call)
            self._next()

    # Reading.

    def _read(self, process: Process, call: Call) -> None:
        known = self._history.newest_revision(call.key)

        def confirmed(error: Exception | None) -> None:
            if self._call is not call:
                return
            if error is None:
                read_in_steps(process, pb.RangeRequest(key=call.key), read)
            else:
                self._next()

        def read(kvs: list[bytes], count: int) -> None:
            if self._call is not call or process.machine.database.is_faulty:
                return
            kv = KeyValue.FromString(kvs[0]) if kvs else None
            if kv is not None and kv.mod_revision < known:
                raise Violation(f"{call} at {process.machine.name} gives {kv}, but {known} was known")
            if kv is not None:
                self._history.record_revision(call.key, kv.mod_revision)
            self._history.calls.append(call)
            count_at_replica(process, "read")
            self._finish(call, None if kv is None else kv.value)

        process.member.confirm_read(confirmed)

    # Writing.

    def _write(self, process: Process, call: Call) -> None:
        kind, request = _request(call, self._rng)

        def done(result: Result) -> None:
            if not process.alive or process.machine.database.is_faulty:
                return
            if result.error is not None:
                self._refused(call, result.error)
                return
            seen, has_written = _answer(call, result)
            if has_written:
                self._history.check_write(call, result.revision)
                count_at_replica(process, "write")
            self._finish(call, seen)

        process.propose(kind, request, done)

    def _refused(self, call: Call, error: Exception) -> None:
        self._world.trace("refused", self._number, type(error).__name__, call)
        if isinstance(error, WITHOUT_EFFECT):
            # The write had no effect, so forget it. If its value appears later, the linearizability check
            # fails.
            self._history.calls.remove(call)
        if self._call is call:
            self._next()


def _request(
    call: Call, rng: random.Random
) -> tuple[str, pb.PutRequest | pb.DeleteRangeRequest | pb.TxnRequest]:
    """Build the request for a call. Choose at random between key and range, and flat and nested Txn."""
    range_end = call.key + b"\0" if rng.random() < 0.3 else b""
    if call.kind is Effect.PUT:
        return "put", pb.PutRequest(key=call.key, value=call.value or b"", prev_kv=True)
    if call.kind is Effect.DELETE:
        return "delete_range", pb.DeleteRangeRequest(key=call.key, range_end=range_end, prev_kv=True)
    whole = pb.TxnRequest()
    txn = whole
    while rng.random() < 0.3:
        txn = txn.success.add().request_txn
    compare = txn.compare.add(result=pb.Compare.EQUAL, key=call.key, range_end=range_end)
    if call.expected is None:
        compare.target = pb.Compare.VERSION
        compare.version = 0
    else:
        compare.target = pb.Compare.VALUE
        compare.value = call.expected
    put = txn.success.add().request_put
    put.key = call.key
    put.value = call.value or b""
    txn.failure.add().request_range.key = call.key
    return "txn", whole


def _answer(call: Call, result: Result) -> tuple[bytes | None, bool]:
    """Return the previous value of the key, and whether the request changed the key."""
    assert result.response is not None, call
    data = result.response.SerializeToString()
    if call.kind is Effect.PUT:
        put = pb.PutResponse.FromString(data)
        return (put.prev_kv.value if put.HasField("prev_kv") else None), True
    if call.kind is Effect.DELETE:
        deletion = pb.DeleteRangeResponse.FromString(data)
        return (deletion.prev_kvs[0].value if deletion.prev_kvs else None), deletion.deleted > 0
    txn = pb.TxnResponse.FromString(data)
    while txn.responses[0].HasField("response_txn"):
        txn = txn.responses[0].response_txn
    if txn.succeeded:
        return call.expected, True
    kvs = txn.responses[0].response_range.kvs
    return (kvs[0].value if kvs else None), False


class GroupClient:
    """Writes, deletes and reads several keys in a single request, and checks that each request is atomic."""

    def __init__(self, world: World, pause_s: float) -> None:
        self._world = world
        self._clock = world.clock
        self._rng = world.rng
        self._pause_s = pause_s

    def act(self, _: object = None) -> None:
        """Send the next request."""
        if self._world.is_healed:
            return
        process = self._world.choose_process()
        if process is not None:
            draw = self._rng.random()
            if draw < 0.4:
                self._read(process)
            elif draw < 0.8:
                self._write(process)
            else:
                process.propose("delete_range", pb.DeleteRangeRequest(key=GROUP, range_end=GROUP_END))
            process.run_pending()
        self._clock.later(2 * self._pause_s * self._rng.random(), self.act)

    def _write(self, process: Process) -> None:
        value = b"%d" % self._rng.getrandbits(32)
        request = pb.TxnRequest()
        txn = request
        for number in range(GROUP_KEYS):
            if self._rng.random() < 0.3:
                txn = txn.success.add().request_txn
            put = txn.success.add().request_put
            put.key = GROUP + b"%d" % number
            put.value = value
        process.propose("txn", request)

    def _read(self, process: Process) -> None:
        def read(kvs: list[bytes], count: int) -> None:
            values = [KeyValue.FromString(kv).value for kv in kvs]
            if (len(values), count, len(set(values))) not in ((0, 0, 0), (GROUP_KEYS, GROUP_KEYS, 1)):
                raise Violation(f"{process.machine.name} has half of a transaction: {values}")

        def confirmed(error: Exception | None) -> None:
            if error is None:
                read_in_steps(process, pb.RangeRequest(key=GROUP, range_end=GROUP_END), read)

        process.member.confirm_read(confirmed)
