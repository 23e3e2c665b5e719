"""The Lock and Election services, on our own gRPC server and on grpcio's."""

import asyncio
from typing import TYPE_CHECKING, Any

import pytest

from etcdpy.api.rpc.services import Health, make_router
from etcdpy.api.rpc.services.watch import PENDING_BYTES_MAX
from etcdpy.proto import election_pb2 as el
from etcdpy.proto import lock_pb2 as lk
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.interfaces.errors import NoSpace
from etcdpy.server.interfaces.scheduler import Scheduler
from tests.api.rpc.fakes import FakeMember, RecordingCall
from tests.api.rpc.harness import CallFailed, Client, run_async, serving_member
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from grpc import aio

pytestmark = [pytest.mark.land, pytest.mark.usefixtures("transport")]

LOCK, ELECTION = "/v3lockpb.Lock/", "/v3electionpb.Election/"
NO_LEASE = "etcdserver: requested lease not found"


def member_with_leases(*leases: int) -> FakeMember:
    member = FakeMember()
    for lease in leases:
        member.state.lessor.grant(lease, 60)
    return member


def keys(member: FakeMember) -> list[bytes]:
    found = member.state.store.range(b"\0", b"\0")
    return [pb.RangeResponse.FromString(b"\x12%c" % len(kv) + kv).kvs[0].key for kv in found.kvs]


def watchers(member: FakeMember) -> int:
    return member.state.hub.synced_watchers


async def lock(client: Client, name: bytes, lease: int = 0) -> lk.LockResponse:
    request = lk.LockRequest(name=name, lease=lease)
    response: lk.LockResponse = await client.send(LOCK + "Lock", request, lk.LockResponse)
    return response


async def unlock(client: Client, key: bytes) -> lk.UnlockResponse:
    response: lk.UnlockResponse = await client.send(
        LOCK + "Unlock", lk.UnlockRequest(key=key), lk.UnlockResponse
    )
    return response


async def campaign(client: Client, lease: int, value: bytes = b"v", **options: Any) -> el.CampaignResponse:
    request = el.CampaignRequest(name=b"e", lease=lease, value=value)
    response: el.CampaignResponse = await client.send(
        ELECTION + "Campaign", request, el.CampaignResponse, **options
    )
    return response


async def leader(client: Client) -> el.LeaderResponse:
    request = el.LeaderRequest(name=b"e")
    response: el.LeaderResponse = await client.send(ELECTION + "Leader", request, el.LeaderResponse)
    return response


class TestLock:
    @run_async
    async def test_free_lock_is_acquired(self) -> None:
        member = member_with_leases(0x1F)
        async with serving_member(member) as client:
            response = await lock(client, b"l", 0x1F)
            assert (response.key, response.header.revision) == (b"l/1f", 2)
            assert response.header.member_id == member.member_id
            assert member.state.lessor.lease_by_key.get(b"l/1f", 0) == 0x1F

    @run_async
    async def test_lock_without_a_lease_gets_one_of_sixty_seconds(self) -> None:
        member = FakeMember()
        async with serving_member(member) as client:
            response = await lock(client, b"l")
        (lease,) = member.state.lessor.leases()
        assert (response.key, lease.ttl) == (b"l/%x" % lease.id, 60)

    @run_async
    async def test_lock_can_be_acquired_again_with_the_same_lease(self) -> None:
        async with serving_member(member_with_leases(1)) as client:
            first, second = await lock(client, b"l", 1), await lock(client, b"l", 1)
            assert first.key == second.key
            assert second.header.revision == 2

    @run_async
    async def test_waiters_get_the_lock_in_the_order_of_their_requests(self) -> None:
        member = member_with_leases(1, 2, 3)
        async with serving_member(member) as client:
            holder = await lock(client, b"l", 1)
            second = asyncio.ensure_future(lock(client, b"l", 2))
            await wait_until(lambda: watchers(member) == 1)
            third = asyncio.ensure_future(lock(client, b"l", 3))
            await wait_until(lambda: watchers(member) == 2)
            await unlock(client, holder.key)
            response = await second
            assert (response.key, response.header.revision) == (b"l/2", 5)
            assert not third.done()
            await unlock(client, response.key)
            assert (await third).key == b"l/3"
            assert watchers(member) == 0

    @run_async
    async def test_wait_continues_when_an_earlier_waiter_cancels(self) -> None:
        member = member_with_leases(1, 2, 3)
        async with serving_member(member) as client:
            await lock(client, b"l", 1)
            second = asyncio.ensure_future(lock(client, b"l", 2))
            await wait_until(lambda: watchers(member) == 1)
            third = asyncio.ensure_future(lock(client, b"l", 3))
            await wait_until(lambda: watchers(member) == 2)
            second.cancel()
            await wait_until(lambda: keys(member) == [b"l/1", b"l/3"])
            await wait_until(lambda: watchers(member) == 1)
            await unlock(client, b"l/1")
            assert (await third).key == b"l/3"

    @run_async
    async def test_lock_is_released_when_the_lease_is_revoked(self) -> None:
        member = member_with_leases(1, 2)
        async with serving_member(member) as client:
            await lock(client, b"l", 1)
            second = asyncio.ensure_future(lock(client, b"l", 2))
            await wait_until(lambda: watchers(member) == 1)
            await client.call(
                "/etcdserverpb.Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=1).SerializeToString()
            )
            assert (await second).key == b"l/2"

    @run_async
    async def test_lock_fails_if_the_waiters_key_was_deleted(self) -> None:
        member = member_with_leases(1, 2)
        async with serving_member(member) as client:
            await lock(client, b"l", 1)
            waiting = asyncio.ensure_future(
                client.expect_error(LOCK + "Lock", lk.LockRequest(name=b"l", lease=2))
            )
            await wait_until(lambda: watchers(member) == 1)
            member.delete(b"l/2")
            member.delete(b"l/1")
            assert await waiting == (2, "mutex: session is expired")

    @run_async
    async def test_deadline_deletes_the_waiters_key(self) -> None:
        member = member_with_leases(1, 2)
        async with serving_member(member) as client:
            await lock(client, b"l", 1)
            request = lk.LockRequest(name=b"l", lease=2)
            code, _ = await client.expect_error(LOCK + "Lock", request, timeout=0.1)
            assert code == 4
            await wait_until(lambda: (keys(member), watchers(member)) == ([b"l/1"], 0))

    @run_async
    async def test_errors_have_etcds_text_and_code_unknown(self) -> None:
        member = FakeMember()
        async with serving_member(member) as client:
            request = lk.LockRequest(name=b"l", lease=9)
            assert await client.expect_error(LOCK + "Lock", request) == (2, NO_LEASE)
            unlock_request = lk.UnlockRequest()
            text = "etcdserver: key is not provided"
            assert await client.expect_error(LOCK + "Unlock", unlock_request) == (2, text)
            member.has_free_space = False
            text = "etcdserver: mvcc: database space exceeded"
            assert await client.expect_error(LOCK + "Lock", lk.LockRequest(name=b"l")) == (2, text)
            member.propose_error = NoSpace()
            member.has_free_space = True
            assert await client.expect_error(LOCK + "Lock", lk.LockRequest(name=b"l")) == (2, text)

    @run_async
    async def test_unlock_of_a_missing_key_succeeds(self) -> None:
        async with serving_member(FakeMember()) as client:
            assert (await unlock(client, b"l/1")).header.revision == 1

    @run_async
    async def test_failed_read_while_waiting_deletes_the_key(self) -> None:
        member = member_with_leases(1, 2)
        async with serving_member(member) as client:
            await lock(client, b"l", 1)
            waiting = asyncio.ensure_future(
                client.expect_error(LOCK + "Lock", lk.LockRequest(name=b"l", lease=2))
            )
            await wait_until(lambda: watchers(member) == 1)
            member.read_error = NoSpace()
            member.delete(b"l/1")
            assert await waiting == (2, "etcdserver: mvcc: database space exceeded")
            assert keys(member) == []


class TestCancelDuringWrite:
    """The caller cancels before the revision of its key is known."""

    async def _cancel_during_write(self, lease: int) -> FakeMember:
        member = member_with_leases(1)
        router = make_router(member, Health())
        method = router.method(LOCK + "Lock")
        assert method is not None
        call = RecordingCall(method.path)
        member.delays_responses = True
        router.start(method, call, lk.LockRequest(name=b"l", lease=lease).SerializeToString())
        if not lease:
            member.release()  # grants the lease; the key is not written yet
        call.cancel()
        member.release()
        member.release()
        assert call.sent == []
        return member

    @run_async
    async def test_key_with_the_callers_lease_is_kept(self) -> None:
        """The caller may have repeated the request and hold the lock with the same key."""
        assert keys(await self._cancel_during_write(1)) == [b"l/1"]

    @run_async
    async def test_key_with_a_new_lease_is_deleted(self) -> None:
        assert keys(await self._cancel_during_write(0)) == []


class TestElection:
    @run_async
    async def test_campaign_proclaim_and_resign(self) -> None:
        member = member_with_leases(1)
        async with serving_member(member) as client:
            assert await client.expect_error(ELECTION + "Leader", el.LeaderRequest(name=b"e")) == (
                2,
                "election: no leader",
            )
            won = await campaign(client, 1, b"first")
            assert won.leader == el.LeaderKey(name=b"e", key=b"e/1", rev=2, lease=1)
            assert won.header.revision == 2
            found = await leader(client)
            assert (found.kv.key, found.kv.value, found.header.revision) == (b"e/1", b"first", 2)
            request = el.ProclaimRequest(leader=won.leader, value=b"second")
            proclaimed = await client.send(ELECTION + "Proclaim", request, el.ProclaimResponse)
            assert proclaimed.header.revision == 3
            assert (await leader(client)).kv.value == b"second"
            assert member.state.lessor.lease_by_key.get(b"e/1", 0) == 1
            resign = el.ResignRequest(leader=won.leader)
            assert (await client.send(ELECTION + "Resign", resign, el.ResignResponse)).header.revision == 4
            assert (await client.send(ELECTION + "Resign", resign, el.ResignResponse)).header.revision == 4
            assert await client.expect_error(ELECTION + "Proclaim", request) == (2, "election: not leader")

    @run_async
    async def test_missing_leader_field_is_rejected(self) -> None:
        async with serving_member(FakeMember()) as client:
            text = '"leader" field must be provided'
            assert await client.expect_error(ELECTION + "Proclaim", el.ProclaimRequest()) == (2, text)
            assert await client.expect_error(ELECTION + "Resign", el.ResignRequest()) == (2, text)
            request = el.CampaignRequest(name=b"e", lease=9)
            assert await client.expect_error(ELECTION + "Campaign", request) == (2, NO_LEASE)

    @run_async
    async def test_second_campaign_changes_the_value(self) -> None:
        async with serving_member(member_with_leases(1)) as client:
            first = await campaign(client, 1, b"a")
            again = await campaign(client, 1, b"a")
            assert (again.leader, again.header.revision) == (first.leader, 2)
            changed = await campaign(client, 1, b"b")
            assert changed.leader == first.leader
            assert changed.header.revision == 2  # of the read that found the key
            assert (await leader(client)).kv.value == b"b"

    @run_async
    async def test_next_candidate_leads_after_a_resignation(self) -> None:
        member = member_with_leases(1, 2)
        async with serving_member(member) as client:
            first = await campaign(client, 1)
            second = asyncio.ensure_future(campaign(client, 2))
            await wait_until(lambda: watchers(member) == 1)
            await client.send(ELECTION + "Resign", el.ResignRequest(leader=first.leader), el.ResignResponse)
            won = await second
            assert (won.leader.key, won.leader.rev, won.header.revision) == (b"e/2", 3, 3)

    @run_async
    async def test_cancelled_campaign_deletes_its_key(self) -> None:
        member = member_with_leases(1, 2)
        async with serving_member(member) as client:
            await campaign(client, 1)
            second = asyncio.ensure_future(campaign(client, 2))
            await wait_until(lambda: watchers(member) == 1)
            second.cancel()
            await wait_until(lambda: keys(member) == [b"e/1"])
            assert watchers(member) == 0
            with pytest.raises(CallFailed):
                await campaign(client, 2, timeout=0.1)
            await wait_until(lambda: keys(member) == [b"e/1"])

    @run_async
    async def test_observe_sends_leaders_and_proclamations(self) -> None:
        member = member_with_leases(1, 2)
        async with serving_member(member) as client:
            request = el.LeaderRequest(name=b"e").SerializeToString()
            stream = client.channel.unary_stream(ELECTION + "Observe")(request)
            await wait_until(lambda: watchers(member) == 1)
            first = await campaign(client, 1, b"a")
            assert await self._receive(stream) == (b"e/1", b"a", 2, 2)
            await wait_until(lambda: watchers(member) == 1)
            proclamation = el.ProclaimRequest(leader=first.leader, value=b"b")
            await client.send(ELECTION + "Proclaim", proclamation, el.ProclaimResponse)
            assert await self._receive(stream) == (b"e/1", b"b", 3, 3)
            second = asyncio.ensure_future(campaign(client, 2, b"c"))
            await wait_until(lambda: watchers(member) == 2)
            await client.send(ELECTION + "Resign", el.ResignRequest(leader=first.leader), el.ResignResponse)
            assert await self._receive(stream) == (b"e/2", b"c", 4, 5)
            await second
            late = client.channel.unary_stream(ELECTION + "Observe")(request)
            assert await self._receive(late) == (b"e/2", b"c", 4, 5)
            late.cancel()
            stream.cancel()
            await wait_until(lambda: watchers(member) == 0)

    async def _receive(self, stream: aio.UnaryStreamCall[bytes, bytes]) -> tuple[bytes, bytes, int, int]:
        message: Any = await stream.read()
        response = el.LeaderResponse.FromString(message)
        return response.kv.key, response.kv.value, response.kv.mod_revision, response.header.revision

    @run_async
    async def test_observe_fails_if_reads_fail(self) -> None:
        member = FakeMember(read_error=NoSpace())
        async with serving_member(member) as client:
            with pytest.raises(CallFailed) as refused:
                await client.stream(ELECTION + "Observe", el.LeaderRequest(name=b"e"))
            assert refused.value.args == (2, "election: observe closed early")

    @run_async
    async def test_slow_observer_slows_down_its_watch(self) -> None:
        member = FakeMember()
        router = make_router(member, Health())
        method = router.method(ELECTION + "Observe")
        assert method is not None
        call = RecordingCall(method.path)
        call.is_writable = False
        member.write(b"e/1", b"first")
        router.start(method, call, el.LeaderRequest(name=b"e").SerializeToString())
        for number in range(8):
            member.write(b"e/1", bytes(PENDING_BYTES_MAX // 4) + b"%d" % number)
        assert len(call.queued) < 8
        while len(call.sent) < 9:
            call.flush()
            while member.state.hub.catch_up():
                pass
            call.queued, taken = [], call.queued
            call.sent += taken
        seen = [el.LeaderResponse.FromString(data).kv for data in call.sent]
        assert [kv.mod_revision for kv in seen] == list(range(2, 11))


@run_async
async def test_waiters_that_wake_together_continue_in_steps() -> None:
    member = member_with_leases(*range(1, 21))
    member.work = Scheduler(asyncio.get_running_loop().call_soon, slice_s=0.0)  # one step in each iteration
    router = make_router(member, Health())
    method = router.method(LOCK + "Lock")
    assert method is not None
    calls = [RecordingCall(method.path) for _ in range(20)]
    for lease, call in enumerate(calls, 1):
        router.start(method, call, lk.LockRequest(name=b"l", lease=lease).SerializeToString())
    await wait_until(lambda: watchers(member) == 19)
    txn = member.state.store.begin()
    txn.delete_range(b"l/", b"l0")
    events = txn.end()
    member.state.hub.collect(member.state.store.revision, events)
    member.state.hub.drain()
    assert member.work.kinds[0].backlog() == 19
    await wait_until(lambda: all(call.closed for call in calls))
