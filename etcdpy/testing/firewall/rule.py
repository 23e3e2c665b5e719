"""Firewall rules: converts them to iptables arguments and parses them from iptables listings."""

import ipaddress
import re
from dataclasses import dataclass
from typing import Final

# Valid names of chains, interfaces, protocols and tables. A name must not look like an option to iptables.
_NAME: Final = re.compile(r"\w[\w.:+@-]*", re.ASCII)
_WORD: Final = re.compile(r'"((?:[^"\\]|\\.)*)"|(\S+)')
_FIELDS: Final = {
    "-s": "source",
    "-d": "destination",
    "-i": "input_interface",
    "-o": "output_interface",
    "-p": "protocol",
}


@dataclass(frozen=True, slots=True)
class Rule:
    """A firewall rule: the packets that it matches, and its target. Empty fields match everything.

    Attributes:
        target: `ACCEPT`, `DROP`, another target, or a chain. Empty if the rule only counts packets.
        source, destination: an address, or a network such as `10.0.0.0/8`.
        loss: match only this fraction of the packets, chosen at random.
        options: additional iptables match arguments, such as `("--match", "mark", "--mark", "1")`. In a
            parsed rule, the ports, loss and comment also appear here.
        target_options: options of the target, such as `("--reject-with", "tcp-reset")`.
    """

    target: str = "DROP"
    source: str = ""
    destination: str = ""
    protocol: str = ""
    source_port: int = 0
    destination_port: int = 0
    loss: float = 1.0
    comment: str = ""
    input_interface: str = ""
    output_interface: str = ""
    options: tuple[str, ...] = ()
    target_options: tuple[str, ...] = ()

    def arguments(self) -> list[str]:
        """Return the rule as iptables arguments. Raises ValueError if a field is not valid."""
        words = []
        for option, network in (("--source", self.source), ("--destination", self.destination)):
            if network:
                words += [option, str(ipaddress.ip_network(network, strict=False))]
        protocol = self.protocol or ("tcp" if self.source_port or self.destination_port else "")
        for option, name in (
            ("--in-interface", self.input_interface),
            ("--out-interface", self.output_interface),
            ("--protocol", protocol),
        ):
            if name:
                words += [option, checked(name)]
        for option, port in (("--sport", self.source_port), ("--dport", self.destination_port)):
            if port:
                words += [option, str(int(port))]
        if not 0.0 < self.loss <= 1.0:
            raise ValueError(f"a share of {self.loss} packets")
        if self.loss < 1.0:
            words += ["--match", "statistic", "--mode", "random", "--probability", f"{self.loss:.6f}"]
        if self.comment:
            if not self.comment.isprintable():
                raise ValueError(f"{self.comment!r} is not a valid comment")
            words += ["--match", "comment", "--comment", self.comment]
        words += self.options
        return [*words, "--jump", checked(self.target), *self.target_options] if self.target else words


@dataclass(frozen=True, slots=True)
class CountedRule:
    """A rule as listed by iptables: its packet and byte counters, its parsed fields and the original line."""

    packets: int
    bytes: int
    rule: Rule
    text: str


def checked(name: str) -> str:
    """Validate and return the name of a chain, interface, protocol or table. Raises ValueError."""
    if _NAME.fullmatch(name) is None:
        raise ValueError(f"{name!r} is not a valid name")
    return name


def parse_rule(line: str) -> CountedRule:
    """Parse a line of `iptables --list-rules --verbose`."""
    # Some versions print the counters first, as iptables-save does.
    line = re.sub(r"^\[(\d+):(\d+)\] (.*)", r"\3 -c \1 \2", line)
    words = [re.sub(r"\\(.)", r"\1", quoted) or plain for quoted, plain in _WORD.findall(line)][2:]
    counters = [0, 0]
    fields = {"target": ""}
    options = []
    while words:
        word = words.pop(0)
        if word == "-c":
            counters = [int(words.pop(0)), int(words.pop(0))]
        elif word in _FIELDS:
            fields[_FIELDS[word]] = words.pop(0)
        elif word == "-j":
            fields["target"] = words.pop(0)
            break
        else:
            # The word after `!` or `--comment` is not a field option, even if it looks like one.
            options += [word, words.pop(0)] if word in ("!", "--comment") else [word]
    rule = Rule(**fields, options=tuple(options), target_options=tuple(words))  # type: ignore[arg-type]
    return CountedRule(counters[0], counters[1], rule, line)
