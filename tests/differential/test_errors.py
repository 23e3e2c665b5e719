"""Limits of requests, with the codes and texts of the errors.

The tests run on etcd, too, which verifies the texts.
"""

from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.differential.refused_requests import REFUSED, delete_operation, put_operation, puts, success
from tests.support.client import Client, Refusal

if TYPE_CHECKING:
    from collections.abc import Callable

    from google.protobuf.message import Message

pytestmark = pytest.mark.land


COMPACTED = Refusal("OUT_OF_RANGE", "etcdserver: mvcc: required revision has been compacted")
LEASE_EXISTS = Refusal("FAILED_PRECONDITION", "etcdserver: lease already exists")


@pytest.mark.parametrize("name", REFUSED)
def test_error_code_and_text(either_client: Client, name: str) -> None:
    request, expected = REFUSED[name]
    before = either_client.revision()
    assert either_client.outcome(request) == expected
    assert either_client.revision() == before, "a refused request changed the store"


def test_long_key_and_large_value_are_accepted(either_client: Client) -> None:
    key, value = b"k" * 10_000, b"v" * 1_468_006  # 1.4 MiB
    either_client.put(key, value)
    (kv,) = either_client.range(key).kvs
    assert (kv.key, kv.value) == (key, value)
    assert either_client.range(key[:-1], key + b"\x00", keys_only=True).count == 1
    assert either_client.delete(key).deleted == 1


def test_txn_with_128_operations_succeeds(either_client: Client) -> None:
    response = either_client.ask(success(*puts(128)), pb.TxnResponse)
    assert len(response.responses) == 128
    assert either_client.delete(b"n/", b"n0").deleted == 128


def test_put_and_unbounded_delete_in_one_txn(either_client: Client) -> None:
    """etcd's check for duplicate keys does not detect this overlap."""
    response = either_client.ask(
        success(put_operation(b"zz"), delete_operation(b"z", b"\x00")), pb.TxnResponse
    )
    assert response.responses[1].response_delete_range.deleted == 1
    assert either_client.range(b"zz").count == 0


def test_lease_twice(either_client: Client) -> None:
    request = pb.LeaseGrantRequest(ID=77, TTL=1_000)
    granted = either_client.ask(request, pb.LeaseGrantResponse)
    assert (granted.ID, granted.TTL) == (77, 1_000)
    assert either_client.outcome(request) == LEASE_EXISTS
    either_client.call(pb.LeaseRevokeRequest(ID=77))


def test_short_lease_is_raised_to_the_minimum(either_client: Client) -> None:
    for lease, ttl in ((81, 0), (82, -5), (83, 1)):
        granted = either_client.ask(pb.LeaseGrantRequest(ID=lease, TTL=ttl), pb.LeaseGrantResponse)
        assert granted.TTL == 2, f"asked for {ttl}"


def test_requests_that_accept_an_unknown_lease(either_client: Client) -> None:
    renewed = either_client.keep_alive(404)
    assert isinstance(renewed, pb.LeaseKeepAliveResponse)
    assert (renewed.ID, renewed.TTL) == (404, 0)
    lookup = either_client.ask(pb.LeaseTimeToLiveRequest(ID=404, keys=True), pb.LeaseTimeToLiveResponse)
    assert (lookup.ID, lookup.TTL, lookup.grantedTTL) == (404, -1, 0)


def test_compacted_revision(either_client: Client) -> None:
    """The compacted revision is readable, older ones are not. Repeating a compaction is an error."""
    revision = [either_client.put(b"compacted", b"%d" % number) for number in range(4)][-1].header.revision
    either_client.call(pb.CompactionRequest(revision=revision - 1, physical=True))
    assert either_client.range(b"compacted", revision=revision - 1).kvs[0].value == b"2"
    requests: list[Callable[[int], Message]] = [
        lambda at: pb.RangeRequest(key=b"compacted", revision=at),
        lambda at: success(pb.RequestOp(request_range=pb.RangeRequest(key=b"compacted", revision=at))),
        lambda at: pb.HashKVRequest(revision=at),
        lambda at: pb.CompactionRequest(revision=at),
        lambda at: pb.CompactionRequest(revision=at + 1),
        lambda _: pb.CompactionRequest(revision=0),
        lambda _: pb.CompactionRequest(revision=-1),
    ]
    for request in requests:
        assert either_client.outcome(request(revision - 2)) == COMPACTED


@pytest.mark.parametrize("field", ["sort_order", "sort_target"])
def test_unknown_sort_option_is_refused(either_client: Client, field: str) -> None:
    request = pb.RangeRequest(key=b"k")
    setattr(request, field, 9)
    assert either_client.outcome(request) == Refusal("INVALID_ARGUMENT", "etcdserver: invalid sort option")


def test_hash_at_a_negative_revision_is_empty(either_client: Client) -> None:
    either_client.put(b"hashed")
    assert either_client.hash_kv(-5).hash == either_client.hash_kv(-1).hash != either_client.hash_kv().hash


def test_hash_response_has_the_revision(either_client: Client) -> None:
    revision = either_client.put(b"hashed").header.revision
    assert either_client.hash_kv().hash_revision == revision
    assert either_client.hash_kv(revision).hash_revision == revision
