"""Network faults between hosts: partitions, packet loss and slow links."""

import itertools
import os
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Final, Self

from etcdpy.testing.firewall.delay import PacketDelay
from etcdpy.testing.firewall.rule import Rule, checked
lazy from etcdpy.testing.firewall.table import Firewall

_numbers: Final = itertools.count(1)


@dataclass(frozen=True, slots=True)
class NetworkHost:
    """A host on the network: its address, and the firewall for the packets it receives."""

    address: str
    firewall: Firewall


class Partition:
    """Partitions hosts, or makes their links lossy or slow. Leaving the `with` block removes all faults.

    Packets are dropped or delayed at the receiver, in a separate chain that INPUT jumps to. Methods affect
    both directions by default; with `one_way`, they affect only packets from the first host to the second.
    """

    def __init__(self, hosts: Iterable[NetworkHost], name: str = "") -> None:
        self.chain = checked(name or f"etcdpy-{os.getpid()}-{next(_numbers)}")
        self._hosts = list(hosts)
        self._firewalls = list(dict.fromkeys(host.firewall for host in self._hosts))
        # Exempt ICMPv6, which IPv6 needs for neighbor discovery. Otherwise a one-way cut would block both
        # directions.
        self._jump = Rule(target=self.chain, options=("!", "--protocol", "ipv6-icmp"))
        self._faults: list[Rule] = []
        self._delays: dict[tuple[Firewall, float], PacketDelay] = {}

    def __enter__(self) -> Self:
        for firewall in self._firewalls:
            firewall.new_chain(self.chain)
            firewall.insert("INPUT", self._jump)
        return self

    def __exit__(self, *_: object) -> None:
        for firewall in self._firewalls:
            firewall.delete_if_exists("INPUT", self._jump)
            firewall.clear_and_delete_chain(self.chain)
        for delay in self._delays.values():
            delay.close()

    def cut(self, host: NetworkHost, other: NetworkHost, *, loss: float = 1.0, one_way: bool = False) -> None:
        """Drop all packets between two hosts, or only the fraction `loss` of them."""
        for receiver, rule in self._links(host, other, one_way):
            # Insert the drop rule before any delay rule, because a delayed packet skips later rules.
            self._faults.append(replace(rule, loss=loss))
            receiver.firewall.insert(self.chain, self._faults[-1])

    def delay(self, host: NetworkHost, other: NetworkHost, seconds: float, *, one_way: bool = False) -> None:
        """Delay all packets between two hosts."""
        for receiver, rule in self._links(host, other, one_way):
            key = (receiver.firewall, seconds)
            if key not in self._delays:
                self._delays[key] = PacketDelay(seconds, receiver.firewall.command[:-1])
            queue = ("--queue-num", str(self._delays[key].queue))
            self._faults.append(replace(rule, target="NFQUEUE", target_options=queue))
            receiver.firewall.append(self.chain, self._faults[-1])

    def isolate(self, alone: NetworkHost) -> None:
        """Cut the links between one host and all other hosts."""
        for other in self._hosts:
            if other != alone:
                self.cut(alone, other)

    def heal(self, host: NetworkHost, other: NetworkHost, *, one_way: bool = False) -> None:
        """Undo all faults between two hosts."""
        for receiver, link in self._links(host, other, one_way):
            for fault in list(self._faults):
                if (fault.source, fault.destination) == (link.source, link.destination):
                    receiver.firewall.delete(self.chain, fault)
                    self._faults.remove(fault)

    def heal_all(self) -> None:
        """Undo all faults."""
        for firewall in self._firewalls:
            firewall.flush(self.chain)
        self._faults.clear()

    def dropped(self) -> int:
        """Return the number of packets that the current cuts have dropped."""
        listed = [counted for firewall in self._firewalls for counted in firewall.rules(self.chain)]
        return sum(counted.packets for counted in listed if counted.rule.target == "DROP")

    @staticmethod
    def _links(host: NetworkHost, other: NetworkHost, one_way: bool) -> list[tuple[NetworkHost, Rule]]:
        """Return `(receiver, rule)` for each direction; the rule matches packets in that direction."""
        links = [(host, other)] if one_way else [(host, other), (other, host)]
        return [
            (receiver, Rule(source=sender.address, destination=receiver.address))
            for sender, receiver in links
        ]
