"""A client whose requests are so large that a simulated member applies them in steps."""

from functools import partial
from typing import TYPE_CHECKING

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.kv_pb2 import KeyValue
from tests.simulation.checkers import Violation
from tests.simulation.operators import Operator
from tests.simulation.reads import read_in_steps, try_read

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from tests.simulation.machine import Process, World

# Rows per step in runs that use this client. `KEYS` exceeds the number of rows that one turn may touch.
ROWS_MAX = 6
KEYS = 72
START = b"b/"
END = b"b0"
# Fraction of actions that write. The remaining actions only check the members.
WRITES = 0.08
# Fraction of actions that start a multi-step read.
READS = 0.2
LEASE_TTL_S = 2
# Fraction of writes that also grant `KEYS` extra leases, which are never renewed.
MANY_LEASES = 0.1


class BulkClient(Operator):
    """Writes many keys at once, then deletes them with a range delete, with a Txn, or by ending their lease.

    It also checks that no member exposes a partially applied change, and counts the reads made while a large
    entry is being applied.
    """

    def __init__(self, world: World) -> None:
        super().__init__(world, 0.05)
        self._lease_id = 0

    def act(self, process: Process) -> None:
        """Check all members, and sometimes propose a change."""
        for machine in self._world.machines.values():
            if machine.process is not None and machine.process.member.state.applier.is_busy:
                self._world.events["read during a large entry"] += 1
                try_read(machine.process, partial(_check_whole, machine.process))
        try_read(process, partial(_check_whole, process))
        if not self._world.is_healed and self._rng.random() < READS:
            try_read(process, partial(self._read, process))
        if not self._world.is_healed and self._rng.random() < WRITES:
            has_keys = process.member.state.store.current(START + b"0") is not None
            (self._remove if has_keys else self._write)(process)

    def _read(self, process: Process) -> None:
        """Read the keys in steps, and check that concurrent changes do not affect the result."""
        rng = self._rng
        store = process.member.state.store
        revision = max(store.revision - rng.choice((0, 0, 3, 30)), store.compact_revision, 1)
        request = pb.RangeRequest(key=START, range_end=END, revision=revision, limit=rng.choice((0, 2, 20)))
        request.keys_only = rng.random() < 0.3
        everything = store.range(START, END, revision=revision, keys_only=request.keys_only).kvs
        if rng.random() < 0.3:
            request.sort_order = pb.RangeRequest.DESCEND
            everything.reverse()

        def check(kvs: list[bytes], count: int) -> None:
            self._world.events["large read"] += 1
            if kvs != everything[: request.limit or None] or count != len(everything):
                raise Violation(f"{process.machine.name} reads {len(kvs)} of {count} keys for {request}")

        read_in_steps(process, request, check)

    def _write(self, process: Process) -> None:
        self._lease_id = self._rng.choice((0, process.member.request_ids.next_lease_id()))
        if self._lease_id:
            self._propose(process, "lease_grant", pb.LeaseGrantRequest(ID=self._lease_id, TTL=LEASE_TTL_S))
        if self._rng.random() < MANY_LEASES:
            for _ in range(KEYS):
                grant = pb.LeaseGrantRequest(ID=process.member.request_ids.next_lease_id(), TTL=LEASE_TTL_S)
                self._propose(process, "lease_grant", grant)
        value = b"%d" % self._rng.getrandbits(32)
        request = pb.TxnRequest()
        for number in range(KEYS):
            put = request.success.add().request_put
            put.key = START + b"%d" % number
            put.value = value
            put.lease = self._lease_id
        self._propose(process, "txn", request)

    def _remove(self, process: Process) -> None:
        delete = pb.DeleteRangeRequest(key=START, range_end=END, prev_kv=self._rng.random() < 0.5)
        draw = self._rng.random()
        if self._lease_id and draw < 0.5:
            self._propose(process, "lease_revoke", pb.LeaseRevokeRequest(ID=self._lease_id))
        elif draw < 0.75:
            self._propose(process, "delete_range", delete)
        else:
            exist = pb.Compare(key=START, range_end=END, result=pb.Compare.GREATER, version=0)
            operations = [pb.RequestOp(request_delete_range=delete)]
            self._propose(process, "txn", pb.TxnRequest(compare=[exist], success=operations))

    def _propose(self, process: Process, kind: str, request: Message) -> None:
        process.propose(kind, request, self._counting(f"large {kind}"))


def _check_whole(process: Process) -> None:
    store = process.member.state.store
    values = {KeyValue.FromString(kv).value for kv in store.range(START, END).kvs}
    found = len(store.range(START, END, keys_only=True).kvs)
    counted = store.range(START, END, count_only=True).count
    if (len(values), found, counted) not in ((0, 0, 0), (1, KEYS, KEYS)):
        raise Violation(
            f"{process.machine.name} shows {found} keys, counts {counted}, with the values {values}"
        )
