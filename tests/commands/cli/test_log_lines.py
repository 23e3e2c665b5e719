"""Log lines that scripts and programs depend on, compared with etcd: message, level and field names."""

import json
from typing import TYPE_CHECKING, Any

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client
from tests.support.server import pair
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.programs import Kind
    from tests.support.server import Server

pytestmark = pytest.mark.release


STARTING = "starting an etcd server"
CAPABILITIES = "enabled capabilities for version"
MESSAGES = (
    "Skipping defragmentation",
    "now serving peer/client/metrics",
    "ready to serve client requests",
    "serving client traffic insecurely; this is strongly discouraged!",
    CAPABILITIES,
    "defragmenting",
    "finished defragmenting directory",
    "received signal; shutting down",
    "closing etcd server",
    "closed etcd server",
)
# Fields that differ. etcd always logs false for the last one.
DIFFERENT_FIELDS = {"git-sha", "go-version", "initial-corrupt-check"}
FLAGS = (
    "--bootstrap-defrag-threshold-megabytes=10",
    "--quota-backend-bytes=-1",
    "--feature-gates=LeaseCheckpoint=true,InitialCorruptCheck=true",
    "--auto-compaction-mode=revision",
    "--auto-compaction-retention=1000",
    "--host-whitelist=b.example,a.example",
    "--discovery-user=name:secret",
    "--max-learners=3",
)


def lines(server: Server) -> dict[str, dict[str, Any]]:
    """Return the first line with each message."""
    found: dict[str, dict[str, Any]] = {}
    for text in server.log_path.read_text().splitlines():
        if text.startswith("{"):
            line = json.loads(text)
            found.setdefault(line["msg"], line)
    return found


def settings(server: Server, line: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of a line without those that differ between the servers."""
    text = json.dumps(
        {name: value for name, value in line.items() if name not in DIFFERENT_FIELDS | {"ts", "caller"}}
    )
    for value, name in (
        (str(server.data_directory), "DATA"),
        (str(server.client_port), "CLIENT"),
        (str(server.peer_port), "PEER"),
    ):
        text = text.replace(value, name)
    fields: dict[str, Any] = json.loads(text)
    return fields


def test_log_lines_are_those_of_etcd(reference: Kind, candidate: Kind, tmp_path: Path) -> None:
    with pair(reference, candidate, tmp_path, FLAGS) as servers:
        for server in servers:
            # The cluster version is decided after the server is ready.
            eventually(lambda: CAPABILITIES in server.log)  # noqa: B023
            with Client(server.endpoint) as client:
                client.call(pb.DefragmentRequest())
            server.stop()
        theirs, ours = map(lines, servers)
        expected, found = (
            settings(server, logged[STARTING]) for server, logged in zip(servers, (theirs, ours), strict=True)
        )
        found.pop("compiled", None)
        # etcdpy logs the name without the password.
        assert found.pop("discovery-user") == "name"
        expected.pop("discovery-user")
        assert found == expected
    for message in MESSAGES:
        assert message in theirs, "etcd has another text"
        assert message in ours, message
        assert ours[message]["level"] == theirs[message]["level"]
        assert ours[message].keys() == theirs[message].keys()
