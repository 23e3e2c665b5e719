"""Malformed protobuf messages: etcd and etcdpy end the call with the same status."""

from typing import TYPE_CHECKING

import grpc
import pytest

if TYPE_CHECKING:
    from tests.support.server import Server

pytestmark = pytest.mark.land

SECONDS_MAX = 60
# The first field has a length without the bytes that it announces.
MALFORMED = b"\x0a\xff"


@pytest.mark.parametrize(
    "path", ["KV/Put", "KV/RangeStream", "Maintenance/Snapshot", "Watch/Watch", "Lease/LeaseKeepAlive"]
)
def test_malformed_message_has_the_same_status(both_servers: tuple[Server, Server], path: str) -> None:
    theirs, ours = (status_of(server.endpoint, f"/etcdserverpb.{path}") for server in both_servers)
    assert theirs == ours


def status_of(endpoint: str, path: str) -> tuple[grpc.StatusCode, str]:
    """Send the message in a stream, which looks like a single message to a method that expects one."""
    with grpc.insecure_channel(endpoint) as channel:
        call = channel.stream_stream(path)(iter([MALFORMED]), timeout=SECONDS_MAX)
        with pytest.raises(grpc.RpcError):
            next(call)
        # Go's protobuf writes either kind of space, depending on a hash of the program's file.
        return call.code(), call.details().replace("\u00a0", " ")
