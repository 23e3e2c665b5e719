"""Runs `etcdpy` with the garbage collector switched off, and reports on its memory.

Each line on standard input is answered with a line of JSON: `cycles` describes the reference cycles that have
become garbage since the last report, and `objects` counts the live objects by type.
"""

import gc
import json
import sys
from collections import Counter
from itertools import chain
from operator import call
from threading import Thread
from typing import TYPE_CHECKING

from etcdpy.api.rpc.grpc.request_headers import Route
from etcdpy.commands import cli
from etcdpy.foundation import collector

if TYPE_CHECKING:
    from collections.abc import Iterator


def name_of(one: object) -> str:
    if isinstance(one, type(sys._getframe())):
        return f"frame {one.f_code.co_qualname}"
    name = getattr(one, "__qualname__", None) if callable(one) else None
    return f"{type(one).__qualname__} {name}" if name else type(one).__qualname__


def describe_cycles(garbage: list[object]) -> list[str]:
    """Return the shortest cycle through each kind of object that is part of one."""
    names = {id(one): name_of(one) for one in garbage}
    edges = {id(one): [id(to) for to in gc.get_referents(one) if id(to) in names] for one in garbage}
    found: dict[frozenset[str], str] = {}
    tries: Counter[str] = Counter()
    for start, name in names.items():
        tries[name] += 1
        if tries[name] <= 20 and (cycle := shortest_cycle(edges, start)):
            path = [names[one] for one in cycle]
            found.setdefault(frozenset(path), " -> ".join(path))
    minimal = [text for kinds, text in found.items() if not any(other < kinds for other in found)]
    return sorted(minimal, key=len) or sorted(set(names.values()))


def shortest_cycle(edges: dict[int, list[int]], start: int) -> list[int]:
    paths, seen = [[start]], {start}
    for path in paths:
        for target in edges[path[-1]]:
            if target == start:
                return path
            if target not in seen:
                seen.add(target)
                paths.append([*path, target])
    return []


def live_objects() -> Iterator[object]:
    """Consume this in one call, so that no thread runs meanwhile.

    A tuple that another thread is constructing must have a single reference.
    """
    return chain.from_iterable(map(call, [gc.get_objects]))


def report() -> dict[str, object]:
    gc.set_debug(gc.DEBUG_SAVEALL)
    gc.collect()
    gc.set_debug(0)
    cycles = describe_cycles(gc.garbage)
    gc.garbage.clear()
    gc.collect()
    objects = Counter(one.__qualname__ for one in list(map(type, live_objects())))
    # These belong to their route.
    routes = list(filter(Route.__instancecheck__, live_objects()))
    objects["dict"] -= len({id(route.metadata) for route in routes if gc.is_tracked(route.metadata)})
    return {"cycles": cycles, "objects": objects}


def serve_reports() -> None:
    for _ in sys.stdin:
        sys.stdout.write(json.dumps(report()) + "\n")
        sys.stdout.flush()


if __name__ == "__main__":
    gc.disable()
    gc.enable = lambda: None
    collector._untrack_function = lambda: id  # hidden objects would be missing in the reports
    Thread(target=serve_reports, daemon=True).start()
    sys.exit(cli.main())
