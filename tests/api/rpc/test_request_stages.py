"""A request that waits is counted once, and leaves nothing behind. A write is checked after its wait."""

import pytest

from etcdpy.api.rpc.grpc.errors import Code
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.apply.large_txn_response import LargeTxnResponse
from etcdpy.server.interfaces.errors import DataLoss, FlushStalled
from etcdpy.server.repair.damage_guard import Guard
from tests.api.rpc.bench import KEYS, Bench

pytestmark = [pytest.mark.land, pytest.mark.patches]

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

    def check_request(self, request, is_permitted, done):
        done(self.error if is_permitted() else None)


def find_damage(bench):
    bench.member.state.damage.is_healthy = False
    bench.member.guard.error = DataLoss("the index entry is damaged")


@pytest.fixture
def bench():
    return Bench(ScriptedGuard())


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
    plain = Bench(ScriptedGuard())
    plain.send(*READS[read])
    bench.make_cold()
    bench.fill_memory()
    bench.send(*READS[read])
    bench.end_fetch()
    bench.admit()
    assert bench.call.is_finished
    assert bench.call.sent == plain.call.sent
    assert bench.member.metrics.reads.count == plain.member.metrics.reads.count
    assert bench.member.state.store.metrics.ranges == plain.member.state.store.metrics.ranges
    assert list(bench.member.metrics.requests.histograms) == [("readonly_txn", True)] * (read != "stream")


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


@pytest.mark.parametrize("error", [None, DataLoss("damaged")])
def test_a_write_counts_as_memory_while_it_is_checked(bench, error):
    waiting = []
    bench.member.guard.check_request = lambda _request, _is_permitted, done: waiting.append(done)
    bench.send("put", WRITE)
    assert bench.call.client.write_bytes > 0
    waiting.pop()(error)
    assert (bench.call.closed, bench.call.client.write_bytes) == (True, 0)


def test_a_write_is_checked_after_its_fetch(bench):
    bench.make_cold()
    bench.send("put", WRITE)
    find_damage(bench)
    bench.end_fetch()
    assert (bench.call.error.code, bench.member.proposals) == (Code.DATA_LOSS, [])


def test_a_write_is_refused_if_the_flush_has_stalled_during_its_fetch(bench):
    bench.make_cold()
    bench.send("put", WRITE)
    bench.member.state.damage.is_healthy = False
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
