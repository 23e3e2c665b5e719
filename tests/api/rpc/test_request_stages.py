"""A request that waits is checked again afterwards, and leaves nothing behind."""

from __future__ import annotations

import pytest

from etcdpy.api.rpc.grpc.backpressure import Backpressure, Client, Need
from etcdpy.api.rpc.grpc.errors import FAULTS, Code
from etcdpy.api.rpc.services.kv import KV
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.apply.large_txn_response import LargeTxnResponse
from etcdpy.server.base.errors import DataLoss, FlushStalled
from etcdpy.server.base.scheduler import Scheduler
from etcdpy.server.repair.damage_guard import Guard
from tests.api.rpc.fakes import FakeMember, RecordingCall

pytestmark = pytest.mark.patches

MEMORY_BYTES = 64 << 20
KEY_COUNT = 20
KEYS = {"key": b"k", "range_end": b"l"}
COMPARE = pb.Compare(**KEYS, target="VERSION", version=1)
READS = {
    "stream": ("range_stream", pb.RangeRequest(**KEYS)),
    "txn": ("txn", pb.TxnRequest(success=[{"request_range": KEYS}])),
    "range compare": ("txn", pb.TxnRequest(compare=[COMPARE], success=[{"request_range": {"key": b"k1"}}])),
}
WRITE = pb.PutRequest(key=b"k1", value=b"new", prev_kv=True)


class ScriptedGuard(Guard):
    checks_writes = True
    write_refusal = None
    error = None

    def check_keys(self, ranges, revision=0):
        if self.error is not None:
            raise self.error

    def check_request(self, request, is_permitted, done):
        done(self.error if is_permitted() else None)


class Bench:
    """A member whose fetches, admissions and scheduled steps happen only when the test says so."""

    def __init__(self):
        self.member = FakeMember(guard=ScriptedGuard())
        self.scheduled = []
        self.fetches = []
        self.member.work = Scheduler(self.scheduled.append, lambda: 0.0)
        shared = Backpressure(self.member.work, lambda: True)
        shared.set_limits(MEMORY_BYTES, MEMORY_BYTES)
        self.others = Client(shared, "others")
        self.call = RecordingCall()
        self.call.client = Client(shared, "caller")
        for number in range(KEY_COUNT):
            self.member.write(b"k%d" % number, bytes(100_000))

    def send(self, method, request):
        try:
            getattr(KV(self.member), method)(self.call, request.SerializeToString())
        except FAULTS as fault:
            self.call.fail_with(fault)
        self.run()

    def run(self):
        while self.scheduled:
            self.scheduled.pop(0)()

    def make_cold(self, *, can_fetch=True):
        def fetch(queue, lookups, done):
            if can_fetch:
                self.fetches.append(done)
            return can_fetch

        self.member.state.backend.is_cold = True
        self.member.state.backend.fetch = fetch

    def end_fetch(self):
        (done,) = self.fetches
        assert not self.call.sent
        self.member.state.backend.fetch = lambda *arguments: False  # later steps find their pages
        done()
        self.run()

    def fill_memory(self):
        self.others.reserve(MEMORY_BYTES)

    def admit(self):
        assert Need.READ in self.call.client.waiting
        self.others.reserve(-MEMORY_BYTES)
        self.run()

    def find_damage(self):
        self.member.is_damaged = True
        self.member.guard.error = DataLoss("the index entry is damaged")

    def enable_auth(self):
        auth = self.member.state.auth
        auth.user_add(pb.AuthUserAddRequest(name="root", options={"no_password": True}))
        auth.user_grant_role(pb.AuthUserGrantRoleRequest(user="root", role="root"))
        auth.enable(pb.AuthEnableRequest())


WAITS = {"fetch": (Bench.make_cold, Bench.end_fetch), "admission": (Bench.fill_memory, Bench.admit)}
CHANGES = {"auth": (Bench.enable_auth, Code.INVALID_ARGUMENT), "damage": (Bench.find_damage, Code.DATA_LOSS)}


@pytest.fixture
def bench():
    return Bench()


@pytest.mark.parametrize("read", READS)
def test_a_linearizable_read_waits_for_its_confirmation(bench, read):
    bench.member.delays_responses = True
    bench.send(*READS[read])
    assert not bench.call.sent
    bench.member.release()
    bench.run()
    assert bench.call.is_finished


@pytest.mark.parametrize("read", READS)
def test_a_read_that_has_waited_twice_is_counted_once(bench, read):
    plain = Bench()
    plain.send(*READS[read])
    bench.make_cold()
    bench.fill_memory()
    bench.send(*READS[read])
    bench.end_fetch()
    bench.admit()
    assert bench.call.is_finished
    assert bench.call.sent == plain.call.sent
    assert bench.member.state.store.metrics.ranges == plain.member.state.store.metrics.ranges
    assert list(bench.member.metrics.requests.histograms) == [("readonly_txn", True)] * (read != "stream")


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("wait", WAITS)
@pytest.mark.parametrize("read", READS)
def test_a_read_is_checked_again_after_a_wait(bench, read, wait, change):
    begin_wait, end_wait = WAITS[wait]
    make_change, code = CHANGES[change]
    begin_wait(bench)
    bench.send(*READS[read])
    make_change(bench)
    end_wait(bench)
    assert (bench.call.error.code, bench.call.sent) == (code, [])


@pytest.mark.parametrize(("method", "request_"), [*READS.values(), ("put", WRITE)])
def test_a_caller_without_permission_gets_no_fetch(bench, method, request_):
    bench.make_cold()
    bench.enable_auth()
    bench.member.propose = lambda *arguments: bench.call.finish()  # applying refuses the write
    bench.send(method, request_)
    assert (bench.call.closed, bench.fetches) == (True, [])


@pytest.mark.parametrize("can_fetch", [True, False])
def test_a_write_to_a_cold_database_releases_its_cost(bench, can_fetch):
    bench.make_cold(can_fetch=can_fetch)
    bench.send("put", WRITE)
    if can_fetch:
        assert bench.call.client.write_bytes > 0
        bench.end_fetch()
    assert bench.call.is_finished
    assert bench.call.client.write_bytes == 0


def test_a_write_is_checked_after_its_fetch(bench):
    bench.make_cold()
    bench.send("put", WRITE)
    bench.find_damage()
    bench.end_fetch()
    assert (bench.call.error.code, bench.member.proposals) == (Code.DATA_LOSS, [])


def test_a_write_is_refused_if_the_flush_has_stalled_during_its_fetch(bench):
    bench.make_cold()
    bench.send("put", WRITE)
    bench.member.is_damaged = True
    bench.member.guard.write_refusal = FlushStalled()
    bench.end_fetch()
    assert (bench.call.error.code, bench.member.proposals) == (Code.UNAVAILABLE, [])


def test_a_write_needs_no_check_if_a_peer_has_joined_during_its_fetch(bench):
    bench.make_cold()
    bench.send("put", WRITE)
    bench.member.guard.checks_writes = False
    bench.member.guard.error = DataLoss("only a check would find this")
    bench.end_fetch()
    assert bench.call.is_finished


def test_a_checked_txn_reads_its_large_range_in_steps(bench, monkeypatch):
    monkeypatch.delattr(LargeTxnResponse, "SerializeToString")  # reads all ranges at once
    bench.send("txn", pb.TxnRequest(success=[{"request_put": WRITE}, {"request_range": KEYS}]))
    assert (bench.call.is_finished, bench.call.error) == (True, None)
    assert [kind for kind, _ in bench.member.proposals] == ["txn"]
