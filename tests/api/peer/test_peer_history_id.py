"""Members with different history ids refuse each other on every route, also on streams that are open."""

import asyncio

import pytest

from etcdpy.api.peer import probing
from etcdpy.api.peer.calls import try_urls
from etcdpy.api.peer.headers import HISTORY_ID, HISTORY_ID_MISMATCH, request_headers
from etcdpy.net.http1.client import HttpClient
from etcdpy.raft.messages import Entry
from tests.api.peer.fake_peers import CLUSTER, connect, heartbeat, pair, run
from tests.support.waiting import wait_until


@pytest.fixture(autouse=True)
def no_regular_probes(monkeypatch):
    monkeypatch.setattr(probing, "PROBE_INTERVAL_S", 3600)


def learn(peer, data):
    peer.member.history_id.derive([Entry(2, 5, data=data)])


def headers_of_stranger(cluster_id=CLUSTER):
    return {**request_headers(2, cluster_id, ["http://127.0.0.1:1"]), HISTORY_ID: "1", "x-raft-to": "1"}


def test_every_route_refuses_another_history():
    async def scenario():
        async with pair() as (one, _):
            learn(one, b"first")
            one.member.removed.add(2)  # must not become a 410
            routes = [(method, path) for path, (method, _) in one.listener._routes.items()]
            routes += [("GET", "/raft/stream/message/2"), ("POST", "/members/promote/3")]
            client = HttpClient()
            for method, path in routes:
                answer = await client.request(method, one.url, path, b"", headers_of_stranger(), seconds=30)
                assert (path, answer.status, answer.text) == (path, 412, HISTORY_ID_MISMATCH)
                assert answer.headers[HISTORY_ID] == f"{one.member.history_id.value:x}"

            def promote(url):
                return client.request(
                    "POST", url, "/members/promote/3", b"", headers_of_stranger(), seconds=30
                )

            assert await try_urls(client, (one.url,), promote, lambda status, body: status) is None
            answer = await client.request("POST", one.url, "/raft", b"", headers_of_stranger(7), seconds=30)
            assert answer.text == "cluster ID mismatch"
            await client.close()

    run(scenario)


@pytest.mark.parametrize("other", [None, b"first"], ids=["unknown", "equal"])
def test_streams_stay_open_if_the_ids_do_not_conflict(other):
    async def scenario():
        async with pair() as (one, two):
            await connect(one, two)
            writers = dict(one.transport.find(2).writers)
            if other:
                learn(two, other)
            learn(one, b"first")
            await wait_until(lambda: one.transport.metrics.peer(2).round_trips_s.count)
            one.transport.send([heartbeat(2, 1, term=9)])
            assert (await two.member.received.get()).term == 9
            assert one.transport.find(2).writers == writers
            assert one.transport.metrics.peer(2).disconnects == 0

    run(scenario)


@pytest.mark.parametrize("known_before", [0, 1, 2])
def test_different_ids_end_all_traffic(known_before):
    """So many of the two members know their id when they connect."""

    async def scenario():
        async with pair() as (one, two):
            ids = [(one, b"first"), (two, b"second")]
            for peer, data in ids[:known_before]:
                learn(peer, data)
            if known_before < 2:
                await connect(one, two)
            else:
                one.transport.add(2, [two.url])
                two.transport.add(1, [one.url])
            for peer, data in ids[known_before:]:
                learn(peer, data)
            if known_before == 1:
                assert not two.transport.find(1).has_streams  # at once, without a request
            await wait_until(lambda: one.member.history_id.foreign and two.member.history_id.foreign)
            assert one.member.history_id.foreign == {2: two.member.history_id.value}
            for sender, receiver in ((one, two), (two, one)):
                to = receiver.member.member_id
                sender.transport.send([heartbeat(to, sender.member.member_id)])
                assert await sender.member.unreachable.get() == to
                assert receiver.member.received.empty()
                assert sender.transport.active_since(to) is None

    run(scenario)


def test_a_restored_member_exchanges_no_message_with_other_data():
    async def scenario():
        async with pair() as (restored, old):
            restored.member.history_id.is_deriving = True
            restored.member.history_id.verify_origin(3, 0xAA)
            restored.member.history_id.on_learned()
            restored.transport.add(2, [old.url])
            old.transport.add(1, [restored.url])
            for sender, receiver in ((old, restored), (restored, old)):  # before any response has arrived
                sender.transport.send([heartbeat(receiver.member.member_id, sender.member.member_id)])
            assert await old.member.unreachable.get() == 1
            assert await restored.member.unreachable.get() == 2
            assert old.member.received.empty()
            assert restored.member.received.empty()
            assert (restored.member.history_id.foreign, old.member.history_id.foreign) == ({2: 0}, {1: 0})

    run(scenario)


def test_streams_close_when_an_empty_member_gets_other_data_without_an_id():
    async def scenario():
        async with pair() as (restored, empty):
            for peer, origin in ((restored, 0xAA), (empty, 0)):
                await peer.stop()
                peer.member.history_id.is_deriving = True
                peer.member.history_id.verify_origin(3 if origin else 0, origin)
                await peer.start()
            await connect(restored, empty)
            empty.member.history_id.snapshot_installed(9)
            assert not empty.transport.find(1).has_streams
            await wait_until(lambda: restored.member.history_id.foreign)

    run(scenario)


def test_a_removed_member_of_another_history_is_not_ended():
    async def scenario():
        async with pair() as (one, two):
            learn(one, b"first")
            learn(two, b"second")
            one.member.removed.add(2)
            two.transport.add(1, [one.url])
            await wait_until(lambda: two.member.history_id.foreign)
            assert not two.member.is_told_removed.is_set()

    run(scenario)


def test_a_stranger_with_the_id_of_a_member_does_not_close_its_streams():
    async def scenario():
        async with pair() as (one, two):
            learn(one, b"first")
            learn(two, b"first")
            await connect(one, two)
            client = HttpClient()
            path = "/raft/stream/message/2"
            answer = await client.request("GET", one.url, path, b"", headers_of_stranger(), seconds=30)
            await client.close()
            assert answer.status == 412
            assert one.transport.find(2).has_streams
            assert not one.member.history_id.foreign

    run(scenario)


def test_the_conflict_ends_when_the_peer_returns_with_other_data():
    async def scenario():
        async with pair() as (one, two):
            learn(one, b"first")
            learn(two, b"second")
            one.transport.add(2, [two.url])
            await wait_until(lambda: one.member.history_id.foreign)
            learn(two, b"first")
            await asyncio.wait_for(connect(one, two), 30)
            assert not one.member.history_id.foreign

    run(scenario)
