"""Watches deliver revisions that are too large for one response, or too slow for etcd to split."""

from dataclasses import replace

import pytest

from etcdpy.client import EtcdError, Settings, op, prefix, rpcs
from etcdpy.proto import rpc_pb2 as pb

WAIT_S = 30
# A response is split at 2 MiB.
LIMIT_BYTES = 2_500_000


class LimitedResponse:
    """Stands in for protobuf's limit of 2 GiB."""

    @staticmethod
    def FromString(data):
        return pb.WatchResponse.FromString(data if len(data) < LIMIT_BYTES else b"\xff")


def delete_three_megabytes(client):
    for number in range(6):
        client.put(f"a/{number:0500000}", "")
    client.delete(prefix("a/"))


@pytest.mark.parametrize("limit", ["grpc", "protobuf"])
def test_revision_above_a_limit_arrives_in_fragments(connect_running, either_server, monkeypatch, limit):
    if limit == "protobuf":
        monkeypatch.setattr(rpcs, "WATCH", replace(rpcs.WATCH, response=LimitedResponse))
    settings = Settings(max_message_bytes=LIMIT_BYTES if limit == "grpc" else -1)
    client = connect_running(either_server.endpoint, settings=settings)
    with client.watch(prefix("a/"), only="delete") as watch:
        delete_three_megabytes(client)
        assert len(watch.next_batch(WAIT_S).events) == 6
    with client.watch(prefix("a/"), only="delete", fragment=False) as watch:
        delete_three_megabytes(client)
        with pytest.raises(EtcdError, match=r"larger than max|deserializing"):
            watch.next_batch(WAIT_S)


def test_limit_does_not_interrupt_other_watches(connect_running, shared_server):
    """An idle watch could not resume after the compaction."""
    client = connect_running(shared_server.endpoint, settings=Settings(max_message_bytes=LIMIT_BYTES))
    with client.watch("idle") as idle, client.watch(prefix("a/"), only="delete") as watch:
        client.put("other", "")
        client.compact(client.put("other", "").header.revision)
        delete_three_megabytes(client)
        watch.next_batch(WAIT_S)
        client.put("idle", "")
        assert len(idle.next_batch(WAIT_S).events) == 1


def test_previous_values_do_not_interrupt_watches(connect_running, either_server, monkeypatch):
    """A deletion's previous values can reach protobuf's limit within the default quota."""
    monkeypatch.setattr(rpcs, "WATCH", replace(rpcs.WATCH, response=LimitedResponse))
    client = connect_running(either_server.endpoint)
    for number in range(6):
        client.put(f"a/{number}", bytes(500_000))
    with client.watch("idle") as idle, client.watch(prefix("a/"), prev_kv=True) as watch:
        client.put("other", "")
        client.compact(client.put("other", "").header.revision)
        client.delete(prefix("a/"))
        assert len(watch.next_batch(WAIT_S).events) == 6
        client.put("idle", "")
        assert len(idle.next_batch(WAIT_S).events) == 1


@pytest.mark.slow
def test_deletion_of_many_keys_arrives(connect_running, either_server):
    """With fragments, etcd 3.7 would need minutes for it."""
    client = connect_running(either_server.endpoint, timeout=WAIT_S)
    for first in range(0, 80_000, 125):
        client.txn(then=[op.put(f"a/{number:020}", "") for number in range(first, first + 125)])
    with client.watch(prefix("a/")) as watch:
        client.delete(prefix("a/"))
        assert len(watch.next_batch(WAIT_S).events) == 80_000
