"""Lists the objects of this process without disturbing its other threads."""

from __future__ import annotations

import gc
from itertools import chain, compress, repeat
from operator import call, is_not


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
