"""Fixtures for the tests of `etcdpyutl`: runs `etcdpyutl` and `etcdutl`, and provides members with data."""

import contextlib
import io
import os
import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from etcdpy.commands.utl.main import main
from etcdpy.operations.offline import revision_bump
from etcdpy.proto import auth_pb2
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.testing.ports import keep_reserved
from tests.support.client import Client
from tests.support.programs import clean_environment, ctl_command, reference_program, with_limit
from tests.support.server import Server

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.proto.kv_pb2 import KeyValue
    from tests.support.programs import Kind

ROOT = Path(__file__).resolve().parents[3]
KEYS = 3_000
# A log line begins with a time; a line of a stack trace with a function or a tab.
LOG = re.compile(r"\d{4}-\d\d-\d\dT\S+\t|\t/|[\w./]+\.\S+$")
LEASE = 0x7100_0000_0000_0001
LEASE_SECONDS = 5_000


@dataclass
class Result:
    """Exit code and output of a program."""

    code: int
    output: str
    errors: str

    @property
    def error_text(self) -> str:
        """Standard error without log lines and stack traces."""
        return "".join(line for line in self.errors.splitlines(keepends=True) if not LOG.match(line))

    @property
    def log_messages(self) -> list[str]:
        """Messages of the log lines with their fields."""
        lines = [line.split("\t") for line in self.errors.splitlines() if LOG.match(line)]
        return ["\t".join(line[3:]) for line in lines if len(line) > 3 and line[2] != "bbolt"]


class Utl:
    """Runs `etcdpyutl` and `etcdutl` in a directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def run(self, *arguments: str | Path) -> Result:
        """Run `etcdpyutl` in this process, which is faster."""
        output, errors = io.StringIO(), io.StringIO()
        with (
            contextlib.chdir(self.directory),
            contextlib.redirect_stdout(output),
            contextlib.redirect_stderr(errors),
        ):
            code = main([str(argument) for argument in arguments])
        return Result(code, output.getvalue(), errors.getvalue())

    def run_in_subprocess(self, *arguments: str | Path, file_bytes_max: int | None = None) -> Result:
        """Run `etcdpyutl` in a new process. A limit for the size of its files simulates a full disk."""
        # With a limited file size, Python would cache compiled modules in part, and later imports would fail.
        environment = our_environment() | {"PYTHONDONTWRITEBYTECODE": "1"}
        limit = [] if file_bytes_max is None else with_limit("RLIMIT_FSIZE", file_bytes_max)
        return self._run([*limit, sys.executable, "-m", "etcdpy.commands.utl.main"], arguments, environment)

    def run_script(self, script: str, *arguments: str | int | Path) -> Result:
        """Run a Python script that calls `etcdpyutl`."""
        return self._run([sys.executable, "-c", script], arguments, our_environment())

    def run_etcdutl(self, *arguments: str | Path) -> Result:
        """Run etcd's `etcdutl`."""
        return self._run([reference_program("etcdutl")], arguments, clean_environment())

    def run_ok(self, *arguments: str | Path) -> str:
        """Run `etcdpyutl` and check that it succeeds. Return its output."""
        done = self.run(*arguments)
        assert done.code == 0, done.errors
        return done.output

    def _run(
        self,
        program: list[str],
        arguments: tuple[str | int | Path, ...],
        environment: dict[str, str],
    ) -> Result:
        done = subprocess.run(
            [*program, *map(str, arguments)],
            cwd=self.directory,
            env=environment,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        return Result(done.returncode, done.stdout, done.stderr)


def our_environment() -> dict[str, str]:
    path = os.pathsep.join(filter(None, (str(ROOT), os.environ.get("PYTHONPATH"))))
    return clean_environment(PYTHONPATH=path)


@pytest.fixture
def utl(tmp_path: Path) -> Utl:
    return Utl(tmp_path)


@pytest.fixture
def fixed_bump(monkeypatch):
    """Make a recovery add only the margin. The clock would hide the other sources' effect."""
    monkeypatch.setattr(revision_bump, "_clock_ms", lambda: 0)


@dataclass
class StoreContent:
    """The content of a store as the server reports it."""

    hash: int
    compact_revision: int
    revision: int
    keys: list[KeyValue]
    leases: list[tuple[int, int, tuple[bytes, ...]]]
    alarms: list[tuple[int, int]]
    users: list[tuple[str, list[str]]]
    roles: list[tuple[str, bytes]]


def fill(client: Client, keys: int = KEYS) -> None:
    """Write several versions of keys, delete some, compact, and add leases, users and a NOSPACE alarm."""
    fill_users(client)
    client.call(pb.LeaseGrantRequest(ID=LEASE, TTL=LEASE_SECONDS))
    client.call(pb.LeaseGrantRequest(ID=LEASE + 1, TTL=LEASE_SECONDS + 7))
    operations_max = 100
    for start in range(0, keys, operations_max):
        operations = []
        for number in range(start, min(start + operations_max, keys)):
            value = bytes((number % 251,)) * (number % 97)
            put = pb.PutRequest(
                key=b"key/%05d" % number, value=value, lease=LEASE if number % 100 == 0 else 0
            )
            operations.append(pb.RequestOp(request_put=put))
        client.call(pb.TxnRequest(success=operations))
    for number in range(0, keys, 50):
        client.put(b"key/%05d" % number, b"again")
    client.delete(b"key/00100", b"key/00200")
    compacted = client.revision()
    client.put(b"big", b"x" * 300_000)
    client.put(b"long/" + b"k" * 1_500, b"long")
    client.put(b"key/00150", b"back again", lease=LEASE + 1)
    client.delete(b"key/00300")
    client.call(pb.CompactionRequest(revision=compacted, physical=True))
    member = client.ask(pb.StatusRequest(), pb.StatusResponse).header.member_id
    client.call(pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=member, alarm=pb.AlarmType.NOSPACE))


def fill_users(client: Client) -> None:
    """Add `root`, and `ann` with read permission for the prefix `key/`. Authentication stays disabled."""
    permission = auth_pb2.Permission(key=b"key/", range_end=b"key0")
    for request in (
        pb.AuthUserAddRequest(name="root", password="rootpw"),
        pb.AuthRoleAddRequest(name="root"),
        pb.AuthUserGrantRoleRequest(user="root", role="root"),
        pb.AuthUserAddRequest(name="ann", password="annpw"),
        pb.AuthRoleAddRequest(name="reader"),
        pb.AuthRoleGrantPermissionRequest(name="reader", perm=permission),
        pb.AuthUserGrantRoleRequest(user="ann", role="reader"),
        pb.AuthUserAddRequest(name="nobody", options=auth_pb2.UserAddOptions(no_password=True)),
    ):
        client.call(request)


def read_users(client: Client) -> list[tuple[str, list[str]]]:
    names = client.ask(pb.AuthUserListRequest(), pb.AuthUserListResponse).users
    gets = [client.ask(pb.AuthUserGetRequest(name=name), pb.AuthUserGetResponse) for name in names]
    return [(name, list(got.roles)) for name, got in zip(names, gets, strict=True)]


def read_roles(client: Client) -> list[tuple[str, bytes]]:
    """Return the roles with their permissions. Skip `root`, whose permissions etcd 3.5 does not report."""
    names = [
        name for name in client.ask(pb.AuthRoleListRequest(), pb.AuthRoleListResponse).roles if name != "root"
    ]
    gets = [client.ask(pb.AuthRoleGetRequest(role=name), pb.AuthRoleGetResponse) for name in names]
    return [
        (name, b"".join(one.SerializeToString() for one in got.perm))
        for name, got in zip(names, gets, strict=True)
    ]


def read_content(client: Client) -> StoreContent:
    hash_file = client.hash_kv()
    listed = client.ask(pb.LeaseLeasesRequest(), pb.LeaseLeasesResponse)
    leases = []
    for lease in sorted(one.ID for one in listed.leases):
        found = client.ask(pb.LeaseTimeToLiveRequest(ID=lease, keys=True), pb.LeaseTimeToLiveResponse)
        leases.append((lease, found.grantedTTL, tuple(sorted(found.keys))))
    alarms = client.ask(pb.AlarmRequest(action=pb.AlarmRequest.GET), pb.AlarmResponse).alarms
    return StoreContent(
        hash_file.hash,
        hash_file.compact_revision,
        client.revision(),
        list(client.range(b"\0", b"\0").kvs),
        leases,
        sorted((alarm.memberID, alarm.alarm) for alarm in alarms),
        read_users(client),
        read_roles(client),
    )


@dataclass
class StoppedServer:
    """A stopped server with data, a snapshot of it, and the content that it reported."""

    server: Server
    snapshot: Path
    read_content: StoreContent
    member_id: int
    cluster_id: int


def fill_and_stop(
    kind: Kind, directory: Path, flags: tuple[str, ...] = (), keys: int = KEYS
) -> StoppedServer:
    server = Server(kind, directory, flags)
    snapshot = directory / "snapshot.db"
    with server, Client(server.endpoint) as client:
        fill(client, keys)
        save_snapshot(server, snapshot)
        text = read_content(client)
        header = client.ask(pb.StatusRequest(), pb.StatusResponse).header
        server.stop()
    return StoppedServer(server, snapshot, text, header.member_id, header.cluster_id)


def save_snapshot(server: Server, target: Path, *flags: str) -> None:
    done = subprocess.run(
        [
            *ctl_command(),
            f"--endpoints={server.endpoint}",
            *flags,
            "snapshot",
            "save",
            str(target),
        ],
        env=clean_environment(ETCDCTL_API="3"),
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 0, done.stderr


def keep_ports(stopped: StoppedServer) -> Iterator[StoppedServer]:
    """Yield a server whose ports stay reserved, because tests start it again minutes later."""
    with keep_reserved([stopped.server.client_port, stopped.server.peer_port]):
        yield stopped


@pytest.fixture(scope="session")
def etcd_server(reference: Kind, tmp_path_factory: pytest.TempPathFactory) -> Iterator[StoppedServer]:
    """A stopped etcd member. The low snapshot count makes it write several raft snapshots."""
    yield from keep_ports(fill_and_stop(reference, tmp_path_factory.mktemp("go"), ("--snapshot-count=40",)))


@pytest.fixture(scope="session")
def etcdpy_server(candidate: Kind, tmp_path_factory: pytest.TempPathFactory) -> Iterator[StoppedServer]:
    yield from keep_ports(fill_and_stop(candidate, tmp_path_factory.mktemp("ours")))
