"""A Python interface to iptables, and network fault injection between cluster members. Requires root.

A `Firewall` manages one table: its chains and their `Rule`s. A `Partition` uses such rules to drop or delay
packets between hosts, in one direction or in both.

Members on the same machine share an address, so a firewall cannot distinguish them.
`etcdpy.testing.namespaces` gives each member its own network namespace. See `docs/program/network-faults.md`.
"""

from etcdpy.foundation.deprecated import add_aliases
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
