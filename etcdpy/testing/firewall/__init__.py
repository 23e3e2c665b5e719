"""A Python interface to iptables, and network fault injection between cluster members. Requires root.

    partition  `Partition` drops or delays packets between hosts, in one direction or in both
    table      `Firewall` manages one table: its chains and their rules
    rule       converts a `Rule` to iptables arguments, and parses listings
    program    runs iptables, and handles its versions, its lock and its errors
    delay      delays packets in a helper process, `delay_program`

Members on the same machine share an address, so a firewall cannot distinguish them.
`etcdpy.testing.namespaces` gives each member its own network namespace. See `docs/program/testing.md`.
"""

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
