"""Searches the model for broken promises: `python -m tests.operations.fencing.search --depth=3`."""

import argparse
import random
import sys
from collections import Counter

from tests.operations.fencing.model import World
from tests.operations.fencing.model_data import Settings, Violation

# The searches begin after each of these, because a recovery needs an outage.
OUTAGES = (
    (("stop", 0, 1, 2),),
    (("stop", 0), ("write", 1), ("stop", 1, 2)),
    (("partition", 0), ("stop", 0)),
    (("stop", 0, 1, 2), ("lose_disk", 1, 2), ("recover", 0, 0)),
    (("stop", 0, 1, 2), ("recover", 0, 0), ("start", 0), ("write", 0)),
    (("partition", 0), ("stop", 0), ("write", 1), ("force", 0), ("write", 0), ("write", 0), ("stop", 0)),
    (("partition", 0), ("stop", 0), ("recover", 0, 0), ("start", 0), ("write", 1)),
)
OUTAGES_OF_FIVE = (
    (),
    (("stop", 0, 1, 2, 3, 4), ("partition", 0, 1)),
    (("partition", 0, 1), ("stop", 0, 1), ("recover", 0, 0), ("start", 0)),
    (("partition", 0), ("stop", 0, 1), ("recover", 0, 0), ("start", 0), ("heal",), ("stop", 2)),
)


def outages_of_sites(replica):
    """Return outages in which the second site takes over, while the first is down or only cut off."""
    lag = (("cut_link",), ("write", 0))
    fail_over = (("power_cut", 1), ("recover", replica, replica), ("start", replica))
    return ((), lag, (*lag, ("power_cut", 0), ("heal",), *fail_over), (*lag, *fail_over))


def outages_beside_replicas(voters, replicas):
    """Return outages for random runs, in which the other replicas keep running during a failover."""
    best = voters
    fail_over = (("stop", best), ("recover", best, best), ("start", best))
    all_down = (("power_cut", 0), ("power_cut", 1))
    outages = [
        (("power_cut", 0),),
        (("power_cut", 0), *fail_over),
        (("cut_link",), ("remove", best, 0), ("power_cut", 0), *fail_over, ("heal",)),
        (("partition", best), ("write", 0), ("power_cut", 0), ("heal",), *fail_over[:2]),
        (
            ("power_cut", 0),
            ("stop", best),
            ("lose_disk", best),
            ("recover", best, "snapshot"),
            ("start", best),
        ),
        (("stop", best), ("write", 0), *all_down, *fail_over[1:]),
        (("write", 0), *all_down, ("recover", best, "snapshot"), ("start", best)),
        (*switchover(range(voters, voters + replicas), range(voters)), ("power_cut", 1)),
    ]
    return tuple(outages) if replicas else ()


def switchover(replicas, voters):
    return (*(("promote", host) for host in replicas), *(("demote", host) for host in voters))


# By the numbers of voters and of read replicas.
LAYOUTS = {
    (3, 0): OUTAGES,
    (5, 0): OUTAGES_OF_FIVE,
    (1, 1): outages_of_sites(1),
    (1, 2): (),
    (3, 3): outages_of_sites(3),
}
# A partition has to last for several steps, or neither side gets far.
WEIGHTS = {
    "write": 3,
    "start": 4,
    "recover": 2,
    "join": 8,
    "partition": 2,
    "heal": 0.5,
    "power_on": 2,
    "lose_disk": 0.5,
    "restore": 0.3,
    "reuse": 0.3,
    "force": 0.3,
    "make_copy": 0.5,
    "follow": 4,
    "toggle_archive": 0.5,
}
SETTINGS = (
    Settings(),
    Settings(archive_lag=0, elects_first=True, described=1),
    Settings(archive_lag=1, restarts=True, described=0),
)


class Search:
    """Counts sequences of steps, and keeps those that break a promise.

    Attributes:
        violations: the kind, the text, the layout with the settings, and the steps of each.
        steps: how often each kind of step was taken. A recovery counts under its kind of source.
        endings: how often each kind of error or fence was left after the network had healed.
    """

    def __init__(self):
        self.sequences = 0
        self.steps = Counter()
        self.endings = Counter()
        self.violations = []

    def try_all(self, depth, layout):
        """Try every sequence of up to `depth` steps after each outage."""
        for settings in SETTINGS:
            for outage in LAYOUTS[layout]:
                self._descend(self._begin(layout, settings, outage), outage, depth)

    def try_random(self, seed, count, layout, length=20):
        """Try random sequences."""
        rng = random.Random(seed)
        for _ in range(count):
            settings = Settings(*map(rng.choice, ([None, 0, 1], [False, True], [False, True], [0, 1, 100])))
            steps = rng.choice(LAYOUTS[layout] + outages_beside_replicas(*layout))
            world = self._begin(layout, settings, steps)
            while world is not None and len(steps) < length:
                steps += (random_step(world.possible_steps(), rng),)
                world = self._take(world, steps)

    def _begin(self, layout, settings, outage):
        voters, replicas = layout
        world = World(voters, settings, replicas)
        for step in outage[:-1]:
            world = world.after(step)
        return self._take(world, outage) if outage else world

    def _descend(self, world, steps, depth):
        for step in world.possible_steps() if depth > 0 and world is not None else ():
            if (later := self._take(world, (*steps, step))) is not None:
                self._descend(later, (*steps, step), depth - 1)

    def _take(self, world, steps):
        """Take the last step, and check how the sequence would end. Return None after a violation."""
        self.sequences += 1
        self.steps[next(word for word in reversed(steps[-1]) if isinstance(word, str))] += 1
        try:
            world = world.after(steps[-1])
            end = world.finish()
            self.endings.update(kind for kind, *_ in end.errors.values())
            self.endings.update({"fenced": len(end.abstaining), "both serve": len(end.splits)})
        except Violation as violation:
            self.violations.append((*violation.args, (*map(len, world.sites), world.settings), steps))
            return None
        return world


def random_step(steps, rng):
    """Choose the kind first, or the many forms of a recovery would crowd out the writes."""
    kinds = sorted({step[0] for step in steps})
    (kind,) = rng.choices(kinds, [WEIGHTS.get(kind, 1) for kind in kinds])
    return rng.choice(sorted((step for step in steps if step[0] == kind), key=str))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--depth", type=int, default=3, help="steps after each outage, on up to three hosts")
    parser.add_argument("--random", type=int, default=1000, help="random runs for each layout")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    search = Search()
    for layout in LAYOUTS:
        search.try_all(options.depth - (sum(layout) > 3), layout)
    exhaustive = search.sequences
    for layout in LAYOUTS:
        search.try_random(options.seed, options.random, layout)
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
