"""One table of the firewall: its chains and their rules."""

import os
import threading
from dataclasses import dataclass

from etcdpy.testing.firewall.program import (
    NETWORK_LOCK,
    AlreadyExists,
    DoesNotExist,
    FirewallError,
    Program,
    find_program,
    locked,
)
from etcdpy.testing.firewall.rule import CountedRule, Rule, checked, parse_rule


@dataclass(frozen=True, slots=True)
class Firewall:
    """One iptables or ip6tables table. Objects that compare equal refer to the same table.

    Several threads and processes can change a table at the same time. All methods raise FirewallError, or
    ValueError if an argument is not valid.

    Args:
        table: `filter`, `nat`, `mangle`, `raw` or `security`.
        command: `iptables` or `ip6tables`, optionally after a prefix that enters another network namespace.
    """

    table: str = "filter"
    command: tuple[str, ...] = ("iptables",)

    def __post_init__(self) -> None:
        object.__setattr__(self, "command", tuple(self.command))  # a list would be unhashable

    @property
    def program(self) -> Program:
        """The installed iptables: its version, and what it supports."""
        return find_program(self.command)

    def is_available(self) -> bool:
        """Return whether iptables is installed and this process has permission to use it."""
        try:
            self.chains()
        except FirewallError:
            return False
        return True

    # Chains.

    def chains(self) -> list[str]:
        """Return the names of all chains."""
        lines = self._run("--list-rules").splitlines()
        return [line.split()[1] for line in lines if line.startswith(("-P ", "-N "))]

    def new_chain(self, chain: str) -> None:
        """Create an empty chain. Raises AlreadyExists."""
        self._run("--new-chain", checked(chain))

    def clear_chain(self, chain: str) -> None:
        """Delete all rules in a chain, creating the chain if it does not exist."""
        try:
            self.new_chain(chain)
        except AlreadyExists:
            self.flush(chain)

    def rename_chain(self, chain: str, name: str) -> None:
        """Rename a chain. Rules that jump to the chain follow the rename."""
        self._run("--rename-chain", checked(chain), checked(name))

    def flush(self, chain: str) -> None:
        """Delete all rules in a chain."""
        self._run("--flush", checked(chain))

    def delete_chain(self, chain: str) -> None:
        """Delete an empty chain that no rule uses."""
        self._run("--delete-chain", checked(chain))

    def clear_and_delete_chain(self, chain: str) -> None:
        """Delete a chain and its rules if the chain exists. Fails if another chain still jumps to it."""
        try:
            self.flush(chain)
            self.delete_chain(chain)
        except DoesNotExist:
            pass

    def policy(self, chain: str) -> str:
        """Return a built-in chain's policy, which is the target for packets that reach the chain's end."""
        words = self._run("--list-rules", checked(chain)).split()
        if words[0] != "-P":
            raise FirewallError(f"{chain} is not a built-in chain")
        return words[2]

    def set_policy(self, chain: str, target: str) -> None:
        """Set the policy of a built-in chain to `ACCEPT` or `DROP`."""
        self._run("--policy", checked(chain), checked(target))

    # Rules.

    def rules(self, chain: str) -> list[CountedRule]:
        """Return the rules of a chain in order, with their counters."""
        lines = self._run("--list-rules", checked(chain), "--verbose").splitlines()
        return [parse_rule(line) for line in lines if line.startswith(("-A ", "["))]

    def exists(self, chain: str, rule: Rule) -> bool:
        """Return whether a chain contains this rule."""
        try:
            if not self.program.has_check:
                return self._is_listed(chain, rule)
            self._run("--check", checked(chain), *rule.arguments())
        except DoesNotExist:
            return False
        return True

    def append(self, chain: str, rule: Rule) -> None:
        """Append a rule to a chain."""
        self._run("--append", checked(chain), *rule.arguments())

    def append_once(self, chain: str, rule: Rule) -> None:
        """Append a rule to a chain, unless the chain already contains it."""
        with locked(NETWORK_LOCK):
            if not self.exists(chain, rule):
                self.append(chain, rule)

    def insert(self, chain: str, rule: Rule, position: int = 1) -> None:
        """Insert a rule at this position, counted from 1."""
        self._run("--insert", checked(chain), str(int(position)), *rule.arguments())

    def insert_once(self, chain: str, rule: Rule, position: int = 1) -> None:
        """Insert a rule at this position, unless the chain already contains it."""
        with locked(NETWORK_LOCK):
            if not self.exists(chain, rule):
                self.insert(chain, rule, position)

    def replace(self, chain: str, rule: Rule, position: int) -> None:
        """Replace the rule at this position, counted from 1."""
        self._run("--replace", checked(chain), str(int(position)), *rule.arguments())

    def delete(self, chain: str, rule: Rule) -> None:
        """Delete the first rule in a chain that equals `rule`. Raises DoesNotExist."""
        self._run("--delete", checked(chain), *rule.arguments())

    def delete_if_exists(self, chain: str, rule: Rule) -> None:
        """Delete a rule if the chain contains it."""
        try:
            self.delete(chain, rule)
        except DoesNotExist:
            pass

    def delete_at(self, chain: str, position: int) -> None:
        """Delete the rule at this position, counted from 1."""
        self._run("--delete", checked(chain), str(int(position)))

    # Operations on the whole table.

    def flush_all(self) -> None:
        """Delete all rules in all chains."""
        self._run("--flush")

    def delete_all_chains(self) -> None:
        """Delete all chains that are not built in. They must be empty."""
        self._run("--delete-chain")

    def save(self) -> str:
        """Return the chains, policies, rules and counters in the format of iptables-save."""
        return self.program.save(checked(self.table))

    def restore(self, text: str) -> None:
        """Atomically replace the table's contents with the output of `save`.

        In nf_tables mode, ip6tables 1.8.9 resets the counters to 0.
        """
        self.program.restore(checked(self.table), text)

    def _run(self, *arguments: str) -> str:
        return self.program.run("--table", checked(self.table), *arguments)

    def _is_listed(self, chain: str, rule: Rule) -> bool:
        """Return whether a chain contains a rule, for versions without a reliable `--check`.

        The rule is added to a temporary chain to obtain its listed form, which is then compared with the
        chain's listing.
        """
        listed = [counted.rule for counted in self.rules(chain)]
        temporary = f"check-{os.getpid()}-{threading.get_native_id()}"
        self.clear_chain(temporary)
        try:
            self.append(temporary, rule)
            return self.rules(temporary)[0].rule in listed
        finally:
            self.clear_and_delete_chain(temporary)
