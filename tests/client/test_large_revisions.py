"""Watches deliver revisions that are too large for one response, or too slow for etcd to split."""

from contextlib import suppress
from dataclasses import replace

import pytest

from etcdpy.client import (
    CompactedError,
    EtcdError,
    ResourceExhausted,
    Settings,
    Unavailable,
    op,
    prefix,
    rpcs,
)
from etcdpy.proto import rpc_pb2 as pb
from tests.client.loop_thread import unwrapped

pytestmark = pytest.mark.release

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
def test_revision_above_a_limit_arrives(connect_running, either_server, monkeypatch, limit):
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


def test_previous_values_do_not_interrupt_other_watches(connect_running, either_server, monkeypatch):
    """A deletion's previous values can reach protobuf's limit within the default quota."""
    monkeypatch.setattr(rpcs, "WATCH", replace(rpcs.WATCH, response=LimitedResponse))
    client = connect_running(either_server.endpoint)
    for number in range(6):
        client.put(f"a/{number}", bytes(500_000))
    with client.watch("idle") as idle, client.watch(prefix("a/"), prev_kv=True) as behind:
        client.put("other", "")
        client.compact(client.put("other", "").header.revision)
        with client.watch(prefix("a/"), prev_kv=True) as watch:
            client.delete(prefix("a/"))
            assert len(watch.next_batch(WAIT_S).events) == 6
        with pytest.raises(CompactedError):  # as after any broken stream
            behind.next_batch(WAIT_S)
        client.put("idle", "")
        assert len(idle.next_batch(WAIT_S).events) == 1


def test_event_above_the_limit_ends_only_its_watch(connect_running, either_server):
    client = connect_running(either_server.endpoint, settings=Settings(max_message_bytes=2000))
    with client.watch("idle") as idle, client.watch(prefix("b/")) as watch:
        client.txn(then=[op.put(f"b/{number}", bytes(1500)) for number in range(3)])
        assert len(watch.next_batch(WAIT_S).events) == 3
        client.put("b/large", bytes(2500))
        with pytest.raises(ResourceExhausted, match="larger than max"):
            watch.next_batch(WAIT_S)
        with pytest.raises(ResourceExhausted, match="larger than max"):
            client.get("b/large")
        client.put("idle", "")
        assert len(idle.next_batch(WAIT_S).events) == 1


def test_progress_and_closing_reach_watches_with_and_without_previous_values(connect_running, shared_server):
    client = connect_running(shared_server.endpoint)
    watches = [client.watch("quiet", prev_kv=prev_kv) for prev_kv in (False, True)]
    for asking in watches:
        asking.request_progress()
        assert [watch.next_batch(WAIT_S).events for watch in watches] == [[], []]
    client.close()
    assert [watch.is_open for watch in watches] == [False, False]


def test_deletion_of_many_keys_arrives(connect_running, either_server):
    """With fragments, etcd 3.7 would need minutes for it."""
    client = connect_running(either_server.endpoint, timeout=WAIT_S)
    limited = connect_running(either_server.endpoint, settings=Settings(max_message_bytes=LIMIT_BYTES))
    for first in range(0, 100_000, 125):
        client.txn(then=[op.put(f"c/{number:020}", "") for number in range(first, first + 125)])
    watches = [one.watch(prefix("c/"), prev_kv=prev) for one in (client, limited) for prev in (False, True)]
    with limited.view(prefix("c/")) as view:
        revision = client.put("other", "").header.revision + 1
        with suppress(Unavailable):  # on a busy machine, etcd stops waiting for its own delete
            client.delete(prefix("c/"))
        assert [len(watch.next_batch(WAIT_S).events) for watch in watches] == [100_000] * 4
        view.wait_for_revision(revision, WAIT_S)
        assert len(unwrapped(view)) == 0
