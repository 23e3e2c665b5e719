"""A member whose files fail while it runs reports the reason and stops."""

from __future__ import annotations

import json
import shutil
import subprocess
from contextlib import suppress
from typing import TYPE_CHECKING

import grpc
import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client
from tests.support.programs import Kind, candidate_kind
from tests.support.server import Server

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.cluster

PAGE_BYTES = 4096
ENDING = ["server error", "closing etcd server", "closed etcd server"]


# Runs a member on a small file system in its own mount namespace, which ends with it.
MOUNT = 'mount -t tmpfs -o size="$0",mode=700 tmpfs "$1" && shift && exec "$@"'
NAMESPACE = ("unshare", "--user", "--map-root-user", "--mount")


def on_small_disk(directory: Path, size: str) -> Server:
    if subprocess.run([*NAMESPACE, "true"], check=False, capture_output=True).returncode:
        pytest.skip("needs a mount namespace")
    (directory / "data").mkdir()
    command = (*NAMESPACE, "sh", "-c", MOUNT, size, str(directory / "data"))
    return Server(Kind("etcdpy", (*command, *candidate_kind("etcdpy").command)), directory)


def log_from_first_error(server: Server) -> list[dict[str, str]]:
    """Return the log lines from the first error on. All must be JSON."""
    lines = [json.loads(line) for line in server.log_tail().splitlines()]
    first = next(place for place, line in enumerate(lines) if line["level"] in ("error", "fatal"))
    return lines[first:]


def test_a_damaged_database_stops_the_member(tmp_path: Path) -> None:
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
        assert server.wait() == 1
        first = log_from_first_error(server)[0]
        assert first["msg"] == "failed to read the database"
        assert f"{path} is damaged" in first["error"]
        assert "add it again with an empty data directory" in first["error"]


@pytest.mark.external
def test_a_full_disk_stops_the_member(tmp_path: Path) -> None:
    with on_small_disk(tmp_path, "90m") as server:
        with Client(server.endpoint) as client, suppress(grpc.RpcError):
            for number in range(100):
                client.call(pb.PutRequest(key=b"%d" % number, value=bytes(1_000_000)))
        assert server.wait() == 1
        first, *others = log_from_first_error(server)
        assert "no space for the database" in first["error"] or "No space left on device" in first["error"]
        assert "Free some space" in first["error"]
        assert [line["msg"] for line in others] == ENDING


@pytest.mark.external
def test_a_defragmentation_without_space_fails_alone(tmp_path: Path) -> None:
    with on_small_disk(tmp_path, "100m") as server, Client(server.endpoint) as client:
        for number in range(22):
            client.call(pb.PutRequest(key=b"%d" % number, value=bytes(1_000_000)))
        with pytest.raises(grpc.RpcError, match="no space for the database"):
            client.call(pb.DefragmentRequest())
        client.call(pb.PutRequest(key=b"after"))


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
