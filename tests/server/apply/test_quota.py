"""The space quota estimates sizes as etcd does and refuses requests that do not fit."""

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.wire.kv_requests import DecodedPut, MessageTxn, convert_put
from etcdpy.proto.wire.lenient_decoder import decode_lenient
from etcdpy.proto.wire.protobuf import encode_varint
from etcdpy.server.apply.quota import QUOTA_BYTES_DEFAULT, Quota, estimate_size


def test_sizes_are_estimated_as_in_etcd() -> None:
    put = pb.PutRequest(key=b"k" * 10, value=b"v" * 20)
    assert estimate_size(convert_put(put)) == 286
    assert estimate_size(pb.LeaseGrantRequest(TTL=1)) == 64
    txn = pb.TxnRequest()
    txn.success.add().request_put.CopyFrom(put)
    txn.failure.add().request_put.CopyFrom(put)
    txn.failure.add().request_txn.success.add().request_put.CopyFrom(put)
    assert estimate_size(MessageTxn(txn)) == 2 * 286
    reads = pb.TxnRequest()
    reads.success.add().request_range.key = b"k"
    assert estimate_size(MessageTxn(reads)) == 0


def test_request_that_would_reach_the_limit_is_refused_unless_it_only_reads() -> None:
    quota = Quota(1000, lambda: 700)
    assert quota.fits(DecodedPut(b"k", b"v" * 42, 0))
    assert not quota.fits(DecodedPut(b"k", b"v" * 43, 0))
    full = Quota(1000, lambda: 5000)
    assert full.fits(MessageTxn(pb.TxnRequest()))
    assert not full.fits(pb.LeaseGrantRequest())


def test_zero_is_the_default_limit_and_negative_is_no_limit() -> None:
    assert Quota(0, lambda: 0).limit_bytes == QUOTA_BYTES_DEFAULT
    none = Quota(-1, lambda: 10**15)
    assert none.fits(DecodedPut(b"k", b"", 0))
    assert none.limit_bytes == -1, "what the status and /metrics show"


def test_refresh_looks_up_the_size() -> None:
    sizes = [0]
    quota = Quota(1000, lambda: sizes[0])
    sizes[0] = 5000
    assert quota.fits(DecodedPut(b"k", b"", 0))
    quota.refresh()
    assert not quota.fits(DecodedPut(b"k", b"", 0))


def test_a_burst_cannot_pass_the_limit_between_two_refreshes() -> None:
    sizes = [0]
    quota = Quota(10_000, lambda: sizes[0])
    while sizes[0] < 20_000 and quota.fits(DecodedPut(b"k", bytes(743), 0)):
        sizes[0] += 1000
    assert sizes[0] == 9000


def test_size_is_looked_up_again_before_a_request_is_refused() -> None:
    sizes = [5000]
    quota = Quota(1000, lambda: sizes[0])
    sizes[0] = 100
    assert quota.fits(DecodedPut(b"k", b"", 0))


def test_size_of_a_txn_that_is_deeper_than_the_stack() -> None:
    put = pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest(key=b"k"))]).SerializeToString()
    data = put
    for _ in range(3000):
        operation = b"\x22" + encode_varint(len(data)) + data  # RequestOp.request_txn
        data = put + b"\x12" + encode_varint(len(operation)) + operation  # TxnRequest.success
    assert estimate_size(MessageTxn(decode_lenient(pb.TxnRequest, data))) == 3001 * 257
    assert (
        estimate_size(convert_put(decode_lenient(pb.PutRequest, pb.PutRequest(key=b"k").SerializeToString())))
        == 257
    )


def test_a_request_that_needed_a_refresh_counts_against_the_next_one() -> None:
    sizes = [900]
    quota = Quota(1000, lambda: sizes[0])
    sizes[0] = 0
    assert quota.fits(DecodedPut(b"k", bytes(643), 0))
    sizes[0] = 900
    assert not quota.fits(DecodedPut(b"k", b"", 0))
