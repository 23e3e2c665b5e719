"""Leases through both clients, on etcd and etcdpy: renewal, loss and release."""

import asyncio
import threading
from typing import TYPE_CHECKING

import pytest

from etcdpy.client import AsyncClient, Client, LeaseExists, LeaseNotFound
from tests.support.waiting import eventually, wait_until

if TYPE_CHECKING:
    from etcdpy.testing.servers import Etcd
    from tests.client.lease_clock import LeaseClock

TIMEOUT_S = 30.0


@pytest.mark.release
def test_lease_is_granted_renewed_and_revoked(client: Client) -> None:
    lease = client.grant(60)
    client.put("leased", "1", lease=lease)
    kv = client.get("leased").kv
    assert kv is not None
    assert kv.lease == lease
    assert lease in client.leases()
    left = client.time_to_live(lease, keys=True)
    assert (left.id, left.granted_ttl, left.keys) == (lease, 60, [b"leased"])
    assert 0 < left.ttl <= 60
    assert client.keep_alive_once(lease) == 60
    with pytest.raises(LeaseExists):
        client.grant(60, id=lease)
    client.revoke(lease)
    assert client.get("leased").kv is None
    for call in (client.revoke, client.time_to_live, client.keep_alive_once):
        with pytest.raises(LeaseNotFound):
            call(lease)


def test_lease_is_renewed_until_its_block_ends(either_server: Etcd, clock: LeaseClock) -> None:
    with Client(either_server.endpoint) as client:
        with client.lease(60) as lease:
            client.put("kept", "1", lease=lease)
            for _ in range(4):
                eventually(clock.advance_to_renewal(lease))
            assert client.get("kept").value == b"1"
            assert not lease.is_lost
            lease.check()
        assert client.get("kept").kv is None
        assert (lease.is_lost, lease.is_held) == (False, False)


def test_loss_of_a_lease_runs_its_callbacks(either_server: Etcd, clock: LeaseClock) -> None:
    with Client(either_server.endpoint) as client, Client(either_server.endpoint) as other:
        lease = client.lease(60)
        notified = threading.Event()
        lease.on_lost(notified.set)
        assert not lease.wait_lost(0.01)
        other.revoke(lease)
        clock.advance(21)
        assert lease.wait_lost(TIMEOUT_S)
        assert notified.wait(TIMEOUT_S)
        with pytest.raises(LeaseNotFound):
            lease.check()
        late = threading.Event()
        lease.on_lost(late.set)
        assert late.is_set()
        lease.revoke()


def test_released_lease_can_be_kept_alive_again(either_server: Etcd) -> None:
    with Client(either_server.endpoint) as client:
        lease = client.lease(60)
        lease.release()
        with client.watch("never"):
            assert not lease.wait_lost(0.1)
        again = client.keep_alive(lease)
        assert again.id == lease.id
        again.revoke()


def test_release_of_one_object_leaves_the_others_of_the_same_lease(either_server: Etcd) -> None:
    with Client(either_server.endpoint) as client:
        first = client.lease(600)
        released, last = client.keep_alive(first), client.keep_alive(first)
        for _ in range(2):
            released.release()
        client.revoke(first)
        assert first.wait_lost(TIMEOUT_S)
        assert last.wait_lost(TIMEOUT_S)
        assert not released.wait_lost(TIMEOUT_S)


def test_async_lease_is_renewed_and_reports_its_loss(either_server: Etcd, clock: LeaseClock) -> None:
    async def scenario() -> None:
        async with AsyncClient(either_server.endpoint) as client:
            async with client.lease(60) as lease:
                await client.put("kept", "1", lease=lease)
                for _ in range(4):
                    await wait_until(clock.advance_to_renewal(lease))
                assert (await client.get("kept")).value == b"1"
                assert (await lease.time_to_live(keys=True)).keys == [b"kept"]
            assert (await client.get("kept")).kv is None
            lease = await client.lease(600)
            lost = asyncio.Event()
            lease.on_lost(lost.set)
            await client.revoke(lease)
            await asyncio.wait_for(lost.wait(), TIMEOUT_S)
            assert await lease.wait_lost()

    asyncio.run(asyncio.wait_for(scenario(), 30))
