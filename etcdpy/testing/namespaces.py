"""Linux network namespaces, which give each member on a machine its own network stack. Requires root.

A `Network` is a virtual switch that connects any number of `Namespace`s. To run a program in a namespace,
prefix its command line with the namespace's `command`. The program then sees only that network and has its
own firewall. `Network.place` moves the members of a cluster into namespaces; local clients can still reach
them at the same addresses.

The host's network is never changed, and several processes can use networks at the same time. The kernel
removes a namespace when its last process exits.
"""

import contextlib
import socket
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Final, Self

from etcdpy.foundation.systems.processes import HAS_NETWORK_NAMESPACES
from etcdpy.testing.firewall import Firewall, NetworkHost
lazy from etcdpy.testing.cluster import ClusterMember

COMMAND_SECONDS_MAX: Final = 30.0
HOST: Final = "127.0.0.1"
SWITCH: Final = "switch"


class NetworkError(Exception):
    """A network setup command failed. The exception's text is the command's error message."""


class Namespace:
    """A network namespace, which exists until `close`. Raises NetworkError if it cannot be created.

    Args:
        address: the namespace's IPv4 or IPv6 address in a `Network`.
        port: connections to this port on 127.0.0.1 are forwarded to the same port in the namespace. 0 selects
            a free port.

    Attributes:
        port: the forwarded port.
        command: a prefix that runs a command in this namespace.
    """

    def __init__(self, address: str = "", port: int = 0) -> None:
        if not HAS_NETWORK_NAMESPACES:
            raise NetworkError("network faults need Linux; run these tests in WSL or a container")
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
        """The firewall of this namespace, for IPv4 or IPv6 depending on its address."""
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
        """Connect this namespace to the bridge in the `switch` namespace."""
        peer = ("peer", "name", "eth0", "netns", str(self._process.pid))
        switch.run("ip", "link", "add", name, "type", "veth", *peer)
        switch.run("ip", "link", "set", name, "master", SWITCH, "up")
        # `nodad` skips duplicate address detection, which would make an IPv6 address unusable for a second.
        self.run("ip", "addr", "add", f"{self.address}/{prefix_length}", "dev", "eth0", "nodad")
        self.run("ip", "link", "set", "eth0", "up")

    def close(self) -> None:
        """Stop the helper process. The kernel removes the namespace once no other process uses it."""
        self._process.communicate(timeout=COMMAND_SECONDS_MAX)


class Network:
    """A virtual switch that connects namespaces. Leaving the `with` block removes them all.

    Args:
        ipv6: whether the namespaces have IPv6 addresses instead of IPv4 addresses.
    """

    def __init__(self, *, ipv6: bool = False) -> None:
        self._prefix = "fd83::" if ipv6 else "10.83.7."
        self._prefix_length = 64 if ipv6 else 24
        self._opened = contextlib.ExitStack()
        self.namespaces: list[Namespace] = []

    def __enter__(self) -> Self:
        try:
            self._switch = self._new_namespace()
            self._switch.run("ip", "link", "add", SWITCH, "type", "bridge")
            self._switch.run("ip", "link", "set", SWITCH, "up")
        except NetworkError:
            self._opened.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._opened.close()
        self.namespaces.clear()

    def add(self, port: int = 0) -> Namespace:
        """Add a namespace, and forward connections to `port` on 127.0.0.1 into it."""
        number = len(self.namespaces) + 1
        namespace = self._new_namespace(f"{self._prefix}{number}", port)
        namespace.connect(self._switch, f"port{number}", self._prefix_length)
        self.namespaces.append(namespace)
        return namespace

    def place(self, members: Iterable[ClusterMember]) -> dict[str, NetworkHost]:
        """Give each member its own namespace when it next starts. Return the hosts by member name."""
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
    except NetworkError, OSError:
        return False
