"""Implementations of the deprecated names that need more than a new name. `etcdpy.deprecated` lists them.

The functions and properties become members of the classes, so they use private attributes.

The first release connected the machine itself to each `Network`, and its programs reach a namespace at its
address. A network gets this connection when a program uses one of the old names with it.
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

# Members.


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
    """Create a member with `place`. `dataclasses.replace` also passes the newer `fields`."""
    arguments = (name, directory, client_port, peer_port, process, host)
    type(self).__init__(self, *arguments, peer_scheme=peer_scheme, **fields)
    _set_place(self, place)


def _set_place(self: ClusterMember, command: tuple[str, ...]) -> None:
    self.command_prefix = command
    _connect_network_of(command)


member_place: Final = property(lambda self: self.command_prefix, _set_place)

# Firewalls.


def checked(chain: str) -> str:
    return rule.checked(chain)


def is_available() -> bool:
    return Firewall().is_available()


def parse_rule(line: str) -> CountedRule:
    """Parse a listed rule. Its text does not contain the counters."""
    return replace(rule.parse_rule(line), text=re.sub(r"^\[\d+:\d+\] | -c \d+ \d+", "", line, count=1))


def list_rules(self: Firewall, chain: str) -> list[CountedRule]:
    return [parse_rule(one.text) for one in self.rules(chain)]


def init_counted_rule(self: CountedRule, packets: int, bytes: int, text: str) -> None:
    CountedRule.__init__(self, packets, bytes, rule.parse_rule(text).rule, text)


def init_partition(self: Partition, parties: Iterable[NetworkHost], name: str = "") -> None:
    Partition.__init__(self, parties, name)


def isolate(self: Partition, alone: NetworkHost, others: Iterable[NetworkHost]) -> None:
    """Cut one host from these others only."""
    for other in others:
        if other != alone:
            self.cut(alone, other)


def heal(self: Partition, one: NetworkHost, other: NetworkHost, *, loss: float = 1.0) -> None:
    """Undo only the cut with this loss. Raises DoesNotExist."""
    for receiver, link in self._links(one, other, one_way=False):
        fault = replace(link, loss=loss)
        receiver.firewall.delete(self.chain, fault)
        self._faults.remove(fault)


# Namespaces.


def run(*command: str) -> None:
    """Run a command in the machine's own network. Raises NetworkError."""
    done = subprocess.run(command, capture_output=True, text=True, timeout=COMMAND_SECONDS_MAX, check=False)
    if done.returncode != 0:
        raise NetworkError(f"{' '.join(command)}: {done.stderr.strip()}")


def init_namespace(self: Namespace, name: str, address: str) -> None:
    """Describe a namespace that `ip netns` has created."""
    vars(self).update(_name=name, address=address, port=0, command=("ip", "netns", "exec", name))


def _name(self: Namespace) -> str:
    """Return the name for `ip netns`, which is given at the first call."""
    if "_name" not in vars(self):
        name, network = _new_name(), _connect_network_of(self.command)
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
    """Create a network whose addresses start with these three numbers."""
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
    """Connect the machine to the network in which a command prefix runs programs, and return it."""
    for network in list(Network._open):
        if any(tuple(command[: len(one.command)]) == one.command for one in network.namespaces):
            _connect_machine(network)
            return network
    return None


def _connect_machine(network: Network) -> None:
    """Give the machine an interface in an open network, unless it has one."""
    if "_interface" in vars(network):
        return
    name, switch = _new_name(), network._switch
    run("ip", "link", "add", name, "type", "veth", "peer", "name", name, "netns", str(switch._process.pid))
    vars(network)["_interface"] = name
    network._opened.callback(lambda: _remove("link", vars(network).pop("_interface")))
    switch.run("ip", "link", "set", name, "master", SWITCH, "up")
    run("ip", "addr", "add", f"{network._prefix}{MACHINE_NUMBER}/{network._prefix_length}", "dev", name)
    run("ip", "link", "set", name, "up")


def _new_name() -> str:
    """Return a name that is unique on the machine and fits the 15 bytes of an interface's name."""
    return f"ep{os.getpid()}-{next(_numbers)}"


def _remove(kind: str, name: str) -> None:
    """Remove a link or a name. It is no error if the program has removed it."""
    subprocess.run(["ip", kind, "del", name], capture_output=True, timeout=COMMAND_SECONDS_MAX, check=False)
