"""Linux network namespaces, which give members on one machine networks of their own. Needs root.

A `Network` is a switch with any number of `Namespace`s. A program runs in a namespace if the namespace's
`command` is put before its own. It sees only the namespace's network, and has a firewall of its own.
`Network.place` moves the members of a cluster into namespaces; clients on this machine reach them as before.

The machine's own network is never changed, and several processes can have networks at the same time. The
kernel removes a namespace when no process runs in it any more.
"""

from __future__ import annotations

import contextlib
import socket
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING, ClassVar, Final, Self

from etcdpy.deprecated import add_aliases
from etcdpy.testing.firewall import Firewall, NetworkHost

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from etcdpy.testing.cluster import ClusterMember

COMMAND_SECONDS_MAX: Final = 30.0
HOST: Final = "127.0.0.1"
SWITCH: Final = "switch"


class NetworkError(Exception):
    """A command has failed; the text is its error message."""


class Namespace:
    """A network namespace, which exists until `close`. Raises NetworkError if it cannot be created.

    Args:
        address: the address that it gets in a `Network`, IPv4 or IPv6.
        port: connections to this port of 127.0.0.1 are forwarded to the same port in the namespace. 0 is any
            free one.

    Attributes:
        port: the forwarded port.
        command: put before a command to run it in this namespace.
    """

    def __init__(self, address: str = "", port: int = 0) -> None:
        self.address = address
        program = str(Path(__file__).with_name("namespace_program.py"))
        with socket.create_server((HOST, port)) as listener:
            self.port = listener.getsockname()[1]
            self._process = subprocess.Popen(
                ["unshare", "--net", sys.executable, "-I", "-S", program, str(listener.fileno())],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                text=True,
                pass_fds=[listener.fileno()],
            )
        self.command = ("nsenter", f"--net=/proc/{self._process.pid}/ns/net")
        assert self._process.stdout is not None
        if not self._process.stdout.readline():
            raise NetworkError(self._process.communicate()[1].strip())

    @property
    def firewall(self) -> Firewall:
        """The firewall of this namespace, for the protocol of its address."""
        return Firewall(command=(*self.command, "ip6tables" if ":" in self.address else "iptables"))

    @property
    def network_host(self) -> NetworkHost:
        """This namespace as a host for a `Partition`."""
        return NetworkHost(self.address, self.firewall)

    def run(self, *command: str) -> None:
        """Run a command in this namespace. Raises NetworkError."""
        done = subprocess.run(
            [*self.command, *command],
            capture_output=True,
            text=True,
            timeout=COMMAND_SECONDS_MAX,
            check=False,
        )
        if done.returncode != 0:
            raise NetworkError(f"{' '.join(command)}: {done.stderr.strip()}")

    def connect(self, switch: Namespace, name: str, prefix_length: int) -> None:
        """Connect this namespace with the bridge in another one."""
        peer = ("peer", "name", "eth0", "netns", str(self._process.pid))
        switch.run("ip", "link", "add", name, "type", "veth", *peer)
        switch.run("ip", "link", "set", name, "master", SWITCH, "up")
        # Without `nodad`, an IPv6 address could be used only after a second.
        self.run("ip", "addr", "add", f"{self.address}/{prefix_length}", "dev", "eth0", "nodad")
        self.run("ip", "link", "set", "eth0", "up")

    def close(self) -> None:
        """Leave the namespace. The kernel removes it when no other process runs in it."""
        self._process.communicate(timeout=COMMAND_SECONDS_MAX)


class Network:
    """A switch with namespaces. A context manager that removes everything at the end.

    Args:
        ipv6: whether the namespaces have IPv6 addresses instead of IPv4 addresses.
    """

    # For `etcdpy.testing.deprecated`: all open networks, and a further step of opening.
    _open: ClassVar[set[Network]] = set()
    _on_open: Callable[[Network], None] | None = None

    def __init__(self, *, ipv6: bool = False) -> None:
        self._prefix, self._prefix_length = ("fd83::", 64) if ipv6 else ("10.83.7.", 24)
        self._opened = contextlib.ExitStack()
        self.namespaces: list[Namespace] = []

    def __enter__(self) -> Self:
        try:
            self._switch = self._new_namespace()
            self._switch.run("ip", "link", "add", SWITCH, "type", "bridge")
            self._switch.run("ip", "link", "set", SWITCH, "up")
            if self._on_open is not None:
                self._on_open(self)
        except NetworkError:
            self._opened.close()
            raise
        self._open.add(self)
        return self

    def __exit__(self, *_: object) -> None:
        self._open.discard(self)
        self._opened.close()
        self.namespaces.clear()

    def add(self, port: int = 0) -> Namespace:
        """Add a namespace, to which connections to this port of 127.0.0.1 are forwarded."""
        number = len(self.namespaces) + 1
        namespace = self._new_namespace(f"{self._prefix}{number}", port)
        namespace.connect(self._switch, f"port{number}", self._prefix_length)
        self.namespaces.append(namespace)
        return namespace

    def place(self, members: Iterable[ClusterMember]) -> dict[str, NetworkHost]:
        """Let each member run in its own namespace from its next start. Return the hosts by member name."""
        hosts = {}
        for member in members:
            namespace = self.add(member.client_port)
            member.command_prefix = namespace.command
            member.peer_host = f"[{namespace.address}]" if ":" in namespace.address else namespace.address
            hosts[member.name] = namespace.network_host
        return hosts

    def _new_namespace(self, address: str = "", port: int = 0) -> Namespace:
        namespace = Namespace(address, port)
        self._opened.callback(namespace.close)
        namespace.run("ip", "link", "set", "lo", "up")
        return namespace


def is_available() -> bool:
    """Return whether this process can create network namespaces and change their firewalls."""
    try:
        with Network() as network:
            return network.add().firewall.is_available()
    except (NetworkError, OSError):
        return False


add_aliases(__name__)
