"""Implementations of the deprecated names that are more than aliases; see `foundation/deprecated.py`.

These functions and properties are attached to the original classes, so they use private attributes.

The first release connected the host machine to every `Network`, and programs written for that release connect
directly to a namespace's address. Now the host is connected to a network only if a program uses a deprecated
name on that network.
"""

from __future__ import annotations

import itertools
import os
import re
import subprocess
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

from etcdpy.testing.firewall import CountedRule, Firewall, NetworkHost, Partition, rule
from etcdpy.testing.namespaces import COMMAND_SECONDS_MAX, SWITCH, Namespace, Network, NetworkError

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from pathlib import Path

    from etcdpy.testing.cluster import ClusterMember

MACHINE_NUMBER: Final = 254
_numbers: Final = itertools.count(1)

# Deprecated names of `ClusterMember`.


def init_member(
    self: ClusterMember,
    name: str,
    directory: Path,
    client_port: int,
    peer_port: int,
    process: Any = None,
    host: str = "127.0.0.1",
    place: tuple[str, ...] = (),
    peer_scheme: str = "http",
    **fields: Any,
) -> None:
    """Initialize a member with the old `place` argument. `fields` come from `dataclasses.replace`."""
    arguments = (name, directory, client_port, peer_port, process, host)
    type(self).__init__(self, *arguments, peer_scheme=peer_scheme, **fields)
    _set_place(self, place)


def _set_place(self: ClusterMember, command: tuple[str, ...]) -> None:
    self.command_prefix = command
    _connect_network_of(command)


member_place: Final = property(lambda self: self.command_prefix, _set_place)

# Deprecated names of the `firewall` package.


def checked(chain: str) -> str:
    return rule.checked(chain)


def is_available() -> bool:
    return Firewall().is_available()


def parse_rule(line: str) -> CountedRule:
    """Parse a listed rule, and strip the counters from its `text`."""
    return replace(rule.parse_rule(line), text=re.sub(r"^\[\d+:\d+\] | -c \d+ \d+", "", line, count=1))


def list_rules(self: Firewall, chain: str) -> list[CountedRule]:
    return [parse_rule(counted.text) for counted in self.rules(chain)]


def init_counted_rule(self: CountedRule, packets: int, bytes: int, text: str) -> None:
    CountedRule.__init__(self, packets, bytes, rule.parse_rule(text).rule, text)


def init_partition(self: Partition, parties: Iterable[NetworkHost], name: str = "") -> None:
    Partition.__init__(self, parties, name)


def isolate(self: Partition, alone: NetworkHost, others: Iterable[NetworkHost]) -> None:
    """Cut the links between the host `alone` and each host in `others`."""
    for other in others:
        if other != alone:
            self.cut(alone, other)


def heal(self: Partition, one: NetworkHost, other: NetworkHost, *, loss: float = 1.0) -> None:
    """Undo the cut with this `loss` between two hosts, and keep any other faults. Raises DoesNotExist."""
    for receiver, link in self._links(one, other, one_way=False):
        fault = replace(link, loss=loss)
        receiver.firewall.delete(self.chain, fault)
        self._faults.remove(fault)


# Deprecated names of the `namespaces` module.


def run(*command: str) -> None:
    """Run a command in the host machine's network namespace. Raises NetworkError."""
    done = subprocess.run(command, capture_output=True, text=True, timeout=COMMAND_SECONDS_MAX, check=False)
    if done.returncode != 0:
        raise NetworkError(f"{' '.join(command)}: {done.stderr.strip()}")


def init_namespace(self: Namespace, name: str, address: str) -> None:
    """Wrap an existing namespace that was created with `ip netns`."""
    vars(self).update(_name=name, address=address, port=0, command=("ip", "netns", "exec", name))


def _name(self: Namespace) -> str:
    """Return the namespace's `ip netns` name, assigning one on first use."""
    if "_name" not in vars(self):
        name = _new_name()
        network = _connect_network_of(self.command)
        if network is None:
            raise NetworkError("only the namespaces of an open Network have names")
        run("ip", "netns", "attach", name, str(self._process.pid))
        network._opened.callback(_remove, "netns", name)
        vars(self)["_name"] = name
    return str(vars(self)["_name"])


def _party(self: Namespace) -> NetworkHost:
    _connect_network_of(self.command)
    return self.network_host


namespace_name: Final = property(_name)
namespace_party: Final = property(_party)


def init_network(self: Network, subnet: str = "10.83.7") -> None:
    """Create a network whose IPv4 addresses start with the three octets in `subnet`."""
    Network.__init__(self)
    self._prefix = f"{subnet}."
    self._on_open = _connect_machine


def close_network(self: Network) -> None:
    self.__exit__()


def _places(self: Network) -> list[Namespace]:
    if self in Network._open:
        _connect_machine(self)
    return self.namespaces


network_places: Final = property(_places)


def _connect_network_of(command: Sequence[str]) -> Network | None:
    """Find the open network that a command prefix enters, connect the host machine to it, and return it."""
    for network in list(Network._open):
        if any(
            tuple(command[: len(namespace.command)]) == namespace.command for namespace in network.namespaces
        ):
            _connect_machine(network)
            return network
    return None


def _connect_machine(network: Network) -> None:
    """Give the host machine an interface in an open network, unless it already has one."""
    if "_interface" in vars(network):
        return
    name = _new_name()
    switch = network._switch
    run("ip", "link", "add", name, "type", "veth", "peer", "name", name, "netns", str(switch._process.pid))
    vars(network)["_interface"] = name
    network._opened.callback(lambda: _remove("link", vars(network).pop("_interface")))
    switch.run("ip", "link", "set", name, "master", SWITCH, "up")
    run("ip", "addr", "add", f"{network._prefix}{MACHINE_NUMBER}/{network._prefix_length}", "dev", name)
    run("ip", "link", "set", name, "up")


def _new_name() -> str:
    """Return a name that is unique on this machine and fits the 15-byte limit for interface names."""
    return f"ep{os.getpid()}-{next(_numbers)}"


def _remove(kind: str, name: str) -> None:
    """Delete a link or a namespace name, ignoring the error if it no longer exists."""
    subprocess.run(["ip", kind, "del", name], capture_output=True, timeout=COMMAND_SECONDS_MAX, check=False)
