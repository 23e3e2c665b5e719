"""Locks, elections, watches, mirrors and snapshots of `etcdpyctl`, also in combination with etcdctl."""

import contextlib
import itertools
import select
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

import grpc
import pytest

from etcdpy.client import Client, rpcs
from etcdpy.proto import kv_pb2
from etcdpy.proto import rpc_pb2 as pb
from tests.support.ctl import without_log_lines
from tests.support.pki import Authority
from tests.support.programs import clean_environment, reference_program
from tests.support.server import Server, pair
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from pathlib import Path

    from etcdpy.client.rpcs import BidirectionalRpc
    from tests.support.programs import Kind

pytestmark = pytest.mark.land


SECONDS_MAX = 30.0
OURS = (sys.executable, "-m", "etcdpy.commands.ctl.main")


def etcdctl() -> tuple[str, ...]:
    return (reference_program("etcdctl"),)


def run_ok(program: Sequence[str], server: Server, *arguments: str) -> str:
    """Run a command, check that it succeeds and return its standard output."""
    done = subprocess.run(
        [*program, f"--endpoints={server.endpoint}", *arguments],
        capture_output=True,
        text=True,
        env=clean_environment(),
        timeout=SECONDS_MAX,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


class RunningCommand:
    """A command that runs in the background."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process

    def read_line(self) -> str:
        assert self._process.stdout is not None
        return self._process.stdout.readline().rstrip("\n")

    def stays_silent(self) -> bool:
        """Return whether the process prints nothing for a moment. Call it before the first `read_line`."""
        return not select.select([self._process.stdout], [], [], 0.5)[0]

    def write(self, text: str) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(text)
        self._process.stdin.flush()

    def interrupt(self) -> int:
        self._process.send_signal(signal.SIGINT)
        return self.wait()

    def wait(self) -> int:
        return self._process.wait(SECONDS_MAX)


class StreamServer:
    """A server with a single bidirectional RPC, which a function implements. A context manager."""

    def __init__(self, rpc: BidirectionalRpc[Any, Any], respond: Callable[..., Iterator[Any]]) -> None:
        handler = grpc.stream_stream_rpc_method_handler(
            respond, rpc.request.FromString, rpc.response.SerializeToString
        )
        service, method = rpc.path.removeprefix("/").split("/")
        handlers = [grpc.method_handlers_generic_handler(service, {method: handler})]
        self._server = grpc.server(ThreadPoolExecutor(), handlers=handlers)
        self.endpoint = f"127.0.0.1:{self._server.add_insecure_port('127.0.0.1:0')}"

    def __enter__(self) -> StreamServer:
        self._server.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.stop(None).wait(SECONDS_MAX)


@contextlib.contextmanager
def run_in_background(
    program: Sequence[str], server: Server | StreamServer, *arguments: str
) -> Iterator[RunningCommand]:
    process = subprocess.Popen(
        [*program, f"--endpoints={server.endpoint}", *arguments],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        env=clean_environment(),
    )
    alarm = threading.Timer(SECONDS_MAX, process.kill)
    alarm.start()
    with process:
        try:
            yield RunningCommand(process)
        finally:
            process.kill()
            alarm.cancel()


@pytest.mark.release
@pytest.mark.parametrize("ours_first", [True, False], ids=["ours-first", "etcdctl-first"])
def test_lock_of_one_program_excludes_the_other(candidate: Kind, tmp_path: Path, ours_first: bool) -> None:
    first, second = (OURS, etcdctl()) if ours_first else (etcdctl(), OURS)
    with Server(candidate, tmp_path) as server:
        with run_in_background(first, server, "lock", "name") as holder:
            held = holder.read_line()
            assert held.startswith("name/")
            with run_in_background(second, server, "lock", "name") as waiter:
                keys = watch_keys(server, "name/", count=2)
                assert held in keys
                assert waiter.stays_silent()
                assert holder.interrupt() == 0
                assert waiter.read_line() in keys - {held}
                assert waiter.interrupt() == 0
        assert run_ok(OURS, server, "get", "--prefix", "name/") == ""


def test_lock_names_a_key_that_is_no_contender(candidate: Kind, tmp_path: Path, capfd: Any) -> None:
    with Server(candidate, tmp_path) as server, Client(server.endpoint) as client:
        client.put("name/last_run", "today")
        with run_in_background(OURS, server, "lock", "name") as waiter:
            eventually(lambda: "b'name/last_run' blocks it" in capfd.readouterr().err)
            client.delete("name/last_run")
            assert waiter.read_line().startswith("name/")


def watch_keys(server: Server, prefix: str, count: int) -> set[str]:
    """Watch a prefix from the first revision on, and return the first `count` different keys."""
    keys: set[str] = set()
    with run_in_background(OURS, server, "watch", "--rev=1", "--prefix", prefix) as events:
        while len(keys) < count:
            assert events.read_line() == "PUT"
            keys.add(events.read_line())
            events.read_line()
    return keys


@pytest.mark.release
@pytest.mark.parametrize("is_ours", [True, False], ids=["ours", "etcdctl"])
def test_lease_expires_while_the_server_is_down(candidate: Kind, tmp_path: Path, is_ours: bool) -> None:
    program = OURS if is_ours else etcdctl()
    with Server(candidate, tmp_path) as server, Client(server.endpoint, timeout=1) as client:
        # The client renews the lease as well, because a program can take longer to start than the TTL.
        lease = f"{client.lease(2).id:016x}"
        with (
            run_in_background(program, server, "lease", "keep-alive", lease) as renewal,
            run_in_background(program, server, "lock", "name", "--ttl=2") as holder,
        ):
            assert renewal.read_line() == f"lease {lease} keepalived with TTL(2)"
            assert holder.read_line().startswith("name/")
            server.kill()
            assert list(iter(renewal.read_line, ""))[-1] == f"lease {lease} expired or revoked."
            assert (renewal.wait(), holder.wait()) == (0, 1)


@pytest.mark.release
@pytest.mark.parametrize("flags", [(), ("--once",)], ids=["periodically", "once"])
def test_lease_is_renewed_although_a_stream_ends_without_a_response(flags: tuple[str, ...]) -> None:
    streams = itertools.count()

    def renew(requests: Iterator[pb.LeaseKeepAliveRequest], _: object) -> Iterator[pb.LeaseKeepAliveResponse]:
        if next(streams) > 0:
            yield pb.LeaseKeepAliveResponse(ID=next(requests).ID, TTL=60)

    with (
        StreamServer(rpcs.LEASE_KEEP_ALIVE, renew) as server,
        run_in_background(OURS, server, "lease", "keep-alive", "7b", *flags) as renewal,
    ):
        assert renewal.read_line() == "lease 000000000000007b keepalived with TTL(60)"


@pytest.mark.release
def test_observer_prints_the_leaders_of_both_programs(candidate: Kind, tmp_path: Path) -> None:
    with (
        Server(candidate, tmp_path) as server,
        run_in_background(OURS, server, "elect", "-l", "e") as observer,
    ):
        for program, proposal in ((etcdctl(), "first"), (OURS, "second")):
            with run_in_background(program, server, "elect", "e", proposal) as leader:
                key = leader.read_line()
                assert leader.read_line() == proposal
                assert (observer.read_line(), observer.read_line()) == (key, proposal)
                assert leader.interrupt() == 0
        assert run_ok(OURS, server, "get", "--prefix", "e/") == ""
        assert observer.interrupt() == 0


def test_mirror_copies_existing_keys_and_changes(reference: Kind, candidate: Kind, tmp_path: Path) -> None:
    with pair(reference, candidate, tmp_path) as (source, target):
        run_ok(OURS, source, "put", "from/a", "1")
        run_ok(OURS, source, "put", "other", "no")
        mirror = ("make-mirror", "--prefix=from/", "--dest-prefix=to/", target.endpoint)
        watch = run_in_background(OURS, target, "watch", "--rev=1", "--prefix", "")
        with watch as events, run_in_background(OURS, source, *mirror):
            assert [events.read_line() for _ in range(3)] == ["PUT", "to/a", "1"]
            run_ok(OURS, source, "del", "from/a")
            assert [events.read_line() for _ in range(3)] == ["DELETE", "to/a", ""]
            run_ok(OURS, source, "put", "from/b", "2")
            assert [events.read_line() for _ in range(3)] == ["PUT", "to/b", "2"]


@pytest.mark.release
def test_watch_continues_after_a_restart_of_the_server(candidate: Kind, tmp_path: Path) -> None:
    with Server(candidate, tmp_path) as server, run_in_background(OURS, server, "watch", "-i") as watch:
        run_ok(OURS, server, "put", "k", "1")
        watch.write("watch k --rev=1\n")
        assert [watch.read_line() for _ in range(3)] == ["PUT", "k", "1"]
        watch.write("progress\n")
        assert watch.read_line() == "progress notify: 2"
        server.restart()
        run_ok(OURS, server, "put", "k", "2")
        assert [watch.read_line() for _ in range(3)] == ["PUT", "k", "2"]


@pytest.mark.release
def test_watch_resumes_with_the_rights_that_its_user_has_now(candidate: Kind, tmp_path: Path) -> None:
    with Server(candidate, tmp_path, ["--bcrypt-cost=4"]) as server:
        with Client(server.endpoint) as client:
            client.role_add("reader")
            client.role_grant_permission("reader", "read", "k")
            for user, role in (("root", "root"), ("alice", "reader")):
                client.user_add(user, "pw")
                client.user_grant_role(user, role)
        with (
            Client(server.endpoint, user="root", password="pw") as root,
            run_in_background(OURS, server, "watch", "k", "--rev=1", "--user=alice:pw") as watch,
        ):
            for value, change in (("1", lambda: None), ("2", root.auth_enable)):
                change()
                root.put("k", value)
                assert [watch.read_line() for _ in range(3)] == ["PUT", "k", value]
            root.user_revoke_role("alice", "reader")
            root.put("k", "secret")
            assert (watch.wait(), watch.read_line()) == (5, "")


@pytest.mark.release
def test_watch_without_events_continues_where_it_was_interrupted() -> None:
    start_revisions: list[int] = []

    def respond(requests: Iterator[pb.WatchRequest], _: object) -> Iterator[pb.WatchResponse]:
        start_revisions.append(next(requests).create_request.start_revision)
        header = pb.ResponseHeader(revision=10 * len(start_revisions))
        yield pb.WatchResponse(header=header, created=True)
        if len(start_revisions) == 2:
            yield pb.WatchResponse(header=header)  # a progress notification
        if len(start_revisions) == 3:
            event = kv_pb2.Event(kv=kv_pb2.KeyValue(key=b"k", value=b"v", mod_revision=25))
            yield pb.WatchResponse(header=header, events=[event])

    with (
        StreamServer(rpcs.WATCH, respond) as server,
        run_in_background(OURS, server, "watch", "k") as watch,
    ):
        assert [watch.read_line() for _ in range(4)] == ["progress notify: 20", "PUT", "k", "v"]
    assert start_revisions[:3] == [0, 11, 21]


@pytest.mark.release
def test_progress_of_a_member_that_is_behind_does_not_repeat_events() -> None:
    """Otherwise `make-mirror` would write them twice, and `watch` would run its command twice."""
    start_revisions: list[int] = []

    def respond(requests: Iterator[pb.WatchRequest], _: object) -> Iterator[pb.WatchResponse]:
        start_revisions.append(next(requests).create_request.start_revision)
        yield pb.WatchResponse(header=pb.ResponseHeader(revision=20), created=True)
        yield pb.WatchResponse(header=pb.ResponseHeader(revision=20))

    with (
        StreamServer(rpcs.WATCH, respond) as server,
        run_in_background(OURS, server, "watch", "k", "--rev=26") as watch,
    ):
        assert [watch.read_line() for _ in range(2)] == ["progress notify: 20"] * 2
    assert start_revisions[:2] == [26, 26]


@pytest.mark.release
def test_member_add_prints_the_same_as_etcdctl(reference: Kind, tmp_path: Path) -> None:
    """Ids and the order of members depend on the time, so they are masked."""
    outputs: list[list[str]] = []
    with Server(reference, tmp_path) as server:
        for program in (etcdctl(), OURS):
            # The URL is part of the id, and the id of a removed member cannot be used again.
            url = f"http://10.0.0.{len(outputs) + 1}:2380"
            text = run_ok(program, server, "member", "add", "new", "--learner", f"--peer-urls={url}")
            added = text.split()[1]
            lines = text.replace(added.rjust(16), "(id)").replace(url, "(url)").splitlines()
            lines[3] = "".join(sorted(lines[3]))
            outputs.append(lines)
            run_ok(program, server, "member", "remove", added)
    assert outputs[0] == outputs[1]


@pytest.mark.release
def test_incomplete_snapshot_leaves_no_file(candidate: Kind, tmp_path: Path) -> None:
    path = tmp_path / "snapshot.db"
    with Server(candidate, tmp_path / "server") as server:
        arguments = ("--command-timeout=1ms", "snapshot", "save", "--consistency=s", str(path))
        assert run_with_short_timeout(OURS, server, arguments) == (
            "",
            "Error: context deadline exceeded\n",
            5,
        )
        assert not list(tmp_path.glob("snapshot*"))
        path.mkdir()
        assert run_with_short_timeout(OURS, server, ("snapshot", "save", str(path)))[2] == 5
        assert [file.name for file in tmp_path.glob("snapshot*")] == ["snapshot.db"]
        path.rmdir()
        (tmp_path / "snapshot.db.part").touch(0o644)  # left by an earlier release
        saved = run_ok(OURS, server, "snapshot", "save", str(path)).splitlines()
        assert path.stat().st_mode & 0o777 == 0o600
        assert saved == [f"Snapshot saved at {path}", "Server version 3.7.0"]
        assert [file.name for file in tmp_path.glob("snapshot*")] == ["snapshot.db"]


@pytest.mark.explore
@pytest.mark.parametrize("check", ["perf", "datascale"])
def test_checks_pass(reference: Kind, tmp_path: Path, check: str) -> None:
    """Takes a minute, like the commands of etcdctl."""
    with Server(reference, tmp_path) as server:
        done = subprocess.run(
            [*OURS, f"--endpoints={server.endpoint}", "check", check, "--auto-compact", "--auto-defrag"],
            capture_output=True,
            text=True,
            env=clean_environment(),
            timeout=200,
            check=False,
        )
        assert "PASS" in done.stdout, done.stdout + done.stderr
        assert "Compacted with revision" in done.stdout
        assert run_ok(OURS, server, "get", "--prefix", "--count-only", "/", "-w", "fields").endswith(
            '"Count" : 0\n'
        )


@pytest.mark.release
def test_tls_errors_equal_those_of_etcdctl(candidate: Kind, tmp_path: Path) -> None:
    authority, other_authority = Authority(tmp_path / "ours"), Authority(tmp_path / "other", "another CA")
    server_certificate, client_certificate, untrusted_certificate = (
        authority.server(),
        authority.client(),
        other_authority.client(),
    )
    server = Server(candidate, tmp_path)
    url = server.use_tls(
        *server_certificate.server_flags,
        f"--trusted-ca-file={authority.ca}",
        "--client-cert-auth",
    )
    ca, identity = (
        f"--cacert={authority.ca}",
        (f"--cert={client_certificate.cert}", f"--key={client_certificate.key}"),
    )
    commands = {
        "success": (ca, *identity, "put", "k", "v"),
        "TLS by the scheme of the endpoint": (f"--endpoints={url}", ca, *identity, "get", "k"),
        "no verification": ("--insecure-skip-tls-verify", *identity, "get", "k"),
        "untrusted server": (f"--cacert={other_authority.ca}", *identity, "get", "k"),
        "no CA": (f"--endpoints={url}", *identity, "get", "k"),
        "no client certificate": (f"--endpoints={url}", ca, "get", "k"),
        "untrusted client certificate": (
            ca,
            f"--cert={untrusted_certificate.cert}",
            f"--key={untrusted_certificate.key}",
            "get",
            "k",
        ),
        "no TLS": ("get", "k"),
        "key without certificate": (ca, f"--key={client_certificate.key}", "get", "k"),
    }
    with server:
        for name, arguments in commands.items():
            expected, actual = (
                run_with_short_timeout(program, server, arguments) for program in (etcdctl(), OURS)
            )
            assert actual == expected, name


def run_with_short_timeout(
    program: Sequence[str], server: Server, arguments: Sequence[str]
) -> tuple[str, str, int]:
    """Run a command with a short timeout, because some servers never respond.

    Return output, errors and exit code.
    """
    timeout = [] if arguments[0].startswith("--command-timeout") else ["--command-timeout=700ms"]
    endpoint = [] if arguments[0].startswith("--endpoints") else [f"--endpoints={server.endpoint}"]
    done = subprocess.run(
        [*program, *endpoint, *arguments, *timeout],
        capture_output=True,
        text=True,
        env=clean_environment(),
        timeout=SECONDS_MAX,
        check=False,
    )
    return done.stdout, without_log_lines(done.stderr), done.returncode
