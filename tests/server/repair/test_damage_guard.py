"""What clients get from a member whose database is damaged, with and without healthy peers."""

import asyncio
from contextlib import asynccontextmanager
from itertools import product
from unittest.mock import patch

import pytest
from grpc import StatusCode, aio

from etcdpy.api.callbacks import result_of
from etcdpy.api.rpc.grpc.errors import Code
from etcdpy.foundation.metrics import exposition
from etcdpy.operations.doctor.metrics import parse_metrics
from etcdpy.proto import health_pb2, usage_pb2
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.agreement.comparison import Comparison
from etcdpy.server.interfaces.damage import Phase, PhaseTrigger
from etcdpy.server.interfaces.errors import UnreadableResponse
from etcdpy.server.loop import raft_loop
from etcdpy.server.repair.damage_guard import DamageGuard
from etcdpy.server.tasks.lease_expiry import LeaseExpiry
from etcdpy.state.mvcc.errors import Finding
from etcdpy.state.mvcc.records import REVISION_BYTES
from etcdpy.storage.backend import Bucket
from etcdpy.storage.backend.reader import PIECE_ROWS_MIN
from tests.api.rpc.harness import CallFailed, Client, run_async
from tests.support.inprocess import cluster, leader_of, put
from tests.support.waiting import wait_until

pytestmark = pytest.mark.land

KV, MAINTENANCE = "/etcdserverpb.KV/", "/etcdserverpb.Maintenance/"
ALL = {"key": b"a", "range_end": b"z"}
JSON_B, JSON_C = '{"key": "Yg=="}', '{"key": "Yw=="}'
LOST = (Code.DATA_LOSS, "etcdserver: the record at revision 3 is damaged (key 'b')")
SERVING = health_pb2.HealthCheckResponse.SERVING


class ClientWithKeys(Client):
    """A client of one member that has the keys a, b and c, at the revisions 2 to 4."""

    def __init__(self, channel, server):
        super().__init__(channel)
        self.server, self.member = server, server.member

    async def damage(self, key):
        """Make the record of a key differ from its checksum."""
        backend = self.member.state.backend
        await result_of(backend.flush)
        backend.put(Bucket.SUMS, backend.get(Bucket.INDEX, key)[:REVISION_BYTES], b"bad!")
        await result_of(backend.flush)

    async def put(self, key):
        await self.send(KV + "Put", pb.PutRequest(key=key, value=b"v"), pb.PutResponse)

    async def keys(self, **fields):
        response = await self.send(KV + "Range", pb.RangeRequest(**fields), pb.RangeResponse)
        return b"".join(kv.key for kv in response.kvs)

    async def watch(self, **fields):
        stream = self.open("/etcdserverpb.Watch/Watch")
        await stream.write(pb.WatchRequest(create_request=fields).SerializeToString())
        assert (await received(stream)).created
        return stream

    async def http_status(self, path, body=""):
        reader, writer = await asyncio.open_connection(*address(self.server).split(":"))
        head = f"{'POST' if body else 'GET'} {path} HTTP/1.1\r\nHost: localhost\r\n"
        writer.write(f"{head}Content-Length: {len(body)}\r\n\r\n{body}".encode())
        line = await reader.readline()
        writer.close()
        await writer.wait_closed()
        return int(line.split()[1])

    async def readiness(self):
        """Return the results of the three readiness checks, after checking that the member is alive."""
        assert [await self.http_status(path) for path in ("/livez", "/health?serializable=true")] == [
            200,
            200,
        ]
        health = health_pb2.HealthCheckResponse.FromString(await self.call("/grpc.health.v1.Health/Check"))
        statuses = [await self.http_status(path) for path in ("/readyz", "/health")]
        return {health.status == SERVING, *(status == 200 for status in statuses)}


def address(server):
    return server.client_urls[0].removeprefix("http://")


async def received(stream):
    return pb.WatchResponse.FromString(await stream.read())


@asynccontextmanager
async def damaged(directory, size=1):
    """Yield a scene in which the record of b is damaged, and nothing has noticed. No repair is made."""
    # The members would otherwise compare their checksums, and might find the damage before the test does.
    with patch.object(Comparison, "tick", lambda *_: None):
        async with cluster(directory, size, auto_maintenance=False, scrub_period_s=0) as servers:
            server = next((one for one in servers if one is not leader_of(servers)), servers[0])
            async with aio.insecure_channel(address(server)) as channel:
                scene = ClientWithKeys(channel, server)
                for key in (b"a", b"b", b"c"):
                    await scene.put(key)
                await scene.damage(b"b")
                yield scene


@run_async
async def test_the_last_copy_fails_only_the_reads_that_need_the_damaged_record(tmp_path):
    async with damaged(tmp_path) as scene:
        scene.member.state.store.rows_max = 1  # the reads take several steps
        compare = pb.Compare(target="VALUE", value=b"v", **ALL)
        for method, request in [
            ("Range", pb.RangeRequest(key=b"b")),
            ("Range", pb.RangeRequest(**ALL)),
            ("Range", pb.RangeRequest(sort_target="VALUE", keys_only=True, **ALL)),
            ("Txn", pb.TxnRequest(success=[{"request_range": ALL}, {"request_range": {"key": b"b"}}])),
            ("Txn", pb.TxnRequest(compare=[compare])),
        ]:
            assert await scene.expect_error(KV + method, request) == LOST
        for path, request in [
            (KV + "RangeStream", pb.RangeRequest(**ALL)),
            (MAINTENANCE + "Snapshot", pb.SnapshotRequest()),
            ("/etcdpy.Usage/Scan", usage_pb2.UsageRequest(separator=b"/")),
        ] * 2:
            with pytest.raises(CallFailed) as failure:
                await scene.stream(path, request)
            assert failure.value.args == LOST
        for method in ("Hash", "HashKV"):
            assert (await scene.expect_error(MAINTENANCE + method))[0] == Code.DATA_LOSS
        assert (await scene.keys(key=b"c"), await scene.keys(keys_only=True, **ALL)) == (b"c", b"abc")
        assert [await scene.http_status("/v3/kv/range", body) for body in (JSON_B, JSON_C)] == [500, 200]
        assert await scene.readiness() == {True}

        # No failed read holds back the compaction, which removes the record.
        await scene.put(b"b")
        await scene.call(KV + "Compact", pb.CompactionRequest(revision=5, physical=True).SerializeToString())
        assert await scene.keys(**ALL) == b"abc"
        assert await scene.stream(MAINTENANCE + "Snapshot", pb.SnapshotRequest())


@run_async
async def test_a_single_member_proposes_no_write_that_needs_a_damaged_value(tmp_path):
    async with damaged(tmp_path) as scene:
        scene.member.state.store.rows_max = 1
        put = [{"request_put": {"key": b"d"}}]
        for method, request in [
            ("Txn", pb.TxnRequest(compare=[{"key": b"b", "target": "VALUE", "value": b"v"}], success=put)),
            ("Txn", pb.TxnRequest(compare=[{"target": "VALUE", "value": b"v", **ALL}], success=put)),
            (
                "Txn",
                pb.TxnRequest(
                    success=[
                        {"request_txn": {"success": [{"request_delete_range": {"prev_kv": True, **ALL}}]}}
                    ]
                ),
            ),
            ("Put", pb.PutRequest(key=b"b", ignore_value=True)),
            ("Put", pb.PutRequest(key=b"b", ignore_lease=True)),
            ("Put", pb.PutRequest(key=b"b", prev_kv=True)),
            ("DeleteRange", pb.DeleteRangeRequest(prev_kv=True, **ALL)),
        ]:
            assert await scene.expect_error(KV + method, request) == LOST
        assert scene.member.state.store.revision == 4
        await scene.send(KV + "DeleteRange", pb.DeleteRangeRequest(key=b"b"), pb.DeleteRangeResponse)
        await scene.send(
            KV + "DeleteRange", pb.DeleteRangeRequest(prev_kv=True, **ALL), pb.DeleteRangeResponse
        )
        assert await scene.keys(**ALL) == b""


@run_async
async def test_a_read_for_the_response_fails_after_the_entry_is_complete(tmp_path):
    async with damaged(tmp_path) as scene:
        operations = [{"request_range": ALL}, {"request_put": {"key": b"d"}}]
        for request in (
            pb.TxnRequest(success=operations),
            pb.TxnRequest(
                compare=[{"key": b"x", "target": "MOD", "mod_revision": 1}],
                success=operations[1:],
                failure=[{"request_range": {"key": b"b"}}],
            ),
        ):
            code, text = await scene.expect_error(KV + "Txn", request)
            assert (code, text.partition(",")[0]) == (Code.DATA_LOSS, "etcdserver: the request was applied")
        unchecked = pb.PutRequest(key=b"b", prev_kv=True).SerializeToString()
        result = await result_of(lambda done: scene.member.propose("put", unchecked, done))
        assert isinstance(result.error, UnreadableResponse)
        assert await scene.keys(**ALL) == b"abcd"


@run_async
async def test_only_watchers_that_need_the_damaged_record_are_cancelled(tmp_path):
    async with damaged(tmp_path) as scene:
        from_before = await scene.watch(key=b"a", start_revision=2)
        reason = (await received(from_before)).cancel_reason
        assert reason == "rpc error: code = DataLoss desc = etcdserver: the record at revision 3 is damaged"
        with_previous, plain = await scene.watch(prev_kv=True, **ALL), await scene.watch(**ALL)
        await scene.put(b"b")
        assert (await received(with_previous)).cancel_reason == reason
        assert len((await received(plain)).events) == 1
        assert len((await received(await scene.watch(start_revision=4, **ALL))).events) == 2


@run_async
async def test_a_key_with_a_damaged_index_entry_is_refused_until_it_is_overwritten(tmp_path):
    async with damaged(tmp_path) as scene:
        backend = scene.member.state.backend
        backend.put(Bucket.INDEX, b"d", backend.get(Bucket.INDEX, b"a"))
        assert (await scene.expect_error(KV + "Range", pb.RangeRequest(key=b"d")))[0] == Code.DATA_LOSS

        scene.member.note_damage(Finding("the index differs from the records", b"c"))
        lost = (Code.DATA_LOSS, "etcdserver: the index entry of the key 'c' is damaged")
        txn = pb.TxnRequest(
            compare=[{"key": b"c", "target": "MOD", "mod_revision": 4}],
            success=[{"request_put": {"key": b"a"}}],
        )
        assert await scene.expect_error(KV + "Txn", txn) == lost
        assert await scene.expect_error(KV + "Range", pb.RangeRequest(key=b"c")) == lost
        assert await scene.expect_error(KV + "Range", pb.RangeRequest(count_only=True, **ALL)) == lost
        await scene.put(b"c")
        assert await scene.keys(key=b"c") == b"c"
        assert await scene.expect_error(KV + "Range", pb.RangeRequest(key=b"c", revision=4)) == lost
        old = {"request_range": {"key": b"c", "revision": 4}}
        for operations in [old], [{"request_put": {"key": b"a"}}, old]:
            assert await scene.expect_error(KV + "Txn", pb.TxnRequest(success=operations)) == lost

        scene.member.halt()
        assert (await scene.expect_error(KV + "Range", pb.RangeRequest(key=b"a")))[0] == Code.DATA_LOSS
        assert await scene.readiness() == {False}


@pytest.mark.release
@pytest.mark.parametrize(
    "position", [7, REVISION_BYTES + 7, REVISION_BYTES + 15], ids=["mod", "create", "version"]
)
@pytest.mark.parametrize(
    "first", ["short txn", "nested txn", "read-only txn", "keys only", "put", "txn put", "delete"]
)
@run_async
async def test_a_single_member_does_not_trust_a_changed_index_entry(tmp_path, first, position):
    async with damaged(tmp_path) as scene:
        backend = scene.member.state.backend
        entry = bytearray(backend.get(Bucket.INDEX, b"c"))
        entry[position] ^= 1
        backend.put(Bucket.INDEX, b"c", bytes(entry))
        compare = [{"key": b"c", "target": "MOD", "mod_revision": 4}]
        swap = pb.TxnRequest(compare=compare, success=[{"request_put": {"key": b"c"}}])
        method, request = {
            "short txn": ("Txn", swap),
            "nested txn": ("Txn", pb.TxnRequest(success=[{"request_txn": swap}])),
            "read-only txn": ("Txn", pb.TxnRequest(compare=compare)),
            "put": ("Put", pb.PutRequest(key=b"c")),
            "txn put": ("Txn", pb.TxnRequest(success=swap.success)),
            "delete": ("DeleteRange", pb.DeleteRangeRequest(key=b"c")),
            "keys only": ("Range", pb.RangeRequest(keys_only=True, **ALL)),
        }[first]
        assert (await scene.expect_error(KV + method, request))[0] == Code.DATA_LOSS
        await scene.put(b"a")  # it has not halted


@pytest.mark.parametrize(
    "first", ["get", "create", "nested create", "value", "range compare", "delete range", "put"]
)
@run_async
async def test_a_single_member_grants_no_lock_whose_row_has_another_name(tmp_path, first):
    async with damaged(tmp_path) as scene:
        backend = scene.member.state.backend
        entry = backend.get(Bucket.INDEX, b"c")
        backend.delete(Bucket.INDEX, b"c")
        backend.put(Bucket.INDEX, b"g", entry)
        await result_of(backend.flush)
        put = [{"request_put": {"key": b"c"}}]
        create = pb.TxnRequest(compare=[{"key": b"c", "target": "CREATE"}], success=put)
        prefix = {"key": b"c", "range_end": b"d"}
        method, request = {
            "get": ("Range", pb.RangeRequest(key=b"c")),
            "put": ("Put", pb.PutRequest(key=b"c")),
            "create": ("Txn", create),
            "nested create": ("Txn", pb.TxnRequest(success=[{"request_txn": create}])),
            "value": ("Txn", pb.TxnRequest(compare=[{"key": b"c", "target": "VALUE"}], failure=put)),
            "range compare": ("Txn", pb.TxnRequest(compare=[{**prefix, "target": "CREATE"}], success=put)),
            "delete range": ("DeleteRange", pb.DeleteRangeRequest(**prefix)),
        }[first]
        for _ in range(2):
            assert (await scene.expect_error(KV + method, request))[0] == Code.DATA_LOSS
        await scene.put(b"a")  # it has not halted


@pytest.mark.parametrize("first", ["range compare", "delete range"])
@run_async
async def test_a_single_member_survives_a_renamed_row_at_a_later_page_of_a_range(tmp_path, first):
    async with damaged(tmp_path) as scene:
        puts = [{"request_put": {"key": b"b%03d" % number}} for number in range(2 * PIECE_ROWS_MIN + 10)]
        for half in puts[::2], puts[1::2]:
            await scene.send(KV + "Txn", pb.TxnRequest(success=half), pb.TxnResponse)
        backend = scene.member.state.backend
        backend.put(Bucket.INDEX, b"cx", backend.get(Bucket.INDEX, b"c"))
        backend.delete(Bucket.INDEX, b"c")
        await result_of(backend.flush)
        prefix = {"key": b"b000", "range_end": b"c"}
        exists = {**prefix, "target": "CREATE", "result": "GREATER"}
        method, request = {
            "range compare": ("Txn", pb.TxnRequest(compare=[exists], success=puts[:1])),
            "delete range": ("DeleteRange", pb.DeleteRangeRequest(**prefix)),
        }[first]
        for _ in range(2):
            assert (await scene.expect_error(KV + method, request))[0] == Code.DATA_LOSS
        await scene.put(b"a")  # it has not halted


@pytest.mark.patches
@run_async
async def test_a_member_whose_flush_has_stalled_serves_only_reads(tmp_path, monkeypatch):
    monkeypatch.setattr(raft_loop.RaftLoop, "_check_flush", lambda _: None)
    async with damaged(tmp_path, 3) as scene:
        damage = scene.member.state.damage
        damage.move(PhaseTrigger.STALL)
        await wait_until(lambda: damage.phase is Phase.READ_ONLY)
        write = pb.PutRequest(key=b"a")
        for path, request in [
            (KV + "Put", write),
            (KV + "Txn", pb.TxnRequest(success=[{"request_put": write}])),
            (KV + "DeleteRange", pb.DeleteRangeRequest(key=b"a")),
            ("/etcdserverpb.Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=10)),
        ]:
            code, message = await scene.expect_error(path, request)
            assert (code, "flush has stalled" in message) == (Code.UNAVAILABLE, True)
        assert await scene.keys(key=b"a") == b"a"
        await scene.send(
            KV + "Txn", pb.TxnRequest(success=[{"request_range": {"key": b"a"}}]), pb.TxnResponse
        )
        assert await scene.readiness() == {False}
        damage.move(PhaseTrigger.FLUSHED)
        await scene.put(b"a")
        assert await scene.readiness() == {True}


@run_async
async def test_a_member_repairs_itself_after_it_has_given_up_its_file(tmp_path):
    async with cluster(tmp_path, 3, scrub_period_s=0) as servers:
        server = next(one for one in servers if one is not leader_of(servers))
        member, runtime = server.member, server._runtime
        await put(leader_of(servers), b"a", b"1")
        await wait_until(lambda: member.state.store.revision == 2 and not member.state.backend.is_flushing)
        member.note_damage(Finding("the index cannot be read"))
        runtime._platform.databases.give_up(member.state.backend)
        member.state.damage.lose_file()
        assert not member.state.backend.path.exists()
        assert "etcdpy_db_damaged 1" in exposition(server._metric_families())
        await wait_until(lambda: member.state.damage.is_healthy)
        assert member.state.store.get(b"a") is not None


@run_async
async def test_a_member_with_healthy_peers_sends_its_clients_away(tmp_path):
    async with damaged(tmp_path, 3) as scene:
        streams = [await scene.watch(key=b"a"), scene.open("/etcdserverpb.Lease/LeaseKeepAlive")]
        await streams[1].write(b"")
        await streams[1].read()
        assert await scene.readiness() == {True}
        refusal = await scene.expect_error(KV + "Range", pb.RangeRequest(key=b"b"))
        assert refusal[0] == Code.UNAVAILABLE
        assert [await stream.code() for stream in streams] == [StatusCode.UNAVAILABLE] * 2
        for _ in ("aside", "halted"):
            for path in (KV + "Range", KV + "Put", "/etcdserverpb.Lease/LeaseGrant", MAINTENANCE + "HashKV"):
                assert await scene.expect_error(path) == refusal
            assert await scene.readiness() == {False}
            for path in ("/v3/kv/range", "/console/versions"):
                assert await scene.http_status(path, JSON_C) == 503
            assert await scene.http_status("/metrics") == 200
            status = pb.StatusResponse.FromString(await scene.call(MAINTENANCE + "Status"))
            assert status.errors == [
                "etcdserver: damaged database: the record at revision 3 is damaged [damaged-database]"
            ]
            assert not pb.AlarmResponse.FromString(await scene.call(MAINTENANCE + "Alarm")).alarms
            members = await scene.call("/etcdserverpb.Cluster/MemberList")
            assert len(pb.MemberListResponse.FromString(members).members) == 3
            scene.member.halt()

        await wait_until(lambda: scene.server._runtime.background.repair.obstacle)
        integrity = parse_metrics(exposition(scene.server._metric_families())).integrity
        assert (integrity.is_damaged, integrity.is_halted, integrity.is_last_copy) == (True, True, False)
        assert "--auto-maintenance is off" in integrity.obstacle
        assert integrity.obstacle_code == "maintenance-off"

        # A peer's corruption check gets no hash, even of revisions that are intact.
        errors = []
        scene.server.api.hash_kv(2, lambda _, error: errors.append(error))
        await wait_until(lambda: errors)
        assert errors[0] is not None


async def zero_first_index_page(scene):
    """Add keys of the lease 7, zero the index page that has the key a, and record a finding for that key."""
    grant = pb.LeaseGrantRequest(ID=7, TTL=600)
    await scene.send("/etcdserverpb.Lease/LeaseGrant", grant, pb.LeaseGrantResponse)
    puts = [{"request_put": {"key": b"k%099d" % number, "lease": 7}} for number in range(128)]
    await scene.send(KV + "Txn", pb.TxnRequest(success=puts), pb.TxnResponse)
    await scene.put(b"y")
    backend = scene.member.state.backend
    await result_of(backend.flush)
    row, size = b"a" + backend.get(Bucket.INDEX, b"a"), backend.database.page_bytes
    with backend.path.open("r+b") as file:
        for start in range(0, backend.path.stat().st_size, size):
            if row in file.read(size):
                file.seek(start)
                file.write(bytes(size))
    scene.member.note_damage(Finding("the index cannot be read", b"a"))


@run_async
async def test_an_unreadable_index_page_fails_only_the_requests_that_need_it(tmp_path):
    async with damaged(tmp_path) as scene:
        await zero_first_index_page(scene)
        assert await scene.keys(key=b"y") == b"y"
        put = [{"request_put": {"key": b"y"}}]
        for path, request in [
            (KV + "Range", pb.RangeRequest(key=b"a")),
            (KV + "Put", pb.PutRequest(key=b"a")),
            (KV + "Put", pb.PutRequest(key=b"aa", value=b"v")),
            (KV + "DeleteRange", pb.DeleteRangeRequest(key=b"c")),
            (KV + "DeleteRange", pb.DeleteRangeRequest(**ALL)),
            (KV + "Txn", pb.TxnRequest(success=[{"request_put": {"key": b"c"}}])),
            (KV + "Txn", pb.TxnRequest(compare=[{"key": b"c", "target": "MOD"}], success=put)),
            ("/etcdserverpb.Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=7)),
        ]:
            assert (await scene.expect_error(path, request))[0] == Code.DATA_LOSS
            assert not scene.member.state.damage.is_halted, request
        LeaseExpiry(scene.member, None)._revoke(7)
        await scene.put(b"y")
        assert await scene.keys(key=b"y") == b"y"


@run_async
async def test_a_physical_compaction_that_meets_an_unreadable_page_fails_and_names_recover(tmp_path):
    async with damaged(tmp_path) as scene:
        await scene.send(KV + "DeleteRange", pb.DeleteRangeRequest(key=b"c"), pb.DeleteRangeResponse)
        await zero_first_index_page(scene)
        for _ in range(2):  # the second request arrives when the compaction is stuck already
            await scene.put(b"y")
            request = pb.CompactionRequest(revision=scene.member.state.store.revision, physical=True)
            code, text = await asyncio.wait_for(scene.expect_error(KV + "Compact", request), 60)
            assert code == Code.DATA_LOSS
            assert "etcdpyutl recover" in text


@pytest.mark.release
@run_async
async def test_the_check_of_a_write_reads_each_value_of_overlapping_ranges_once(tmp_path, monkeypatch):
    async with damaged(tmp_path) as scene:
        await scene.put(b"b")
        store, rows = scene.member.state.store, []
        guard = DamageGuard(scene.member)
        monkeypatch.setattr(guard, "_check_some", lambda _store, steps, _done: rows.append(sum(steps)))
        ranges = product([b"\0", b"a", b"b", b"c"], [b"", b"\0", b"b", b"c", b"d"])
        for chosen in product(ranges, repeat=3):
            guard.check_write(list(chosen), [], None)
            assert rows.pop() == len({key for one in chosen for key, _ in store.index_rows(*one)}), chosen
