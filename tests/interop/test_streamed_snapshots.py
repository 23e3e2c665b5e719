"""Snapshots of a member in a difficult state are restored by etcd."""

import asyncio
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from etcdpy import embed
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.storage.bolt import BoltFile
from tests.storage.bolt.status import check_whole
from tests.support.client import Client
from tests.support.programs import OLD_CASE, built_kind, built_programs
from tests.support.server import Server
from tests.support.small_disk import on_small_disk
from tests.support.waiting import eventually
from tests.support.writers import Writers

pytestmark = pytest.mark.release


def contents(client):
    leases = client.ask(pb.LeaseLeasesRequest(), pb.LeaseLeasesResponse).leases
    return list(client.range(b"\0", b"\0").kvs), sorted(lease.ID for lease in leases), client.revision()


def write_history(client, release):
    if release == "3.6":  # it refuses the storage version 3.7, also in snapshots of etcd
        downgrade = pb.DowngradeRequest(action=pb.DowngradeRequest.ENABLE, version="3.6")
        eventually(lambda: isinstance(client.outcome(downgrade), pb.DowngradeResponse))
        eventually(lambda: client.call(pb.StatusRequest()).storageVersion == "3.6.0")
    for number in range(1, 151):
        client.call(pb.LeaseGrantRequest(ID=number, TTL=1000))
        client.put(b"%d" % (number % 30), b"v" * (number % 7 * 900), lease=number)
        if not number % 11:
            client.delete(b"%d" % (number % 30))
    client.call(pb.CompactionRequest(revision=120))


async def snapshot_during_a_compaction(release):
    """Return the snapshot, and the contents and the hash of the store."""
    async with embed.member() as server:
        with Client(server.client_urls[0].removeprefix("http://")) as client:
            store = server.member.state.store
            server._runtime.background.compactions._is_sleeping = True  # only the steps below are done
            await asyncio.to_thread(write_history, client, release)
            store.backend.flush_sync()
            while store.metrics.compacted_records < 40:
                assert store.compactor.step(5)
            return await asyncio.to_thread(
                lambda: (client.snapshot(), contents(client), client.hash_kv().hash)
            )


@pytest.mark.parametrize("release", ["3.7", "3.6", "3.5", OLD_CASE])
def test_etcd_finishes_the_compaction_that_a_snapshot_has_interrupted(tmp_path, release):
    data, expected, digest = asyncio.run(snapshot_during_a_compaction(release))
    assert b"finishedCompactRev" not in dict(BoltFile(data).items(b"meta"))
    (tmp_path / "backup").write_bytes(data)
    etcd = Server(built_kind(release), tmp_path / "etcd")
    command = ["snapshot", "restore", tmp_path / "backup", "--data-dir", etcd.data_directory]
    subprocess.run([built_programs(release) / "etcdutl", *command], check=True, capture_output=True)
    with etcd, Client(etcd.endpoint) as client:
        assert contents(client) == expected
        assert client.hash_kv().hash == digest


def test_a_snapshot_needs_no_room_on_the_volume(tmp_path):
    with on_small_disk(tmp_path, "200m") as server, Client(server.endpoint) as client:
        for number in range(20):
            client.put(b"%d" % number, bytes(1_000_000))
        client.call(pb.HashRequest())  # flushes
        volume = Path(f"/proc/{server.pid}/root{server.data_directory}")
        usage = shutil.disk_usage(volume)
        with (volume / "other").open("wb") as other:
            os.posix_fallocate(other.fileno(), 0, usage.free - usage.total // 20)
        with Writers(1, lambda: [server.endpoint]) as writers:
            eventually(lambda: writers.acknowledged)
            file = BoltFile(client.snapshot())
        check_whole(file)
        assert file.size_bytes > 20_000_000
        assert not client.call(pb.AlarmRequest()).alarms
