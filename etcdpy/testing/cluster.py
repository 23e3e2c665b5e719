"""Starts a local cluster of real processes, for tests and as a command: `python -m etcdpy.testing.cluster`.

A `Cluster` has a directory and a range of ports. `start` launches all members at once, because each initial
member waits for its peers before it serves. `kill` and `start_member` simulate the failure of a machine. The
command runs a cluster in the foreground, prints its endpoints, and shows the log of any member that exits.
"""

import argparse
import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from etcdpy.config.image_variables import ALLOW_NONE, DEBUG
from etcdpy.foundation.paths import is_present
from etcdpy.foundation.systems import processes
from etcdpy.foundation.systems.shells import SHELL
from etcdpy.foundation.systems.signals import ENDING_SIGNALS
from etcdpy.testing.ports import free_ports
from etcdpy.testing.semaphores import remove_semaphores
lazy from etcdpy.client import AsyncClient, Client
lazy from etcdpy.testing.starter import StartedProcess, Starter

READY_SECONDS_MAX = 30.0
STOP_SECONDS_MAX = 20.0
LEADER_SECONDS_MAX = 30.0
LOOK_SECONDS = 0.01
# The members run on this machine, so proxy settings in the environment do not apply.
_HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class MemberFailed(Exception):
    """A member failed to start or has exited. The message ends with the member's last log lines."""


class NoLeaderFound(Exception):
    """The cluster has not elected a leader in time."""


@dataclass
class ClusterMember:
    """One cluster member: its name, its ports, and its process if it is running."""

    name: str
    directory: Path
    client_port: int
    peer_port: int
    process: subprocess.Popen[bytes] | StartedProcess | None = field(default=None, repr=False)
    host: str = "127.0.0.1"
    command_prefix: tuple[str, ...] = ()
    """Prepended to the member's command, for example to run it in a network namespace."""
    peer_scheme: str = "http"
    peer_host: str = ""
    """The address at which peers reach this member, if it differs from `host`."""
    working_directory: Path | None = None
    """The working directory of the member's process; defaults to the current directory."""

    @property
    def endpoint(self) -> str:
        """The client address, as `host:port`."""
        return f"{self.host}:{self.client_port}"

    @property
    def url(self) -> str:
        """The member's client URL."""
        return f"http://{self.endpoint}"

    @property
    def peer_url(self) -> str:
        """The member's peer URL."""
        return f"{self.peer_scheme}://{self.peer_host or self.host}:{self.peer_port}"

    @property
    def log_path(self) -> Path:
        """The member's log file."""
        return self.directory / f"{self.name}.log"

    @property
    def is_running(self) -> bool:
        """Whether the member's process is running."""
        return self.process is not None and self.process.poll() is None

    def log_tail(self, lines: int = 30) -> str:
        """Return the last lines of the log."""
        if not is_present(self.log_path):
            return ""
        return "\n".join(self.log_path.read_text("utf-8", "replace").splitlines()[-lines:])


class Cluster:
    """A cluster of local processes. As a context manager, it starts the members and kills them on exit.

    Args:
        directory: holds the data and logs of all members.
        size: the number of members.
        flags: additional flags for every member.
        command: the server program.
        base_port: the first port; 0 for any free ports.
        ports: explicit ports to use, two per member.
        starter: if given, forks the members instead of running `command`.

    Attributes:
        members: a `ClusterMember` for each member, also for those that are stopped.
    """

    def __init__(
        self,
        directory: Path,
        size: int = 3,
        *,
        flags: Sequence[str] = (),
        command: Sequence[str] = (sys.executable, "-m", "etcdpy"),
        base_port: int = 0,
        ports: Sequence[int] = (),
        starter: Starter | None = None,
    ) -> None:
        self.directory = directory
        self.flags = tuple(flags)
        self.command = tuple(command)
        self._starter = starter
        if not ports:
            ports = free_ports(2 * size) if not base_port else range(base_port, base_port + 2 * size)
        self.members = [
            ClusterMember(f"m{number + 1}", directory, ports[2 * number], ports[2 * number + 1])
            for number in range(size)
        ]

    @property
    def endpoints(self) -> list[str]:
        """The endpoints of all members."""
        return [member.endpoint for member in self.members]

    @property
    def environment(self) -> dict[str, str]:
        """Environment variables that make `etcdctl` and `etcdpyctl` use this cluster."""
        return {"ETCDCTL_API": "3", "ETCDCTL_ENDPOINTS": ",".join(self.endpoints)}

    def client(self, **settings: Any) -> Client:
        """Return a client for all members. `settings` are passed to `etcdpy.client.Client`."""
        return Client(self.endpoints, **settings)

    def async_client(self, **settings: Any) -> AsyncClient:
        """Return an asyncio client for all members."""
        return AsyncClient(self.endpoints, **settings)

    def start(self) -> Cluster:
        """Start all members and wait until they serve clients."""
        self.directory.mkdir(parents=True, exist_ok=True)
        try:
            for member in self.members:
                self.launch(member)
            for member in self.members:
                self.wait_ready(member)
        except BaseException:
            self.stop()
            raise
        return self

    def launch(self, member: ClusterMember) -> None:
        """Start the process of one member, without waiting for it."""
        assert not member.is_running, f"{member.name} runs already"
        self.directory.mkdir(parents=True, exist_ok=True)
        if self._starter is not None:
            arguments = [*self._arguments(member), *self.flags]
            member.process = self._starter.launch(
                arguments, _environment(), member.log_path, member.working_directory
            )
            return
        with member.log_path.open("ab") as log:
            member.process = processes.start_server(
                [*member.command_prefix, *self.command, *self._arguments(member), *self.flags],
                cwd=member.working_directory,
                env=_environment(),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=log,
            )

    def start_member(self, member: ClusterMember) -> None:
        """Start one member and wait until it serves clients."""
        self.launch(member)
        self.wait_ready(member)

    def wait_ready(self, member: ClusterMember) -> None:
        """Wait until a member serves clients.

        Raises:
            MemberFailed: the member has exited, or is not ready before the timeout.
        """
        deadline = time.monotonic() + READY_SECONDS_MAX
        while time.monotonic() < deadline:
            if not member.is_running:
                raise MemberFailed(f"{member.name} has ended:\n{member.log_tail()}")
            try:
                _HTTP.open(f"{member.url}/health?serializable=true&exclude=NOSPACE", timeout=1).close()
                return
            except OSError as error:
                if isinstance(error, urllib.error.HTTPError):
                    error.close()
                time.sleep(LOOK_SECONDS)
        raise MemberFailed(f"{member.name} does not serve:\n{member.log_tail()}")

    def kill(self, member: ClusterMember) -> None:
        """Kill a member with SIGKILL."""
        self._end(member, is_clean=False)

    def stop_member(self, member: ClusterMember) -> int:
        """Stop a member with SIGTERM and return its exit code, which is negative if a signal killed it.

        On Windows, the member gets Ctrl-Break instead.
        """
        return self._end(member, is_clean=True)

    def pause(self, member: ClusterMember) -> None:
        """Freeze a member with SIGSTOP."""
        if member.process is not None:
            processes.pause(member.process)

    def resume(self, member: ClusterMember) -> None:
        """Resume a paused member with SIGCONT."""
        if member.process is not None:
            processes.resume(member.process)

    def leader(self) -> ClusterMember:
        """Wait for a leader and return it.

        Raises:
            NoLeaderFound: no leader was elected in time.
        """
        deadline = time.monotonic() + LEADER_SECONDS_MAX
        while time.monotonic() < deadline:
            # Pick the highest term: a deposed leader may still report itself as leader in an older term.
            running = [member for member in self.members if member.is_running]
            terms = [_term_led(member) for member in running]
            if (newest := max(terms, default=0)) and terms.count(newest) == 1:
                return running[terms.index(newest)]
            time.sleep(LOOK_SECONDS)
        raise NoLeaderFound("\n".join(f"{member.name}:\n{member.log_tail(5)}" for member in self.members))

    def followers(self) -> list[ClusterMember]:
        """Return the running members except the leader. Raises NoLeaderFound."""
        leader = self.leader()
        return [member for member in self.members if member.is_running and member is not leader]

    def _end(self, member: ClusterMember, *, is_clean: bool) -> int:
        process, member.process = member.process, None
        if process is None:
            return 0
        if is_clean:
            processes.request_stop(process)
        else:
            process.kill()
        try:
            return process.wait(STOP_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait(STOP_SECONDS_MAX)
            request = processes.STOP_REQUEST if is_clean else "SIGKILL"
            raise MemberFailed(f"{member.name} ignored {request}:\n{member.log_tail()}") from None
        finally:
            remove_semaphores(self._data_directory(member))

    def stop(self) -> None:
        """Kill all members that are still running."""
        for member in self.members:
            self.kill(member)

    def _data_directory(self, member: ClusterMember) -> Path:
        return self.directory / member.name

    def _arguments(self, member: ClusterMember) -> list[str]:
        initial_cluster = ",".join(f"{peer.name}={peer.peer_url}" for peer in self.members)
        return [
            f"--name={member.name}",
            f"--data-dir={self._data_directory(member)}",
            f"--listen-client-urls={member.url}",
            f"--advertise-client-urls={member.url}",
            f"--listen-peer-urls={member.peer_url}",
            f"--initial-advertise-peer-urls={member.peer_url}",
            f"--initial-cluster={initial_cluster}",
        ]

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()


def _term_led(member: ClusterMember) -> int:
    """Return the member's term, or 0 if the member is not the leader or does not respond.

    With authentication, Status needs a token. The metrics do not, but lack the term, so a leader has 1.
    """
    request = urllib.request.Request(f"{member.url}/v3/maintenance/status", data=b"{}", method="POST")
    try:
        with _HTTP.open(request, timeout=1) as response:
            status = json.load(response)
    except urllib.error.HTTPError as refusal:
        refusal.close()
        return int(_reports_leadership(member))
    except urllib.error.URLError, OSError:
        return 0
    header = status["header"]
    return int(header["raft_term"]) if status.get("leader", "0") == header["member_id"] else 0


def _reports_leadership(member: ClusterMember) -> bool:
    try:
        with _HTTP.open(f"{member.url}/metrics", timeout=1) as response:
            return b"\netcd_server_is_leader 1\n" in response.read()
    except OSError:
        return False


def _environment() -> dict[str, str]:
    """Return our environment without the settings of a member and systemd's `NOTIFY_SOCKET`."""
    return {
        name: value
        for name, value in os.environ.items()
        if not name.startswith("ETCD_") and name not in (ALLOW_NONE, DEBUG, "NOTIFY_SOCKET", "PYTHONUTF8")
    }


def main(argv: Sequence[str] | None = None) -> int:
    """Run a cluster until it is interrupted."""
    options = _parser().parse_args(argv)
    with contextlib.ExitStack() as stack:
        directory = options.directory or Path(
            stack.enter_context(tempfile.TemporaryDirectory(prefix="etcdpy-cluster-"))
        )
        cluster = Cluster(directory, options.size, flags=options.flags, base_port=options.base_port)
        stack.callback(cluster.stop)
        try:
            cluster.start()
        except MemberFailed as error:
            sys.stderr.write(f"{error}\n")
            return 1
        endpoints = ",".join(cluster.endpoints)
        export = SHELL.export("ETCDCTL_ENDPOINTS", endpoints)
        sys.stdout.write(f"endpoints: {endpoints}\nlogs: {directory}/*.log\nFor etcdpyctl:\n  {export}\n")
        sys.stdout.flush()
        return _watch_members(cluster)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m etcdpy.testing.cluster", description=__doc__)
    parser.add_argument("--size", type=int, default=3, help="number of members (default: 3)")
    parser.add_argument("--directory", type=Path, help="keep data and logs here (default: temporary)")
    parser.add_argument(
        "--base-port", type=int, default=0, help="first port to use (default: any free ports)"
    )
    parser.add_argument("flags", nargs="*", help="additional flags for every member, after --")
    return parser


def _watch_members(cluster: Cluster) -> int:
    """Wait until a signal arrives or a member exits unexpectedly, and return the exit code."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    for which in ENDING_SIGNALS:  # without a handler for SIGHUP, the members would outlive a closed terminal
        if signal.getsignal(which) is signal.SIG_DFL:
            signal.signal(which, signal.default_int_handler)
    try:
        while True:
            time.sleep(LOOK_SECONDS)
            for member in cluster.members:
                if not member.is_running:
                    sys.stderr.write(f"{member.name} has ended:\n{member.log_tail()}\n")
                    return 1
    except KeyboardInterrupt:
        for member in cluster.members:
            cluster.stop_member(member)
        return 0


if __name__ == "__main__":
    raise SystemExit(main())
