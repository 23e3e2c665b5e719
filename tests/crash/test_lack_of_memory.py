"""A member without memory reports that and stops, without losing data.

A request that needs too much is refused.
"""

import json
import resource
import signal
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import grpc
import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client
from tests.support.programs import candidate_kind
from tests.support.server import Server

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = pytest.mark.release


MIB = 1 << 20
PUTS_MAX = 10_000


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    with Server(candidate_kind("etcdpy"), tmp_path, ("--max-request-bytes=100000000",)) as server:
        yield server


def limit_memory(server: Server, more_bytes: int) -> None:
    """Limit the address space of the process to its current size plus `more_bytes`."""
    pages = int(Path(f"/proc/{server.pid}/statm").read_text().split()[0])
    limit = pages * resource.getpagesize() + more_bytes
    resource.prlimit(server.pid, resource.RLIMIT_AS, (limit, limit))


def reset_peak_memory(server: Server) -> None:
    Path(f"/proc/{server.pid}/clear_refs").write_text("5")


def peak_memory_bytes(server: Server) -> int:
    """Return the most memory that the process has used since `reset_peak_memory`."""
    status = Path(f"/proc/{server.pid}/status").read_text()
    return next(int(line.split()[1]) * 1024 for line in status.splitlines() if line.startswith("VmHWM"))


@pytest.mark.parametrize("value_bytes", [100, 1_000_000])
def test_a_member_without_memory_stops(server: Server, value_bytes: int) -> None:
    acknowledged = []
    with Client(server.endpoint) as client:
        client.call(pb.PutRequest(key=b"0"))
        limit_memory(server, 0)
        with suppress(grpc.RpcError):
            for number in range(1, PUTS_MAX):
                client.call(pb.PutRequest(key=b"%d" % number, value=bytes(value_bytes)))
                acknowledged.append(b"%d" % number)
    # uvloop uses a null pointer if it cannot allocate an exception. That ends the member too.
    code = server.wait()
    if code != -signal.SIGSEGV:
        assert code == 1
        # Without memory, Python can fail to end the line of an exception that it prints itself.
        line = server.log_tail(1)
        last = json.loads(line[line.index("{") :])
        assert last["level"] == "fatal"
        assert last["msg"].startswith("out of memory: the member ends")
    assert "Traceback" not in server.log_tail()
    server.start()
    with Client(server.endpoint) as client:
        stored = client.call(pb.RangeRequest(key=b"\0", range_end=b"\0", keys_only=True))
        assert isinstance(stored, pb.RangeResponse)
        assert {b"0", *acknowledged} <= {kv.key for kv in stored.kvs}


def test_a_request_that_is_too_large_for_the_memory_fails_alone(server: Server) -> None:
    with Client(server.endpoint) as client:
        client.call(pb.PutRequest(key=b"before"))
    limit_memory(server, 30 * MIB)
    reset_peak_memory(server)
    used_bytes = peak_memory_bytes(server)
    for _ in range(3):
        with Client(server.endpoint) as client, pytest.raises(grpc.RpcError):
            client.call(pb.PutRequest(key=b"large", value=bytes(50 * MIB)))
    with Client(server.endpoint) as client:
        client.call(pb.PutRequest(key=b"after"))
    # It failed before its parts could take the memory that other work needs.
    assert peak_memory_bytes(server) < used_bytes + 15 * MIB
    assert "not enough memory for a request" in server.log_tail()
