"""A member whose files fail while it runs reports the reason, and stops if it must."""

import errno
import json
import os
import re
import shutil
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import grpc
import pytest

from etcdpy.client import EtcdError
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.storage.backend import Backend
from etcdpy.testing.cluster import Cluster, MemberFailed
from tests.support.client import Client, Refusal
from tests.support.programs import candidate_kind
from tests.support.server import Server
from tests.support.small_disk import on_small_disk, with_small_disk
from tests.support.waiting import eventually

pytestmark = pytest.mark.release


PAGE_BYTES = 4096
ENDING = ["server error", "closing etcd server", "closed etcd server"]


def log_from_first_error(server: Server) -> list[dict[str, str]]:
    """Return the log lines from the first error on. All must be JSON."""
    lines = [json.loads(line) for line in server.log_tail().splitlines()]
    first = next(place for place, line in enumerate(lines) if line["level"] in ("error", "fatal"))
    return lines[first:]


def test_a_single_member_serves_nothing_from_a_zeroed_database(tmp_path: Path) -> None:
    with Server(candidate_kind("etcdpy"), tmp_path) as server:
        with Client(server.endpoint) as client:
            for number in range(50):
                client.call(pb.PutRequest(key=b"%d" % number, value=bytes(1000)))
        server.restart()  # this flushes everything to the database
        path = server.data_directory / "member" / "snap" / "db"
        with path.open("r+b") as file:
            file.seek(2 * PAGE_BYTES)
            file.write(bytes(path.stat().st_size - 2 * PAGE_BYTES))
        with Client(server.endpoint) as client, pytest.raises(grpc.RpcError):
            client.call(pb.RangeRequest(key=b"7"))
        server.kill()
        with pytest.raises(MemberFailed, match=f"{path} is damaged.*etcdpyutl recover"):
            server.start()


def fill_volume(server: Server, leave_bytes: int = 0) -> Path:
    """Take the free space of a member's volume, as another program would. Return the file."""
    path = Path(f"/proc/{server.pid}/root{server.data_directory}/filler")

    def fill() -> bool:
        with path.open("wb") as file:
            try:
                os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(path).free - leave_bytes)
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
                return False  # the member has written since the free space was read
        return True

    eventually(fill)
    return path


def test_a_new_member_limits_writes_before_its_next_tick(tmp_path: Path) -> None:
    flags = ("--heartbeat-interval=5000", "--election-timeout=50000")
    with on_small_disk(tmp_path, "90m", *flags) as server, Client(server.endpoint) as client:
        puts = (pb.PutRequest(key=b"%d" % number, value=bytes(1_000_000)) for number in range(30))
        assert any(isinstance(client.outcome(put), Refusal) for put in puts)


def test_a_single_member_that_fills_its_disk_refuses_writes_and_can_be_repaired(tmp_path: Path) -> None:
    with on_small_disk(tmp_path, "90m") as server, Client(server.endpoint) as client:
        puts = [pb.PutRequest(key=b"%d" % number, value=bytes(1_000_000)) for number in range(100)]
        refused = [isinstance(client.outcome(put), Refusal) for put in puts]
        assert 15 < refused.index(True) < 30
        assert all(refused[30:])
        assert client.range(b"7").count == 1
        assert [alarm.alarm for alarm in client.call(pb.AlarmRequest()).alarms] == [pb.NOSPACE]
        assert "volume is running out of disk space" in server.log.partition("raising alarm")[0]
        client.call(pb.CompactionRequest(revision=client.delete(b"0", b"a").header.revision, physical=True))
        client.call(pb.DefragmentRequest())
        for alarm in client.call(pb.AlarmRequest()).alarms:
            client.call(pb.AlarmRequest(action="DEACTIVATE", memberID=alarm.memberID, alarm=alarm.alarm))
        client.call(puts[0])
        assert "volume is too small" in server.log


def test_a_volume_full_of_history_is_recovered_by_a_compaction_alone(tmp_path: Path) -> None:
    puts = [pb.PutRequest(key=b"%d" % (number % 65), value=bytes(1_000_000)) for number in range(300)]
    with on_small_disk(tmp_path, "256m") as server, Client(server.endpoint) as client:
        assert any(isinstance(client.outcome(put), Refusal) for put in puts)
        client.call(pb.CompactionRequest(revision=client.range(b"0").header.revision))
        eventually(lambda: not isinstance(client.outcome(puts[0]), Refusal))
        for number, put in enumerate(puts[:100]):
            revision = client.call(put).header.revision
            if number % 10 == 0:
                client.call(pb.CompactionRequest(revision=revision, physical=True))


def test_a_single_member_survives_another_program_that_fills_its_disk(tmp_path: Path) -> None:
    with on_small_disk(tmp_path, "90m") as server, Client(server.endpoint) as client:
        client.put(b"key", bytes(300_000))
        fill_volume(server)
        eventually(lambda: client.call(pb.AlarmRequest()).alarms)
        client.call(pb.HashRequest())  # flushes the backend
        assert client.range(b"key").count == 1


def test_writes_that_find_the_disk_full_are_flushed_when_there_is_room_again(tmp_path: Path) -> None:
    server = on_small_disk(tmp_path, "90m")
    server.flags = ("--backend-batch-interval=1h",)
    with server, Client(server.endpoint) as client:
        for number in range(5):
            client.put(b"%d" % number, bytes(1_000_000))
        filler = fill_volume(server, 2_000_000)
        with pytest.raises(grpc.RpcError, match="no space for the database"):
            client.call(pb.HashRequest())  # flushes the backend
        assert shutil.disk_usage(filler).free >= 2_000_000, "the failed flush keeps none of the room"
        eventually(lambda: "reads continue" in server.log)
        assert client.range(b"0", b"9").count == 5
        filler.unlink()
        eventually(lambda: "database writes have resumed" in server.log)
        client.call(pb.HashRequest())


def test_a_full_disk_is_emptied_by_the_deletes_that_the_error_recommends(tmp_path: Path) -> None:
    keys = [b"%0400d" % number for number in range(8000)]
    with on_small_disk(tmp_path, "90m") as server, Client(server.endpoint) as client:
        for first in range(80):  # neighbours in the index are far apart in the history
            puts = [pb.RequestOp(request_put=pb.PutRequest(key=key)) for key in keys[first::80]]
            client.call(pb.TxnRequest(success=puts))
        client.call(pb.DefragmentRequest())
        fill_volume(server, 2_000_000)
        with pytest.raises(grpc.RpcError, match="not enough disk space to delete") as refusal:
            client.delete(b"0", b"1")
        step = int(re.findall(r"about (\d+) at a time", str(refusal.value))[0])
        for end in [*keys[step::step], b"1"]:
            revision = client.delete(b"0", end).header.revision
            client.call(pb.CompactionRequest(revision=revision, physical=True))
        client.call(pb.HashRequest())  # flushes the backend
        assert "reads continue" not in server.log


def test_a_compaction_of_scattered_records_fits_on_a_full_disk(tmp_path: Path) -> None:
    with on_small_disk(tmp_path, "90m") as server, Client(server.endpoint) as client:
        for numbers in (range(12_000), range(0, 12_000, 4)):
            puts = [pb.PutRequest(key=b"%d" % number, value=bytes(900)) for number in numbers]
            for start in range(0, len(puts), 100):
                operations = [pb.RequestOp(request_put=put) for put in puts[start : start + 100]]
                revision = client.call(pb.TxnRequest(success=operations)).header.revision
        client.call(pb.HashRequest())
        fill_volume(server)
        eventually(lambda: client.call(pb.AlarmRequest()).alarms)
        client.call(pb.CompactionRequest(revision=revision, physical=True))
        client.call(pb.HashRequest())


def test_a_defragmentation_without_space_fails_alone(tmp_path: Path) -> None:
    with on_small_disk(tmp_path, "100m") as server, Client(server.endpoint) as client:
        for number in range(22):
            client.call(pb.PutRequest(key=b"%d" % number, value=bytes(1_000_000)))
        with pytest.raises(grpc.RpcError, match="no space for the database"):
            client.call(pb.DefragmentRequest())
        client.call(pb.PutRequest(key=b"after"))


def test_a_restore_to_a_volume_without_a_free_page_says_so_and_leaves_nothing(tmp_path: Path) -> None:
    Backend.open(tmp_path / "db").close()
    restore = '"$0" -m etcdpy.commands.utl.main snapshot restore db --skip-hash-check --data-dir=data/new'
    script = f"cat /dev/zero > data/filler; {restore}; echo $?; ls data"
    command = (*with_small_disk(tmp_path, "1m"), "sh", "-c", script, sys.executable)
    result = subprocess.run(command, cwd=tmp_path, check=True, capture_output=True, text=True)
    assert result.stdout.split() == ["1", "filler"]
    assert "no space for the database" in result.stderr


def test_a_member_whose_log_is_removed_with_its_database_is_not_repaired(tmp_path: Path) -> None:
    """It would acknowledge entries that it cannot keep."""
    with Cluster(tmp_path, 3) as cluster, cluster.client() as client:
        victim = cluster.followers()[0]
        (tmp_path / victim.name).rename(tmp_path / "elsewhere")
        with suppress(EtcdError):  # if the victim is asked
            client.put("k", "v")
        eventually(lambda: not victim.is_running)
        assert "the log was removed too" in victim.log_tail()


def test_a_removed_data_directory_stops_the_member(tmp_path: Path) -> None:
    """Writes to a removed file would be lost at the next start."""
    with Server(candidate_kind("etcdpy"), tmp_path) as server:
        shutil.rmtree(server.data_directory)
        with Client(server.endpoint) as client, suppress(grpc.RpcError):
            client.call(pb.PutRequest(key=b"k"))
        assert server.wait() == 1
        first, *others = log_from_first_error(server)
        assert "db is damaged: it was removed while the member was running" in first["error"]
        assert [line["msg"] for line in others] == ENDING
