"""The clusters that are measured, each with its data and its cases."""

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from benchmarks import cases, kubernetes
from benchmarks.cluster import MEMBERS

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence


@dataclass(frozen=True)
class Setup:
    """A kind of cluster.

    `swept` are the cases that are also measured at rising loads.
    """

    name: str
    members: int
    fill: Callable[[str], None]
    cases: tuple[cases.Case, ...]
    has_tls: bool = False
    swept: tuple[cases.Case, ...] = ()


SETUPS = (
    Setup("one", 1, cases.fill_keys_and_list, cases.ONE_MEMBER, swept=(cases.PUT_100, cases.GET_100)),
    Setup("gateway", 1, cases.fill_keys_and_list, cases.GATEWAY),
    Setup("many", 1, cases.fill_many_keys, cases.MANY),
    Setup("kubernetes", 1, kubernetes.fill, kubernetes.CASES),
    Setup("one-tls", 1, cases.fill_keys_and_list, cases.ONE_MEMBER_WITH_TLS, has_tls=True),
    Setup("three", MEMBERS, cases.fill_keys, cases.THREE_MEMBERS),
    Setup("three-tls", MEMBERS, cases.fill_keys, cases.THREE_MEMBERS_WITH_TLS, has_tls=True),
)


def select(texts: Sequence[str]) -> list[Setup]:
    """Return the setups with only those cases whose `setup: case` contains one of the texts."""
    selected = []
    for setup in SETUPS:
        labels = {f"{setup.name}: {case.name}".lower(): case for case in setup.cases}
        kept = tuple(case for label, case in labels.items() if any(text.lower() in label for text in texts))
        if kept:
            selected.append(replace(setup, cases=kept))
    return selected
