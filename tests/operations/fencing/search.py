"""Searches the model for broken promises: `python -m tests.operations.fencing.search --depth=3`."""

import argparse
import random
import sys
from collections import Counter

from tests.operations.fencing.model import Settings, Violation, World

# The exhaustive search begins after each of these, because a recovery needs an outage.
OUTAGES = (
    (("stop", 0, 1, 2),),
    (("stop", 0), ("write", 1), ("stop", 1, 2)),
    (("partition", 0), ("stop", 0)),
    (("stop", 0, 1, 2), ("lose_disk", 1, 2), ("recover", 0, 0)),
    (("stop", 0, 1, 2), ("recover", 0, 0), ("start", 0), ("write", 0)),
    (("partition", 0), ("stop", 0), ("write", 1), ("force", 0), ("write", 0), ("write", 0), ("stop", 0)),
)
OUTAGES_OF_FIVE = (
    (),
    (("stop", 0, 1, 2, 3, 4), ("partition", 0, 1)),
    (("partition", 0, 1), ("stop", 0, 1), ("recover", 0, 0), ("start", 0)),
)
# A partition has to last for several steps, or neither side gets far.
WEIGHTS = {
    "write": 3,
    "start": 4,
    "recover": 2,
    "join": 8,
    "partition": 2,
    "heal": 0.5,
    "lose_disk": 0.5,
    "restore": 0.3,
    "reuse": 0.3,
    "force": 0.3,
    "make_copy": 0.5,
}
SETTINGS = (
    Settings(),
    Settings(archive_lag=0, elects_first=True, described=1),
    Settings(archive_lag=1, restarts=True, described=0),
)


class Search:
    """Counts sequences of steps, and keeps those that break a promise.

    Attributes:
        violations: the kind, the text, the settings and the steps of each.
        steps: how often each kind of step was taken. A recovery counts under its kind of source.
        endings: how often each kind of error was left after the network had healed.
    """

    def __init__(self):
        self.sequences = 0
        self.steps = Counter()
        self.endings = Counter()
        self.violations = []

    def try_all(self, depth):
        """Try every sequence of up to `depth` steps on three hosts."""
        for settings in SETTINGS:
            for outage in OUTAGES:
                world = World(3, settings)
                for step in outage:
                    world = world.after(step)
                self._descend(world, outage, depth)

    def try_random(self, seed, count, size=5, length=20):
        """Try random sequences."""
        rng = random.Random(seed)
        for _ in range(count):
            settings = Settings(*map(rng.choice, ([None, 0, 1], [False, True], [False, True], [0, 1, 100])))
            world = World(size, settings)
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
        self.steps[next(word for word in reversed(steps[-1]) if isinstance(word, str))] += 1
        try:
            world = world.after(steps[-1])
            self.endings.update(kind for kind, *_ in world.finish().errors.values())
        except Violation as violation:
            self.violations.append((*violation.args, world.settings, steps))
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
    parser.add_argument("--random", type=int, default=1000, help="random runs on three hosts, and on five")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    search = Search()
    search.try_all(options.depth)
    exhaustive = search.sequences
    for size in (3, 5):
        search.try_random(options.seed, options.random, size)
    lines = [f"{exhaustive} short sequences, and {search.sequences - exhaustive} random ones"]
    for kind, count in Counter(kind for kind, *_ in search.violations).items():
        found = sorted(
            (found for found in search.violations if found[0] == kind), key=lambda found: len(found[3])
        )
        lines += [
            f"{count} violations of the kind {kind}:",
            *(f"  {text}: {settings} {steps}" for _, text, settings, steps in found[:3]),
        ]
    sys.stdout.write("\n".join(lines) + "\n")
    return bool(search.violations)


if __name__ == "__main__":
    sys.exit(main())
