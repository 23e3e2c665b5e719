"""iptables from Python, and network faults between the members of a cluster. Needs root.

A `Firewall` changes one table: its chains and their `Rule`s. A `Partition` separates hosts with such rules,
in one direction or in both, and loses or delays their packets.

Members on one machine share an address, so a firewall cannot distinguish them. `etcdpy.testing.namespaces`
gives each its own network. See `docs/program/network-faults.md`.
"""

from etcdpy.deprecated import add_aliases
from etcdpy.testing.firewall.partition import NetworkHost, Partition
from etcdpy.testing.firewall.program import (
    AlreadyExists,
    DoesNotExist,
    FirewallError,
    FirewallUnavailable,
    Program,
)
from etcdpy.testing.firewall.rule import CountedRule, Rule
from etcdpy.testing.firewall.table import Firewall

__all__ = [
    "AlreadyExists",
    "CountedRule",
    "DoesNotExist",
    "Firewall",
    "FirewallError",
    "FirewallUnavailable",
    "NetworkHost",
    "Partition",
    "Program",
    "Rule",
]

add_aliases(__name__)
