"""A Txn reads a single key without a range reader, with the same result and the same checks."""

import pytest

from etcdpy.api.rpc.services.read_only_txn import CountedReads
from etcdpy.proto.rpc_pb2 import TxnRequest
from etcdpy.proto.wire.kv_requests import MessageTxn
from etcdpy.server.apply.txn import RESPONSE_BYTES_MAX, read_txn
from etcdpy.state.lease import Lessor
from etcdpy.state.mvcc import Store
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


@pytest.mark.patches
def test_gets_open_no_reader(disk, monkeypatch):
    disk.put(b"a")
    monkeypatch.delattr(Store, "open_range")
    response = read(disk, gets(b"a", b"b") + gets(b"a", serializable=True))
    assert [one.response_range.count for one in response.responses] == [1, 0, 1]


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
    txn, request = disk.store.begin(), TxnRequest(success=[*gets(b"b2"), {"request_put": {"key": b"new"}}])
    apply_txn(txn, Lessor(disk.backend, 2), request)
    assert isinstance(txn.read_error, READ_ERRORS)
    assert [event.key for event in txn.end()] == [b"new"]
