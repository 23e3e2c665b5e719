"""A Txn reads a single key without a range reader, with the same result and the same checks."""

import pytest

from etcdpy.api.rpc.services.read_only_txn import CountedReads, StoreAt
from etcdpy.proto.rpc_pb2 import TxnRequest
from etcdpy.proto.wire.kv_requests import MessageTxn
from etcdpy.server.apply.txn import RESPONSE_BYTES_MAX, read_txn
from etcdpy.state.lease import Lessor
from etcdpy.state.mvcc import Compacted, Store
from etcdpy.storage.backend import READ_ERRORS
from tests.state.mvcc.damaging import change_file, misdirect
from tests.support.applying import apply_txn

pytestmark = pytest.mark.land


def gets(*keys, **fields):
    return [{"request_range": {"key": key, **fields}} for key in keys]


def read(disk, operations):
    return read_txn(disk.store, MessageTxn(TxnRequest(success=operations)))


def test_fast_path_equals_the_general_one(disk):
    disk.put_all([b"a", b"deleted"])
    disk.put(b"empty", b"", 7)
    disk.delete(b"deleted")
    keys = (b"a", b"deleted", b"empty", b"missing")
    assert read(disk, gets(*keys)) == read(disk, gets(*keys, limit=1))
    for fields in ({}, {"limit": 1}):
        reads = CountedReads(disk.store)
        read_txn(reads, MessageTxn(TxnRequest(success=gets(*keys, **fields))))
        assert reads.count == len(keys)


def test_fast_path_equals_the_general_one_at_each_revision(disk):
    keys = (b"a", b"k" * 200, b"missing")
    for _ in range(2):
        disk.put_all(keys[:2])
        disk.put(b"a", b"", 7)
        disk.delete(b"a")
    lessor = Lessor(disk.backend, 2)
    for revision in range(1, disk.store.revision + 1):
        responses = []
        for fields in ({}, {"limit": 1}):
            operations = gets(*keys, revision=revision, **fields)
            txn = disk.store.begin()
            written = apply_txn(
                txn, lessor, TxnRequest(success=[{"request_put": {"key": b"k" * 200}}, *operations])
            )
            txn.end()
            found = (*written.responses[1:], *read(disk, operations).responses)
            responses.append([(list(each.response_range.kvs), each.response_range.count) for each in found])
        assert responses[0] == responses[1]


def test_get_at_a_revision_keeps_its_other_fields(disk):
    disk.put(b"a")
    (response,) = read(disk, gets(b"a", revision=2, count_only=True)).responses
    assert (response.response_range.count, list(response.response_range.kvs)) == (1, [])


def test_get_at_a_revision_that_is_compacted_during_the_compares_fails(disk):
    disk.put(b"a")
    disk.put(b"a")
    view = StoreAt(disk.store)
    disk.compact(3)
    with pytest.raises(Compacted):
        read_txn(view, MessageTxn(TxnRequest(success=gets(b"a", revision=2))))


@pytest.mark.patches
def test_gets_open_no_reader(disk, monkeypatch):
    disk.put(b"a")
    monkeypatch.delattr(Store, "open_range")
    response = read(disk, gets(b"a", b"b") + gets(b"a", serializable=True) + gets(b"a", revision=1))
    assert [one.response_range.count for one in response.responses] == [1, 0, 1, 0]


def test_large_values_are_left_to_later_steps(disk):
    disk.put(b"a", bytes(RESPONSE_BYTES_MAX // 2))
    assert [one.kvs for one in read(disk, gets(b"a") * 5).ranges] == [[]] * 3


@pytest.mark.parametrize("damaged", ["entry", "record"])
def test_damage_fails_the_response_but_no_write(disk, damaged):
    if damaged == "entry":
        misdirect(disk, b"b2", b"c")
    else:
        disk.put(b"b2", b"victim")
        change_file(disk, b"victim", b"victor")
    with pytest.raises(READ_ERRORS):
        read(disk, gets(b"b2"))
    with pytest.raises(READ_ERRORS):
        read(disk, gets(b"b2", revision=disk.store.revision))
    txn, request = disk.store.begin(), TxnRequest(success=[*gets(b"b2"), {"request_put": {"key": b"new"}}])
    apply_txn(txn, Lessor(disk.backend, 2), request)
    assert isinstance(txn.read_error, READ_ERRORS)
    assert [event.key for event in txn.end()] == [b"new"]
