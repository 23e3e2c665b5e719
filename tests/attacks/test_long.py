"""Runs all attacks on one server in random order and for a given time, to find small leaks.

pytest -m explore tests/attacks/test_long.py --seconds 1800
"""

import inspect
import logging
import random
import time
from annotationlib import Format
from collections import ChainMap
from itertools import product
from typing import TYPE_CHECKING, Any, NamedTuple

import pytest

from tests.attacks import test_floods, test_http1, test_memory, test_readers, test_transactions

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from tests.attacks.harness import AttackedServer

pytestmark = pytest.mark.explore

MODULES = (test_floods, test_http1, test_memory, test_readers, test_transactions)
LOG = logging.getLogger(__name__)
# The allocator keeps less than this.
GROWTH_BYTES_MAX = 200_000_000


class Attack(NamedTuple):
    """A test with its arguments."""

    test: Callable[..., None]
    arguments: dict[str, Any]

    def __str__(self) -> str:
        return f"{self.test.__module__}.{self.test.__name__} {self.arguments}"


def attacks() -> Iterator[Attack]:
    """Yield every test of the other files that uses the fixture `under_attack`."""
    for module in MODULES:
        for name, test in vars(module).items():
            if (
                name.startswith("test_")
                and "under_attack" in inspect.signature(test, annotation_format=Format.FORWARDREF).parameters
            ):
                marks = [mark for mark in getattr(test, "pytestmark", ()) if mark.name == "parametrize"]
                for parts in product(*(arguments_of(*mark.args) for mark in marks)):
                    yield Attack(test, dict(ChainMap(*parts)))


def arguments_of(names, rows):
    """Return the keyword arguments for each row of a `parametrize` mark."""
    return [{names: row} if isinstance(names, str) else dict(zip(names, row, strict=True)) for row in rows]


def test_each_attack_gets_all_its_arguments():
    for attack in attacks():
        parameters = set(inspect.signature(attack.test, annotation_format=Format.FORWARDREF).parameters)
        assert set(attack.arguments) == parameters - {"under_attack", "tmp_path"}, attack


@pytest.mark.timeout(0)
def test_memory_does_not_grow_with_repeated_attacks(
    under_attack: AttackedServer, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    """A leak raises the lowest memory of a round. A single value depends on the attack before it."""
    seed = request.config.getoption("--seed")
    deadline = time.monotonic() + request.config.getoption("--seconds")
    rng = random.Random(seed)
    order = list(attacks())
    memory: list[float] = []
    while time.monotonic() < deadline or len(memory) < 2:
        rng.shuffle(order)
        samples = []
        for number, attack in enumerate(order):
            if "tmp_path" in inspect.signature(attack.test, annotation_format=Format.FORWARDREF).parameters:
                directory = tmp_path / f"{len(memory)}-{number}"
                directory.mkdir()
                attack.arguments["tmp_path"] = directory
            LOG.info("%s", attack)
            attack.test(under_attack=under_attack, **attack.arguments)
            under_attack.compact()
            samples.append(under_attack.memory_bytes)
        memory.append(min(samples))
        LOG.info("round %d: %.0f MB", len(memory), memory[-1] / 1e6)
    assert memory[-1] < memory[0] + GROWTH_BYTES_MAX, str(memory)
