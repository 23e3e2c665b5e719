"""Every log entry is in canonical form, however the client has encoded its request."""

from collections import Counter

import pytest
from google.protobuf.message import DecodeError

from etcdpy.api.rpc.grpc.request_decoding import decode_request
from etcdpy.api.rpc.services import Health, make_router
from etcdpy.commands.proxy.grpc.namespace import Namespace
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.lease_pb2 import LeaseInternalRequest
from etcdpy.proto.raft_internal_pb2 import InternalRaftRequest
from etcdpy.proto.wire.fast_requests import fast_decode_delete, fast_decode_put, fast_decode_txn
from etcdpy.proto.wire.protobuf import encode_field
from etcdpy.proto.wire.rewriter import REWRITTEN_FIELDS_MAX
from etcdpy.server.apply.repeated_logins import repeat_login
from etcdpy.server.apply.request_checks import TXN_LEVELS_MAX
from etcdpy.server.apply.requests import encode_request, kind_of
from tests.api.rpc.fakes import RecordingCall
from tests.server.three_members import LEASE, ThreeMembers
from tests.support.unusual_encodings import LOGGED_PATHS, WRITE_PATHS, UnusualEncoder, is_canonical

pytestmark = pytest.mark.land

PUT, DELETE, TXN = WRITE_PATHS
# The simulator puts its own disk under the member.
simulated = pytest.mark.patches


class Follower:
    """The services of a follower in a simulated cluster. `entries` is what it has passed to raft."""

    def __init__(self):
        self.cluster = ThreeMembers()
        self.leader = self.cluster.elect()
        self.process = next(one for one in self.cluster.processes if one is not self.leader)
        self.cluster.run_until(lambda: self.process.member.state.membership.cluster_version is not None)
        self.router = make_router(self.process.api, Health())
        self.entries = []
        propose = self.process.node.propose
        self.process.node.propose = lambda datas: (propose(datas), self.entries.extend(datas))

    def call(self, path, data):
        call = RecordingCall(path)
        self.router.start(self.router.method(path), call, data)
        self.process.run_pending()
        self.cluster.run_until(lambda: call.closed)
        return call

    def put(self, *keys):
        for key in keys:
            assert self.call(PUT, pb.PutRequest(key=key).SerializeToString()).error is None


def in_txn(operation_tag, request):
    return encode_field(b"\x12", encode_field(operation_tag, request))


@pytest.mark.release
@simulated
def test_entries_of_all_kinds_are_canonical(seed):
    follower, encoder = Follower(), UnusualEncoder(seed)
    for path in LOGGED_PATHS * 15 + WRITE_PATHS * 100:
        error = follower.call(path, encoder.request(path)).error
        assert error is None or "unmarshal" not in error.message
    for data in follower.entries:
        assert is_canonical(InternalRaftRequest, data), data.hex()
    assert len(set(map(kind_of, follower.entries))) >= len(LOGGED_PATHS)


@pytest.mark.release
@simulated
@pytest.mark.parametrize(
    ("path", "sent", "logged"),
    [
        (DELETE, "0a0161 1200", "0a0161"),  # for etcd 3.6, an empty end is the end of all keys
        (TXN, "1207 1a05 0a0161 1200", "1205 1a03 0a0161"),
        (PUT, "0a0162 12036e6577 1a0130", "0a0162 12036e6577"),  # ends a member of 3.6
        (PUT, "0a0162 1200 1800", "0a0162"),
        (PUT, "0a8100 62", "0a0162"),
        (PUT, "8a80808080808080 00 81808080808080 00 62", "0a0162"),
        (TXN, "1205 1203 0a0161 0a07 1002 1a0161 3000", "0a07 1002 1a0161 3000 1205 1203 0a0161"),
    ],
)
def test_examples(path, sent, logged):
    follower = Follower()
    assert follower.call(path, bytes.fromhex(sent)).error is None
    entry = InternalRaftRequest.FromString(follower.entries[-1])
    assert entry.ListFields()[0][1].SerializeToString() == bytes.fromhex(logged)
    assert is_canonical(InternalRaftRequest, follower.entries[-1])


def nest(txn, levels):
    for _ in range(levels - 1):
        txn = in_txn(b"\x22", txn)
    return txn


@pytest.mark.release
@simulated
def test_unknown_fields_are_discarded_at_every_level():
    follower = Follower()
    for levels in range(1, TXN_LEVELS_MAX + 1):
        sent = nest(in_txn(b"\x12", bytes.fromhex("0a0162 1a0130")) + b"\x78\x01", levels)
        assert follower.call(TXN, sent).error is None
        assert encode_field(b"\x32", nest(in_txn(b"\x12", b"\x0a\x01b"), levels)) in follower.entries[-1]


@simulated
def test_the_size_limit_applies_to_the_canonical_form():
    follower = Follower()
    padding = encode_field(b"\x7a", bytes(follower.process.member.config.max_request_bytes))
    assert follower.call(PUT, b"\x0a\x01a" + padding).error is None


@simulated
def test_an_unused_password_is_not_logged():
    follower = Follower()
    request = pb.AuthUserAddRequest(name="u", password="secret", options={"no_password": True})
    assert follower.call("/etcdserverpb.Auth/UserAdd", request.SerializeToString()).error is None
    assert b"secret" not in follower.entries[-1]


@simulated
def test_a_forwarded_lease_lookup_is_canonical():
    follower = Follower()
    follower.cluster.propose(follower.leader, "lease_grant", pb.LeaseGrantRequest(ID=LEASE, TTL=60))
    received = []
    look_up = follower.leader.peer_api.lease_time_to_live
    follower.leader.peer_api.lease_time_to_live = lambda data, done: (
        received.append(data),
        look_up(data, done),
    )
    assert follower.call("/etcdserverpb.Lease/LeaseTimeToLive", bytes([8, LEASE, 0x12, 0])).error is None
    assert is_canonical(LeaseInternalRequest, received[0])


@pytest.mark.release
@simulated
@pytest.mark.parametrize(
    ("kind", "data", "keys"),
    [
        ("delete_range", "0a0161 1200", [b"b"]),
        ("put", "0a0163 1200 1800", [b"a", b"b", b"c"]),
        ("put", "0a 81808080808000 63", [b"a", b"b", b"c"]),
        ("put", "0a0163 1a0130", [b"a", b"b", b"c"]),
        ("txn", "12 8a8080808000 12 838080808000 0a0163", [b"a", b"b", b"c"]),
        ("txn", "1205 1203 0a0163 0a09 0800 1002 1a0163 3000", [b"a", b"b", b"c"]),
    ],
)
def test_entries_of_earlier_releases_apply_as_before(kind, data, keys):
    follower, results = Follower(), []
    follower.put(b"a", b"b")
    follower.process.member.propose(kind, bytes.fromhex(data), results.append)
    follower.cluster.run_until(lambda: bool(results))
    found = follower.call("/etcdserverpb.KV/Range", b"\x0a\x01\0\x12\x01\0").sent[0]
    assert [kv.key for kv in pb.RangeResponse.FromString(found).kvs] == keys


def test_repeated_logins_are_canonical():
    for data in repeat_login(encode_request("authenticate", b"\x0a\x01u", 5)):
        assert is_canonical(InternalRaftRequest, data)


@pytest.mark.release
def test_the_fast_path_accepts_only_the_canonical_form(seed):
    names = "compare success failure request_put request_range key value lease result target version"
    names += " request_delete_range"
    encoder, accepted = UnusualEncoder(seed, only=names.split()), Counter()
    for path, decode, message_type in (
        (PUT, fast_decode_put, pb.PutRequest),
        (DELETE, fast_decode_delete, pb.DeleteRangeRequest),
        (TXN, fast_decode_txn, pb.TxnRequest),
    ):
        for _ in range(2000):
            data = encoder.request(path)
            if decode(data) is not None:
                accepted[path] += 1
                assert is_canonical(message_type, data), data.hex()
    assert min(accepted[PUT], accepted[DELETE], accepted[TXN]) > 20


@pytest.mark.parametrize(
    "unusual",
    [
        "0a09 0800 1002 1a0161 3000 1205 1203 0a0161",  # a result of 0
        "0a07 1000 1a0161 2000 1205 1203 0a0161",  # a target of 0
        "0a08 108200 1a0161 3000 1205 1203 0a0161",
        "0a08 1002 1a810061 3000 1205 1203 0a0161",
        "0a08 1002 1a0161 308000 1205 1203 0a0161",
        "0a08 1003 1a0161 3a8000 1205 1203 0a0161",
        "0a8700 1002 1a0161 3000 1205 1203 0a0161",
        "1206 128300 0a0161",
        "1206 1a04 0a810061",
        "1207 1a05 0a0161 1200",  # an empty range_end
        "1207 1a05 0a0161 1800",  # prev_kv is false
        "1207 1205 0a0161 1200",
        "1205 1203 0a0161 1a06 0a04 0a810061",
        "1a05 0a03 0a0161 1205 1203 0a0161",
    ],
)
def test_the_fast_path_takes_a_txn_only_in_its_canonical_form(unusual):
    data = bytes.fromhex(unusual)
    assert fast_decode_txn(data) is None
    assert fast_decode_txn(pb.TxnRequest.FromString(data).SerializeToString()) is not None


def test_the_proxy_passes_no_unknown_field_on():
    for prefix in (b"", b"app/"):
        sent = nest(in_txn(b"\x1a", bytes.fromhex("0a0161 1001")), TXN_LEVELS_MAX)
        request = decode_request(pb.TxnRequest, sent)
        Namespace(prefix).enter(request)
        assert is_canonical(pb.TxnRequest, request.SerializeToString())


LONG_TAG = bytes.fromhex("8a8080808000 0161")


@pytest.mark.parametrize(
    "end", ["0a05", "0001", "7c", "7b", "7b74", "0e", "0d00", "808080801001", "18" + "80" * 10 + "00"]
)
def test_malformed_requests_are_refused(end):
    with pytest.raises(DecodeError):
        decode_request(pb.PutRequest, LONG_TAG + bytes.fromhex(end))


def test_rewriting_is_limited_and_takes_the_largest_flat_txn():
    read = pb.RangeRequest(**{field.name: 1 for field in pb.RangeRequest.DESCRIPTOR.fields[2:]}, key=b"a")
    compare = pb.Compare(result=1, target=2, key=b"a", mod_revision=1, range_end=b"b")
    operations = [pb.RequestOp(request_range=read)] * 128
    request = pb.TxnRequest(compare=[compare] * 128, success=operations, failure=operations)
    long_tag = bytes.fromhex("f88080808000 01")
    assert decode_request(pb.TxnRequest, long_tag + request.SerializeToString()).failure == request.failure
    with pytest.raises(DecodeError):
        decode_request(pb.PutRequest, LONG_TAG * (REWRITTEN_FIELDS_MAX + 1))
