"""The prefixes under which `top` counts requests, and its tables of a fixed size."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcdpy.api.rpc.grpc.request_keys import PREFIX_BYTES_MAX, Prefixes
from etcdpy.api.rpc.grpc.traffic_tables import FLOWS_MAX, ROWS_MAX, Tables
from etcdpy.proto import election_pb2, lock_pb2
from etcdpy.proto import rpc_pb2 as pb

pytestmark = pytest.mark.land

KV = "/etcdserverpb.KV/"
PREFIXES = Prefixes(b"/", 2)
KEY = b"/a/b/c"
VALUE = b"/secret/value/"


@pytest.mark.parametrize(
    ("key", "range_end", "prefix"),
    [
        (b"/a/b/c/d", b"", b"/a/b/"),
        (b"a/b", b"", b"a/"),
        (b"flat", b"", b""),
        (b"/team", b"/tean", b"/team"),
        (b"/a/page\0", b"/a0", b"/a/"),
        (b"\0", b"\0", b"\0"),
        (b"/a/" + b"x" * PREFIX_BYTES_MAX + b"/", b"", b"/a/"),
        (b"/registry/pods/default/web", b"", b"/registry/pods/"),
        (b"/registry/minions/node.example.com", b"", b"/registry/minions/"),
        (b"/registry/services/specs/default/web", b"", b"/registry/services/specs/"),
        (b"/registry/example.com/widgets/default/a", b"", b"/registry/example.com/widgets/"),
        (b"/settings/example.com/widgets/a", b"", b"/settings/example.com/"),
    ],
)
def test_prefixes(key, range_end, prefix):
    assert PREFIXES.of_range(key, range_end) == prefix
    request = pb.RangeRequest(key=key, range_end=range_end, limit=5)
    assert PREFIXES.of_request(KV + "Range", request.SerializeToString()) == prefix


def test_a_separator_of_several_bytes():
    assert Prefixes(b"::", 2).of_range(b"a:b::c::d::e", b"") == b"a:b::c::"


@pytest.mark.parametrize(
    ("path", "message", "prefix"),
    [
        (KV + "Put", pb.PutRequest(value=VALUE), b""),
        (KV + "Txn", pb.TxnRequest(compare=[{"key": KEY, "value": VALUE}]), b"/a/b/"),
        (KV + "Txn", pb.TxnRequest(compare=[{"value": VALUE}]), b""),
        (
            KV + "Txn",
            pb.TxnRequest(compare=[{"key": b"/l/"}], success=[{"request_put": {"key": KEY}}]),
            b"/a/b/",
        ),
        (KV + "Txn", pb.TxnRequest(success=[{"request_put": {"key": b"/ab", "value": b"/ac"}}]), b""),
        (
            KV + "Txn",
            pb.TxnRequest(success=[{"request_range": {"key": b"/ab", "range_end": b"/ac"}}]),
            b"/ab",
        ),
        (KV + "Txn", pb.TxnRequest(failure=[{"request_delete_range": {"key": KEY}}]), b"/a/b/"),
        (KV + "Txn", pb.TxnRequest(success=[{"request_txn": {"compare": [{"value": VALUE}]}}]), b""),
        ("/v3lockpb.Lock/Lock", lock_pb2.LockRequest(name=KEY), b"/a/b/"),
        ("/v3electionpb.Election/Proclaim", election_pb2.ProclaimRequest(leader={"name": KEY}), b"/a/b/"),
        ("/v3electionpb.Election/Proclaim", election_pb2.ProclaimRequest(value=VALUE), b""),
        ("/etcdserverpb.Auth/Authenticate", pb.AuthenticateRequest(name="/a/", password="/b/"), b""),
    ],
)
def test_only_keys_give_a_prefix(path, message, prefix):
    assert PREFIXES.of_request(path, message.SerializeToString()) == prefix


@given(st.sampled_from(["Range", "Put", "Txn"]), st.binary(max_size=40))
def test_malformed_requests_raise_nothing(method, data):
    assert PREFIXES.of_request(KV + method, data) in data


def test_heavy_rows_outlast_many_light_ones():
    tables = Tables(PREFIXES)
    for number in range(ROWS_MAX):
        tables.flow("old", f"10.0.{number}.1:1", "Put", b"").requests += 100
    tables.flow("rare", "[::1]:1", "Range", b"/large/").sent_bytes += 1 << 30
    for number in range(20 * FLOWS_MAX):
        tables.flow("spread", f"10.1.{number}.1:1", "Put", b"/%d/" % number).requests += 1
        if number % 20 == 0:
            tables.flow("late", "unix", "Put", b"/late/").requests += 1
    tables.add_flows()
    rows = {name: table.rows for name, table in tables.by_name.items()}
    assert max(map(len, rows.values())) <= ROWS_MAX
    assert rows["users"]["spread",].requests == 20 * FLOWS_MAX
    assert rows["addresses"]["::1",].sent_bytes == 1 << 30
    assert rows["addresses"]["unix",].requests == pytest.approx(FLOWS_MAX, rel=0.05)
    assert rows["methods"]["Put",].requests == 100 * ROWS_MAX + 21 * FLOWS_MAX
