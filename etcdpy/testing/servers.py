"""Temporary servers for the pytest fixtures: runs a `Cluster` of one or more members in a new directory.

`Servers` implements the fixtures in `etcdpy.testing.pytest_plugin`, and also works without pytest. It
provides the directory, the ports and the flags for a `Cluster`. Starting a server takes about 0.2 s (see
`etcdpy.testing.starter`), so servers are never reused: each starts at revision 1, with no leases, users or
alarms from an earlier test. Ports stay reserved while a server is stopped. Directories are removed together
with their servers.
"""

import contextlib
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final, Self

from etcdpy.testing.cluster import Cluster, ClusterMember, MemberFailed, NoLeaderFound
from etcdpy.testing.ports import CAN_SHARE_PORTS, free_ports, keep_reserved
from etcdpy.testing.starter import Starter, can_fork
lazy from etcdpy.client import AsyncClient, Client

__all__ = ["Cluster", "ClusterMember", "Etcd", "MemberFailed", "NoLeaderFound", "Servers"]

# Half of etcd's default timeouts. A tenth of the defaults would cause spurious elections on a busy machine,
# and the full defaults would slow down tests that wait for leases or elections.
TIMES: Final = ("--heartbeat-interval=50", "--election-timeout=500")
# Skipping fsync loses data only if the machine crashes, not if the process is killed.
OWN_FLAGS: Final = ("--unsafe-no-fsync", *(["--socket-reuse-port"] if CAN_SHARE_PORTS else []))


class Etcd:
    """A single server: the only member of a `Cluster`.

    Attributes:
        host, port: the client address.
        data_dir: the server's data directory, which a test can read while the server is stopped.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._member = cluster.members[0]
        self.host = self._member.host
        self.port = self._member.client_port
        self.data_dir = cluster.directory / self._member.name

    @property
    def endpoint(self) -> str:
        """The client address, as `host:port`."""
        return self._member.endpoint

    @property
    def url(self) -> str:
        """The client URL, as `http://host:port`."""
        return self._member.url

    @property
    def environment(self) -> dict[str, str]:
        """Environment variables that make `etcdctl` and `etcdpyctl` use this server."""
        return self._cluster.environment

    @property
    def log(self) -> str:
        """The server's complete log."""
        return self._member.log_tail(lines=0)

    @property
    def is_running(self) -> bool:
        """Whether the server's process is running."""
        return self._member.is_running

    def client(self, **settings: Any) -> Client:
        """Return a client that the caller must close. `settings` are passed to `etcdpy.client.Client`."""
        return self._cluster.client(**settings)

    def async_client(self, **settings: Any) -> AsyncClient:
        """Return an asyncio client: `async with etcd.async_client() as client: ...`."""
        return self._cluster.async_client(**settings)

    def start(self) -> None:
        """Start the server with the same port and data, and wait until it is ready. Raises MemberFailed."""
        self._cluster.start_member(self._member)

    def stop(self) -> None:
        """Stop the server with SIGTERM. Raises MemberFailed if it does not exit."""
        self._cluster.stop_member(self._member)

    def kill(self) -> None:
        """Kill the server with SIGKILL. Acknowledged writes are still there after the next `start`."""
        self._cluster.kill(self._member)

    def restart(self) -> None:
        """Stop and start the server. Raises MemberFailed."""
        self.stop()
        self.start()

    def pause(self) -> None:
        """Freeze the server with SIGSTOP: connections stay open, but get no responses."""
        self._cluster.pause(self._member)

    def resume(self) -> None:
        """Resume a paused server."""
        self._cluster.resume(self._member)


class Servers:
    """Starts single servers and clusters. Leaving the `with` block stops any that are still running.

    Args:
        command: another server program, such as Go's `etcd`; etcdpy by default.
    """

    def __init__(self, command: Sequence[str] = ()) -> None:
        self._command = tuple(command)
        self._starter: Starter | None = None

    @contextlib.contextmanager
    def single(self, *flags: str) -> Iterator[Etcd]:
        """Start a server with additional flags. Raises MemberFailed."""
        with self.cluster(1, *flags) as cluster:
            yield Etcd(cluster)

    @contextlib.contextmanager
    def cluster(self, size: int = 3, *flags: str) -> Iterator[Cluster]:
        """Start a cluster of this size with additional flags. Raises MemberFailed."""
        with (
            tempfile.TemporaryDirectory(prefix="etcdpy-", ignore_cleanup_errors=True) as directory,
            self._make(Path(directory), size, flags) as cluster,
        ):
            yield cluster

    @contextlib.contextmanager
    def _make(self, directory: Path, size: int, flags: Sequence[str]) -> Iterator[Cluster]:
        if self._command:
            with Cluster(directory, size, flags=(*TIMES, *flags), command=self._command) as cluster:
                yield cluster
            return
        if self._starter is None and can_fork():
            self._starter = Starter()
        if self._starter is not None:
            self._starter.adopt(directory)
        flags = (*TIMES, *OWN_FLAGS, *flags)
        with (
            keep_reserved(free_ports(2 * size)) as ports,
            Cluster(directory, size, flags=flags, ports=ports, starter=self._starter) as cluster,
        ):
            yield cluster

    def close(self) -> None:
        """Stop all remaining servers."""
        starter, self._starter = self._starter, None
        if starter is not None:
            starter.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
