"""A single server in its own process: a `Cluster` of one member, for tests that choose all of its flags.

The server counts as ready at the line that etcd and etcdpy log for it. No request is sent, so this also works
with TLS and leaves the metrics at zero. Errors contain the last lines of the server's log.
"""

import contextlib
import signal
import subprocess
import sys
from typing import TYPE_CHECKING

from etcdpy.testing.cluster import READY_SECONDS_MAX, STOP_SECONDS_MAX, ClusterMember, MemberFailed
from tests.support.forking import ForkingCluster
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path
    from types import TracebackType

    from .programs import Kind

READY_LINE = "ready to serve client requests"
# What `stop` returns after a clean shutdown.
STOPPED_CODE = 0 if sys.platform == "win32" else -signal.SIGTERM


class _BareCluster(ForkingCluster):
    """A cluster whose members get no arguments besides `flags`."""

    def _arguments(self, member: ClusterMember) -> list[str]:
        return []

    def _data_directory(self, member: ClusterMember) -> Path:
        return self.directory / "data"


class Server:
    """Starts, stops and kills a single-member server. A context manager."""

    ready_line = READY_LINE

    def __init__(
        self,
        kind: Kind,
        directory: Path,
        flags: Sequence[str] = (),
        *,
        ready_seconds_max: float = READY_SECONDS_MAX,
    ) -> None:
        self._ready_seconds_max = ready_seconds_max
        self.kind = kind
        self.directory = directory
        self.flags = tuple(flags)
        self._cluster = _BareCluster(directory, 1)
        (self._member,) = self._cluster.members
        self._member.name = "server"
        self._member.working_directory = directory
        self.client_port, self.peer_port = self._member.client_port, self._member.peer_port
        self.log_path = self._member.log_path
        self._log_offset = 0

    @property
    def endpoint(self) -> str:
        return f"127.0.0.1:{self.client_port}"

    def use_tls(self, *flags: str) -> str:
        """Require TLS at the client port, and return its URL. `flags` name the certificate."""
        url = f"https://{self.endpoint}"
        self.flags = (f"--listen-client-urls={url}", f"--advertise-client-urls={url}", *flags)
        return url

    @property
    def data_directory(self) -> Path:
        return self.directory / "data"

    @property
    def pid(self) -> int:
        assert self._member.process is not None, f"{self.kind.name} is not running"
        return self._member.process.pid

    def start(self) -> Server:
        """Start the server and wait until it is ready. Raises MemberFailed."""
        self.directory.mkdir(parents=True, exist_ok=True)
        self._log_offset = self.log_path.stat().st_size if self.log_path.exists() else 0
        self._cluster.command, self._cluster.flags = self.kind.command, (*self._arguments(), *self.flags)
        self._cluster.launch(self._member)
        try:
            with contextlib.suppress(AssertionError):  # reported below, with the log
                eventually(lambda: self._is_ready() or not self._member.is_running, self._ready_seconds_max)
            if not self._is_ready():
                raise MemberFailed(f"{self.kind.name} did not become ready:\n{self.log_tail()}")
        except BaseException:
            self.kill()
            raise
        return self

    def _is_ready(self) -> bool:
        return self.ready_line in self.log

    def _arguments(self) -> list[str]:
        client, peer = f"http://{self.endpoint}", f"http://127.0.0.1:{self.peer_port}"
        return [
            "--name=default",
            f"--data-dir={self.data_directory}",
            f"--listen-client-urls={client}",
            f"--advertise-client-urls={client}",
            f"--listen-peer-urls={peer}",
            f"--initial-advertise-peer-urls={peer}",
            f"--initial-cluster=default={peer}",
        ]

    def stop(self) -> int:
        """Send SIGTERM and return the exit code, which is negative if the signal ended the process."""
        assert self._member.process is not None, f"{self.kind.name} is not running"
        return self._cluster.stop_member(self._member)

    def wait(self, seconds_max: float = STOP_SECONDS_MAX) -> int:
        """Wait until the process ends by itself, and return its exit code."""
        assert self._member.process is not None, f"{self.kind.name} is not running"
        try:
            return self._member.process.wait(seconds_max)
        except subprocess.TimeoutExpired:
            raise MemberFailed(f"{self.kind.name} has not ended:\n{self.log_tail()}") from None
        finally:
            self.kill()

    def kill(self) -> None:
        """Send SIGKILL. This does nothing if the process has ended."""
        self._cluster.kill(self._member)

    def restart(self) -> Server:
        """Start again on the same directory and ports."""
        self._cluster.stop_member(self._member)
        return self.start()

    @property
    def log(self) -> str:
        """The log since the last start."""
        with self.log_path.open("rb") as file:
            file.seek(self._log_offset)
            return file.read().decode(errors="replace")

    def log_tail(self, lines: int = 40) -> str:
        return "".join(self.log.splitlines(keepends=True)[-lines:])

    def __enter__(self) -> Server:
        return self.start()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.kill()


@contextlib.contextmanager
def pair(
    reference: Kind, candidate: Kind, directory: Path, flags: Sequence[str] = ()
) -> Iterator[tuple[Server, Server]]:
    """Run a server of each kind, and yield both."""
    with (
        Server(reference, directory / reference.name, flags) as first,
        Server(candidate, directory / candidate.name, flags) as second,
    ):
        yield first, second
