"""What the garbage collector sees of this process."""

import gc
from itertools import chain, compress, repeat
from operator import call, is_not


def collector_visits(root: object, kinds: tuple[type, ...]) -> int:
    """Return how many references a full collection follows in the containers and `kinds` below `root`."""
    found = {id(root): root}
    waiting = [root]
    while waiting:
        for item in gc.get_referents(waiting.pop()):
            if isinstance(item, (dict, list, tuple, *kinds)) and id(item) not in found:
                found[id(item)] = item
                waiting.append(item)
    return sum(len(gc.get_referents(item)) for item in found.values() if gc.is_tracked(item))


def live_objects(kinds: type | tuple[type, ...]) -> list:
    """Return the instances of `kinds` that the garbage collector tracks, other than plain tuples.

    `tuple(generator)` raises SystemError if its unfinished result has a second reference. So the three steps
    are lazy, and run within one call of `list`, during which no other thread runs.
    """
    tracked = []
    fill = map(tracked.extend, map(call, [gc.get_objects]))
    skip_tuples = compress(tracked, map(is_not, map(type, tracked), repeat(tuple)))
    clear = map(call, [tracked.clear])
    others = list(chain(fill, skip_tuples, clear))
    return [one for one in others if isinstance(one, kinds)]
