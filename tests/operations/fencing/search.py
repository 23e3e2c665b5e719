"""Searches the model for broken promises: `python -m tests.operations.fencing.search --depth=4`."""

import argparse
import random
import sys
from collections import Counter

from etcdpy.operations.fencing.rule import decide
from tests.operations.fencing.model import Violation, World, rule_of_0_7_0

# The exhaustive search begins after each of these, because a recovery needs an outage.
OUTAGES = (
    (),
    (("stop", 0, 1, 2),),
    (("stop", 0), ("write", 1), ("stop", 1, 2)),
    (("partition", 0), ("stop", 0)),
    (("stop", 0, 1, 2), ("recover", 0, 0), ("start", 0), ("write", 0)),
)
OUTAGES_OF_FIVE = (
    (),
    (("stop", 0, 1, 2, 3, 4), ("partition", 0, 1), *(("set_aside", host) for host in range(5))),
    (("partition", 0, 1), ("stop", 0, 1), ("recover", 0, 0), ("start", 0)),
)
# A partition has to last for several steps, or neither side gets far.
WEIGHTS = {
    "write": 2,
    "start": 4,
    "recover": 2,
    "join": 8,
    "partition": 2,
    "heal": 0.3,
    "heal_during_write": 0.3,
}
# The lag of the archive, and whether members elect before they reach another cluster.
SETTINGS = ((None, False), (0, True), (1, False))


class Search:
    """Counts sequences of steps, and keeps those that break a promise.

    Attributes:
        violations: the kind, the text and the steps of each.
        unknowable: the sequences that fence a member which could not learn of its side's writes.
    """

    def __init__(self, rule=decide):
        self.rule = rule
        self.sequences = 0
        self.unknowable = 0
        self.violations = []

    def try_all(self, depth):
        """Try every sequence of up to `depth` steps on three hosts."""
        for archive_lag, elects_first in SETTINGS:
            for outage in OUTAGES:
                world = World(3, archive_lag, self.rule, elects_first)
                for step in outage:
                    world = world.after(step)
                self._descend(world, outage, depth)

    def try_random(self, seed, count, size=5, length=20):
        """Try random sequences."""
        rng = random.Random(seed)
        for _ in range(count):
            world = World(size, rng.choice([None, 0, 1]), self.rule, rng.random() < 0.5)
            steps = rng.choice(OUTAGES_OF_FIVE if size == 5 else OUTAGES)
            for step in steps:
                world = world.after(step)
            while world is not None and len(steps) < length:
                steps += (random_step(world.possible_steps(), rng),)
                world = self._take(world, steps)

    def _descend(self, world, steps, depth):
        for step in world.possible_steps() if depth else ():
            if (later := self._take(world, (*steps, step))) is not None:
                self._descend(later, (*steps, step), depth - 1)

    def _take(self, world, steps):
        """Take the last step, and check how the sequence would end. Return None after a violation."""
        self.sequences += 1
        try:
            world = world.after(steps[-1])
            if world.recoveries:
                self.unknowable += world.finish().unknowable > 0
        except Violation as violation:
            self.violations.append((*violation.args, steps))
            return None
        return world


def random_step(steps, rng):
    """Choose the kind first, or the many forms of a recovery would crowd out the writes."""
    kinds = sorted({step[0] for step in steps})
    (kind,) = rng.choices(kinds, [WEIGHTS.get(kind, 1) for kind in kinds])
    return rng.choice(sorted((step for step in steps if step[0] == kind), key=str))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--depth", type=int, default=3, help="steps after each outage, on three hosts")
    parser.add_argument("--random", type=int, default=1000, help="random runs on five hosts")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--old-rule", action="store_true", help="use the rule of 0.7.0")
    options = parser.parse_args()
    search = Search(rule_of_0_7_0 if options.old_rule else decide)
    search.try_all(options.depth)
    exhaustive = search.sequences
    search.try_random(options.seed, options.random)
    lines = [
        f"{exhaustive} sequences on three hosts, and {search.sequences - exhaustive} on five",
        f"{search.unknowable} fence a member that could not learn of its side's writes",
    ]
    for kind, count in Counter(kind for kind, _, _ in search.violations).items():
        found = sorted(
            (found for found in search.violations if found[0] == kind), key=lambda found: len(found[2])
        )
        lines += [
            f"{count} violations of the kind {kind}:",
            *(f"  {text}: {steps}" for _, text, steps in found[:3]),
        ]
    sys.stdout.write("\n".join(lines) + "\n")
    return bool(search.violations)


if __name__ == "__main__":
    sys.exit(main())
