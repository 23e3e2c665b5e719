"""The Lease, Cluster, Maintenance, Auth and Health services, on our own gRPC server and on grpcio's."""

import asyncio
from hashlib import sha256
from typing import Any

import pytest

from etcdpy.api.rpc.services import Health, make_router
from etcdpy.api.rpc.services.auth import PROPOSED
from etcdpy.api.rpc.services.lease import QUEUED_RENEWALS_MAX, RUNNING_RENEWALS_MAX, Lease
from etcdpy.api.rpc.services.maintenance import SNAPSHOT_PENDING_BYTES_MAX, Maintenance
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.health_pb2 import (
    HealthCheckRequest,
    HealthCheckResponse,
    HealthListRequest,
    HealthListResponse,
)
from etcdpy.server.interfaces.errors import LearnerNotReady, NotLeader, NotSupported
from etcdpy.state.cluster.membership import MemberNotFound
from etcdpy.state.lease import NotPrimary
from tests.api.rpc.fakes import FakeMember, FakeSnapshot, RecordingCall
from tests.api.rpc.harness import CallFailed, run_async, serving, serving_member

LEASE = "/etcdserverpb.Lease/"
CLUSTER = "/etcdserverpb.Cluster/"
MAINTENANCE = "/etcdserverpb.Maintenance/"
AUTH = "/etcdserverpb.Auth/"
pytestmark = pytest.mark.usefixtures("transport")

HEALTH = "/grpc.health.v1.Health/"


class TestLease:
    @run_async
    async def test_grant_time_to_live_and_revoke(self) -> None:
        member = FakeMember()
        async with serving_member(member) as client:
            request = pb.LeaseGrantRequest(ID=7, TTL=60)
            granted = await client.send(LEASE + "LeaseGrant", request, pb.LeaseGrantResponse)
            assert (granted.ID, granted.TTL, granted.header.revision) == (7, 60, 1)
            put = pb.PutRequest(key=b"a", lease=7)
            await client.send("/etcdserverpb.KV/Put", put, pb.PutResponse)
            request = pb.LeaseTimeToLiveRequest(ID=7, keys=True)
            left = await client.send(LEASE + "LeaseTimeToLive", request, pb.LeaseTimeToLiveResponse)
            assert (left.TTL, left.grantedTTL, list(left.keys), left.header.revision) == (59, 60, [b"a"], 2)
            listed = await client.send(LEASE + "LeaseLeases", pb.LeaseLeasesRequest(), pb.LeaseLeasesResponse)
            assert ([lease.ID for lease in listed.leases], listed.header.revision) == ([7], 2)
            request = pb.LeaseRevokeRequest(ID=7)
            revoked = await client.send(LEASE + "LeaseRevoke", request, pb.LeaseRevokeResponse)
            assert revoked.header.revision == 3
            text = "etcdserver: requested lease not found"
            assert await client.expect_error(LEASE + "LeaseRevoke", request) == (5, text)

    @run_async
    async def test_invalid_grants_are_rejected(self) -> None:
        async with serving_member(FakeMember()) as client:
            grant = LEASE + "LeaseGrant"
            await client.call(grant, pb.LeaseGrantRequest(ID=7, TTL=60).SerializeToString())
            text = "etcdserver: lease already exists"
            assert await client.expect_error(grant, pb.LeaseGrantRequest(ID=7, TTL=60)) == (9, text)
            text = "etcdserver: too large lease TTL"
            assert await client.expect_error(grant, pb.LeaseGrantRequest(TTL=9_000_000_001)) == (11, text)
            text = "etcdserver: requested lease not found"
            put = pb.PutRequest(key=b"a", lease=9)
            assert await client.expect_error("/etcdserverpb.KV/Put", put) == (5, text)

    @run_async
    async def test_chosen_lease_id_is_proposed(self) -> None:
        member = FakeMember()
        async with serving_member(member) as client:
            request = pb.LeaseGrantRequest(TTL=60)
            first = await client.send(LEASE + "LeaseGrant", request, pb.LeaseGrantResponse)
            second = await client.send(LEASE + "LeaseGrant", request, pb.LeaseGrantResponse)
        assert 0 < first.ID < second.ID
        proposed = [pb.LeaseGrantRequest.FromString(data).ID for _, data in member.proposals]
        assert proposed == [first.ID, second.ID]

    @run_async
    async def test_keep_alive_responds_in_order_and_with_zero_for_unknown_leases(self) -> None:
        member = FakeMember()
        member.state.lessor.grant(7, 60)
        async with serving_member(member) as client:
            call = client.open(LEASE + "LeaseKeepAlive")
            for lease_id in (7, 8, 7):
                await call.write(pb.LeaseKeepAliveRequest(ID=lease_id).SerializeToString())
            await call.done_writing()
            responses = [pb.LeaseKeepAliveResponse.FromString(await call.read()) for _ in range(3)]
            assert [(response.ID, response.TTL) for response in responses] == [(7, 60), (8, 0), (7, 60)]
            assert responses[0].header.member_id == member.member_id
            assert (await call.code()).value[0] == 0

    @run_async
    async def test_failed_renewal_ends_the_stream(self) -> None:
        member = FakeMember(other_error=NotPrimary("not a primary lessor"))
        async with serving_member(member) as client:
            call = client.open(LEASE + "LeaseKeepAlive")
            await call.write(pb.LeaseKeepAliveRequest(ID=7).SerializeToString())
            assert ((await call.code()).value[0], await call.details()) == (2, "not a primary lessor")

    def test_queued_renewals_pause_reading(self) -> None:
        member = FakeMember()
        member.state.lessor.grant(7, 60)
        member.delays_responses = True
        call = RecordingCall()
        Lease(member).keep_alive(call, b"")
        assert call.on_message is not None
        assert call.on_half_close is not None
        for _ in range(RUNNING_RENEWALS_MAX + QUEUED_RENEWALS_MAX):
            call.on_message(pb.LeaseKeepAliveRequest(ID=7).SerializeToString())
        assert len(member.delayed) == RUNNING_RENEWALS_MAX
        assert not call.is_reading
        call.on_half_close()
        while member.delayed:
            member.release()
        assert call.is_reading
        assert len(call.sent) == RUNNING_RENEWALS_MAX + QUEUED_RENEWALS_MAX
        assert call.is_finished

    def test_queued_renewals_are_dropped_after_a_disconnect(self) -> None:
        member = FakeMember()
        member.delays_responses = True
        call = RecordingCall()
        Lease(member).keep_alive(call, b"")
        assert call.on_message is not None
        for _ in range(3):
            call.on_message(pb.LeaseKeepAliveRequest(ID=7).SerializeToString())
        call.cancel()
        member.release()
        assert (member.delayed, call.sent) == ([], [])


class TestCluster:
    MEMBERS = (
        pb.Member(ID=1, name="one", peerURLs=["http://a:1"], clientURLs=["http://a:2"]),
        pb.Member(ID=2, isLearner=True),
    )

    @run_async
    async def test_member_list_has_no_revision(self) -> None:
        member = FakeMember(members=list(self.MEMBERS))
        async with serving_member(member) as client:
            for linearizable in (False, True):
                request = pb.MemberListRequest(linearizable=linearizable)
                response = await client.send(CLUSTER + "MemberList", request, pb.MemberListResponse)
                assert list(response.members) == list(self.MEMBERS)
                assert (response.header.revision, response.header.raft_term) == (0, 2)
                assert response.header.cluster_id == member.cluster_id

    @run_async
    async def test_only_linearizable_member_list_needs_a_quorum(self) -> None:
        member = FakeMember(read_error=NotLeader())
        async with serving_member(member) as client:
            await client.call(CLUSTER + "MemberList")
            code, _ = await client.expect_error(
                CLUSTER + "MemberList", pb.MemberListRequest(linearizable=True)
            )
            assert code == 9

    @run_async
    async def test_changes_are_passed_to_the_member(self) -> None:
        member = FakeMember(members=list(self.MEMBERS))
        changes: list[tuple[str, Any, Any]] = [
            ("MemberAdd", pb.MemberAddRequest(peerURLs=["http://c:1"]), pb.MemberAddResponse),
            ("MemberRemove", pb.MemberRemoveRequest(ID=2), pb.MemberRemoveResponse),
            ("MemberUpdate", pb.MemberUpdateRequest(ID=2, peerURLs=["x"]), pb.MemberUpdateResponse),
            ("MemberPromote", pb.MemberPromoteRequest(ID=2), pb.MemberPromoteResponse),
        ]
        async with serving_member(member) as client:
            for name, request, response_type in changes:
                response = await client.send(CLUSTER + name, request, response_type)
                assert len(response.members) == 2
                assert (response.header.revision, response.header.raft_term) == (0, 2)
            assert member.requests == [request for _, request, _ in changes]
            member.other_error = MemberNotFound()
            text = "etcdserver: member not found"
            assert await client.expect_error(CLUSTER + "MemberRemove", changes[1][1]) == (5, text)
            member.other_error = LearnerNotReady()
            text = "etcdserver: can only promote a learner member which is in sync with leader"
            assert await client.expect_error(CLUSTER + "MemberPromote", changes[3][1]) == (9, text)


class TestMaintenance:
    @run_async
    async def test_status_and_hashes(self) -> None:
        member = FakeMember()
        async with serving_member(member) as client:
            status = await client.send(MAINTENANCE + "Status", pb.StatusRequest(), pb.StatusResponse)
            assert (status.version, status.leader, status.header.revision) == ("3.6.5", member.leader_id, 1)
            hashed = await client.send(MAINTENANCE + "Hash", pb.HashRequest(), pb.HashResponse)
            assert (hashed.hash, hashed.header.revision) == (member.state.store.hash(), 1)
            hashed = await client.send(MAINTENANCE + "HashKV", pb.HashKVRequest(), pb.HashKVResponse)
            expected = member.state.store.hash_kv(1).hash
            assert (hashed.hash, hashed.compact_revision, hashed.hash_revision) == (expected, -1, 1)
            text = "etcdserver: mvcc: required revision is a future revision"
            assert await client.expect_error(MAINTENANCE + "HashKV", pb.HashKVRequest(revision=5)) == (
                11,
                text,
            )

    @run_async
    async def test_alarms_are_proposed(self) -> None:
        member = FakeMember()
        async with serving_member(member) as client:
            response = await client.send(MAINTENANCE + "Alarm", pb.AlarmRequest(), pb.AlarmResponse)
            assert response.alarms[0].alarm == pb.NOSPACE
            assert response.header.revision == 1
            # An unknown action.
            with pytest.raises(CallFailed) as caught:
                await client.call(MAINTENANCE + "Alarm", b"\x08\x05")
            assert caught.value.args == (2, "etcdserver: unknown method")
        assert [kind for kind, _ in member.proposals] == ["alarm"]

    @run_async
    async def test_defragment_and_move_leader_have_empty_responses(self) -> None:
        member = FakeMember()
        async with serving_member(member) as client:
            assert await client.call(MAINTENANCE + "Defragment") == b""
            move = pb.MoveLeaderRequest(targetID=9)
            assert await client.call(MAINTENANCE + "MoveLeader", move.SerializeToString()) == b""
            assert member.requests == ["defragment", 9]
            member.other_error = NotLeader()
            assert await client.expect_error(MAINTENANCE + "MoveLeader", move) == (
                9,
                "etcdserver: not leader",
            )

    @run_async
    async def test_downgrade_returns_the_version(self) -> None:
        member = FakeMember()
        async with serving_member(member) as client:
            request = pb.DowngradeRequest(action=pb.DowngradeRequest.ENABLE, version="3.5")
            response = await client.send(MAINTENANCE + "Downgrade", request, pb.DowngradeResponse)
            assert (response.version, response.header.member_id) == ("3.6", member.member_id)
            with pytest.raises(CallFailed) as caught:
                await client.call(MAINTENANCE + "Downgrade", b"\x08\x05")
            assert caught.value.args == (2, "etcdserver: unknown method")

    @run_async
    async def test_snapshot_is_sent_in_chunks_with_a_digest(self) -> None:
        content = bytes(range(256)) * 300
        member = FakeMember(snapshot=FakeSnapshot(content))
        async with serving_member(member) as client:
            messages = await client.stream(MAINTENANCE + "Snapshot", pb.SnapshotRequest())
        blobs = [pb.SnapshotResponse.FromString(message) for message in messages]
        assert [len(blob.blob) for blob in blobs] == [32768, 32768, 11264, 32]
        assert [blob.remaining_bytes for blob in blobs] == [44032, 11264, 0, 0]
        assert b"".join(blob.blob for blob in blobs[:-1]) == content
        assert blobs[-1].blob == sha256(content).digest()
        assert {blob.version for blob in blobs} == {"3.6.0"}
        assert not any(blob.HasField("header") for blob in blobs)
        assert member.snapshot.is_closed

    def test_snapshot_waits_for_a_slow_client_and_is_closed_on_cancel(self) -> None:
        member = FakeMember(snapshot=FakeSnapshot(b"x" * 4 * SNAPSHOT_PENDING_BYTES_MAX))
        call = RecordingCall()
        call.is_writable = False
        Maintenance(member).snapshot(call, b"")
        assert call.pending_bytes < 2 * SNAPSHOT_PENDING_BYTES_MAX
        before = member.snapshot.position
        call.flush()
        assert member.snapshot.position > before
        call.cancel()
        assert member.snapshot.is_closed

    @run_async
    async def test_unsupported_snapshot_fails(self) -> None:
        member = FakeMember(other_error=NotSupported("snapshot"))
        async with serving_member(member) as client:
            with pytest.raises(CallFailed) as caught:
                await client.stream(MAINTENANCE + "Snapshot", pb.SnapshotRequest())
            assert caught.value.args == (12, "etcdserver: not supported: snapshot")


class TestAuth:
    @run_async
    async def test_every_method_is_proposed(self) -> None:
        member = FakeMember()
        async with serving_member(member) as client:
            for name, field in PROPOSED.items():
                text = f"etcdserver: not supported: {field}"
                assert await client.expect_error(AUTH + name) == (12, text)
        assert [kind for kind, _ in member.proposals] == list(PROPOSED.values())

    @run_async
    async def test_authenticate_is_not_proposed(self) -> None:
        member = FakeMember()
        async with serving_member(member) as client:
            request = pb.AuthenticateRequest(name="root", password="secret")
            response = await client.send(AUTH + "Authenticate", request, pb.AuthenticateResponse)
            assert (response.token, response.header.revision) == ("abc.1", 1)
        assert member.proposals == []


class TestHealth:
    @run_async
    async def test_check_and_list_return_the_status(self) -> None:
        health = Health()
        async with serving(make_router(FakeMember(), health)) as client:
            for is_serving, status in (
                (True, HealthCheckResponse.SERVING),
                (False, HealthCheckResponse.NOT_SERVING),
            ):
                health.set_serving(is_serving)
                response = await client.send(HEALTH + "Check", HealthCheckRequest(), HealthCheckResponse)
                assert response.status == status
                listed = await client.send(HEALTH + "List", HealthListRequest(), HealthListResponse)
                assert {name: one.status for name, one in listed.statuses.items()} == {"": status}
            named = HealthCheckRequest(service="etcdserverpb.KV")
            assert await client.expect_error(HEALTH + "Check", named) == (5, "unknown service")

    @run_async
    async def test_watch_sends_each_change(self) -> None:
        health = Health()
        async with serving(make_router(FakeMember(), health)) as client:
            call = client.channel.unary_stream(HEALTH + "Watch")(b"")
            assert await status_of(call) == HealthCheckResponse.SERVING
            health.set_serving(True)
            health.set_serving(False)
            assert await status_of(call) == HealthCheckResponse.NOT_SERVING
            call.cancel()
            named = HealthCheckRequest(service="etcdserverpb.KV").SerializeToString()
            call = client.channel.unary_stream(HEALTH + "Watch")(named)
            assert await status_of(call) == HealthCheckResponse.SERVICE_UNKNOWN
            call.cancel()


async def status_of(call: Any) -> int:
    message = await asyncio.wait_for(call.read(), 60)
    return HealthCheckResponse.FromString(message).status
