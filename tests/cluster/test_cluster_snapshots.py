"""Snapshots between members: transfer, interrupted transfers, and installation after a crash."""

import asyncio
from threading import Event
from typing import TYPE_CHECKING, Any

import pytest

from etcdpy.api.peer.headers import request_headers
from etcdpy.raft.codec import encode_message
from etcdpy.raft.messages import ConfState, Message, MessageType, Snapshot
from etcdpy.storage.backend import BackendClosed
from tests.support.client import Client, WatchStream
from tests.support.inprocess import DEADLINE_S, cluster, isolate, leader_of, outrun, put, run
from tests.support.quorum import MixedCluster, local_revision
from tests.support.waiting import eventually, wait_until

if TYPE_CHECKING:
    from pathlib import Path

    from etcdpy import embed
    from etcdpy.server.member.state import State
    from tests.support.programs import Kind

pytestmark = pytest.mark.land


SMALL_LOG = ("--snapshot-count=100", "--snapshot-catchup-entries=20", "--strict-reconfig-check=false")


def test_lagging_member_receives_a_snapshot_and_its_watches_miss_no_event(
    tmp_path: Path,
) -> None:
    async def scenario() -> None:
        async with cluster(tmp_path, snapshot_count=100, snapshot_catchup_entries=20) as servers:
            leader = leader_of(servers)
            assert leader is not None
            lagging = next(server for server in servers if server is not leader)
            client = Client(lagging.client_urls[0].removeprefix("http://"))
            stream = client.watch_stream()
            stream.create(key=b"key-1")
            await asyncio.to_thread(
                stream.wait, lambda: any(response.created for response in stream.responses)
            )
            isolate(servers, lagging)
            for number in range(300):
                await put(leader, b"key-%d" % (number % 7), b"%d" % number)
            behind = lagging.member.applied_index
            await outrun(leader, lagging)
            assert leader.member.node.first_index > behind + 1
            isolate(servers, lagging, heal=True)
            await wait_until(lambda: lagging.member.applied_index >= leader.member.applied_index)
            assert lagging.member.node.snapshot.index > behind
            await put(leader, b"key-1", b"last")
            assert await asyncio.to_thread(stream.wait, lambda: events_of(stream)[-1:] == [b"last"])
            wanted = [b"%d" % number for number in range(300) if number % 7 == 1]
            assert events_of(stream) == [*wanted, b"last"]
            await asyncio.to_thread(stream.close)
            client.close()
            store, other = leader.member.state.store, lagging.member.state.store
            assert store.hash_kv(store.revision) == other.hash_kv(store.revision)

    run(scenario())


@pytest.mark.release
def test_snapshot_that_arrives_during_a_flush_leaves_no_task_unfinished(tmp_path: Path) -> None:
    """The tasks that wait for the flush are a raft snapshot, Hash and Defragment."""

    async def scenario() -> None:
        async with cluster(tmp_path, snapshot_count=100, snapshot_catchup_entries=20) as servers:
            leader = leader_of(servers)
            assert leader is not None
            lagging = next(server for server in servers if server is not leader)
            member, api, raft_loop = lagging.member, lagging.api, lagging._runtime.raft_loop
            backend: Any = member.state.backend
            install, disk_continues = raft_loop._install_snapshot, Event()
            results: list[object] = []

            def install_during_flush(snapshot: Snapshot) -> State:
                api.hash(lambda _, error: results.append(error))
                api.defragment(lambda result: results.append(result.error))
                assert backend.is_flushing
                disk_continues.set()
                return install(snapshot)

            raft_loop._install_snapshot = install_during_flush
            backend._committer.submit(lambda: disk_continues.wait(DEADLINE_S), lambda error: None)
            for number in range(400):
                if number == 150:
                    await wait_until(lambda: member.applied_index >= leader.member.applied_index)
                    isolate(servers, lagging)
                await put(leader, b"key", b"%d" % number)
            await outrun(leader, lagging)
            isolate(servers, lagging, heal=True)
            await wait_until(lambda: len(results) == 2)
            assert [type(error) for error in results] == [BackendClosed, BackendClosed]
            received = member.node.snapshot.index
            for number in range(150):
                await put(leader, b"key", b"%d" % number)
            await wait_until(lambda: member.node.snapshot.index > received)

    run(scenario())


@pytest.mark.release
def test_entry_is_committed_after_each_snapshot(tmp_path: Path) -> None:
    """Members of etcd refuse proposals after a snapshot until they have applied an entry."""

    async def scenario() -> None:
        async with cluster(tmp_path, snapshot_count=100, snapshot_catchup_entries=20) as servers:
            leader = leader_of(servers)
            assert leader is not None
            lagging = next(server for server in servers if server is not leader)
            isolate(servers, lagging)
            for number in range(300):
                await put(leader, b"k", b"%d" % number)
            await outrun(leader, lagging)
            last_index = leader.member.applied_index
            isolate(servers, lagging, heal=True)
            await wait_until(lambda: lagging.member.applied_index > last_index)

    run(scenario())


async def upload_forever(target: embed.Server, sender: embed.Server) -> None:
    """Start to upload a snapshot in the name of `sender`, and send only a byte from time to time."""
    member, url = target.member, target.member.config.listen_peer_urls[0]
    snapshot = Snapshot(10_000, 1, ConfState([member.member_id]), b"{}")
    sender_id = sender.member.member_id
    message = Message(MessageType.SNAP, to=member.member_id, from_=sender_id, term=1, snapshot=snapshot)
    envelope = encode_message(message)
    fields = {
        "Host": "x",
        "Content-Length": "1000000",
        **request_headers(sender_id, member.cluster_id, []),
    }
    _, writer = await asyncio.open_connection(url.host, url.port)
    try:
        lines = ["POST /raft/snapshot HTTP/1.1", *map(": ".join, fields.items()), "", ""]
        writer.write("\r\n".join(lines).encode() + len(envelope).to_bytes(8, "big") + envelope)
        while True:
            writer.write(b"x")
            await asyncio.sleep(0.1)
    finally:
        writer.transport.abort()


@pytest.mark.release
def test_endless_uploads_do_not_prevent_a_snapshot(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with cluster(tmp_path, snapshot_count=100, snapshot_catchup_entries=20) as servers:
            leader = leader_of(servers)
            assert leader is not None
            lagging, other = (server for server in servers if server is not leader)
            attacks = [
                asyncio.create_task(upload_forever(lagging, sender)) for sender in (leader, other, leader)
            ]
            transfers = [
                lagging.peers.transport.metrics.peer(sender.member.member_id).received_snapshots
                for sender in (leader, other)
            ]
            await wait_until(lambda: all(one.under_way for one in transfers))
            isolate(servers, lagging)
            for number in range(300):
                await put(leader, b"key-%d" % (number % 7), b"%d" % number)
            await outrun(leader, lagging)
            isolate(servers, lagging, heal=True)
            await wait_until(lambda: lagging.member.applied_index >= leader.member.applied_index)
            assert lagging.member.node.snapshot.index > 100
            assert transfers[1].under_way, "the upload of the other sender is not cancelled"
            for attack in attacks:
                attack.cancel()
            await asyncio.gather(*attacks, return_exceptions=True)

    run(scenario())


def events_of(stream: WatchStream) -> list[bytes]:
    return [event.kv.value for response in stream.responses for event in response.events]


@pytest.mark.release
def test_saved_snapshot_is_installed_at_the_next_start(candidate: Kind, tmp_path: Path) -> None:
    with MixedCluster(tmp_path, [candidate] * 2, SMALL_LOG) as cluster:
        with Client(cluster.members[0].endpoint) as client:
            for number in range(300):
                client.put(b"key-%d" % (number % 7), b"%d" % number)
            revision = client.revision()
        newcomer = cluster.new_member("newcomer", candidate)
        cluster.join(newcomer)
        cluster.stop_member(newcomer)
        # The state after a crash between the log entry of the snapshot and the installation of the database.
        snap = tmp_path / newcomer.name / "member" / "snap"
        index = max(int(path.stem.partition("-")[2], 16) for path in snap.glob("*.snap"))
        (snap / "db").rename(snap / f"{index:016x}.snap.db")
        (snap / "tmp.0000000000000001.snap.db").write_bytes(b"part of a transfer")
        cluster.start_member(newcomer)
        assert sorted(path.name for path in snap.glob("*.db")) == []
        assert (snap / "db").exists()
        with Client(newcomer.endpoint) as client:
            eventually(lambda: local_revision(client) >= revision)
        assert len(cluster.hashes(revision)) == 1
