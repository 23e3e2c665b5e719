"""CPU, memory and stack profiles of the running server, for `/debug/pprof/`.

To limit the cost, only one profile runs at a time, and its duration (`SECONDS_MAX`) and stack count are
capped. The CPU profile samples the stacks of all threads a hundred times a second from another thread, which
slows the event loop by well under one percent. The memory profile slows down allocations while it runs.
"""

import asyncio
import gc
import sys
import threading
import time
import tracemalloc
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from io import StringIO
from types import FrameType

from etcdpy.foundation.systems.usage import peak_memory_bytes

SAMPLE_INTERVAL_S = 0.01
SECONDS_MAX = 300.0
STACK_FRAMES_MAX = 100
STACKS_MAX = 20_000
TASKS_MAX = 1000
HEAP_FRAMES = 8
HEAP_LINES = 100
LOCK = threading.Lock()


class Busy(Exception):
    """Another profile is running."""


def processor_profile(seconds: float) -> str:
    """Sample the stacks of all threads for `seconds`. This blocks, so run it in its own thread.

    Return one line per stack, outermost frame first, followed by its sample count, as flame graph tools
    expect. Waiting threads are counted like running ones.
    """
    stacks: Counter[str] = Counter()
    with _exclusive():
        end = time.monotonic() + min(seconds, SECONDS_MAX)
        own = threading.get_ident()
        while time.monotonic() < end:
            names = {thread.ident: thread.name for thread in threading.enumerate()}
            for ident, frame in sys._current_frames().items():
                if ident != own:
                    stack = ";".join((names.get(ident, str(ident)), *_frames(frame)))
                    if stack in stacks or len(stacks) < STACKS_MAX:
                        stacks[stack] += 1
            time.sleep(SAMPLE_INTERVAL_S)
    return "".join(f"{stack} {count}\n" for stack, count in stacks.most_common())


def memory_profile(seconds: float) -> str:
    """List the allocation sites of memory that is still in use. This blocks, so run it in its own thread.

    The profile covers the next `seconds`, or the whole run if PYTHONTRACEMALLOC was set at startup.
    """
    with _exclusive():
        was_tracing = tracemalloc.is_tracing()
        if not was_tracing:
            tracemalloc.start(HEAP_FRAMES)
            time.sleep(min(seconds, SECONDS_MAX))
        try:
            snapshot = tracemalloc.take_snapshot()
        finally:
            if not was_tracing:
                tracemalloc.stop()
    statistics = snapshot.statistics("traceback")
    total = sum(statistic.size for statistic in statistics)
    text = StringIO()
    text.write(f"heap profile: {total} bytes in {len(statistics)} places\n")
    for statistic in statistics[:HEAP_LINES]:
        text.write(f"\n{statistic.size} bytes in {statistic.count} blocks\n")
        text.writelines(f"{line}\n" for line in statistic.traceback.format())
    return text.getvalue()


def tasks_and_threads() -> str:
    """Return the stacks of all tasks and threads. Must be called on the event loop's thread."""
    text = StringIO()
    tasks = asyncio.all_tasks()
    text.write(f"goroutine profile: total {len(tasks) + threading.active_count()}\n")
    text.write(f"\n{len(tasks)} tasks\n")
    for task in list(tasks)[:TASKS_MAX]:
        text.write(f"\n{task.get_name()} {task.get_coro()}\n")
        for frame in task.get_stack(limit=STACK_FRAMES_MAX):
            text.write(f"    {_location(frame)}\n")
    text.write(f"\n{threads()}")
    return text.getvalue()


def threads() -> str:
    """Return the stacks of all threads."""
    text = StringIO()
    frames = sys._current_frames()
    text.write(f"{threading.active_count()} threads\n")
    for thread in threading.enumerate():
        text.write(f"\n{thread.name}{' (daemon)' if thread.daemon else ''}\n")
        frame = frames.get(thread.ident or 0)
        text.writelines(f"    {line}\n" for line in (_frames(frame) if frame is not None else ()))
    return text.getvalue()


def memory_statistics() -> dict[str, object]:
    """Return memory statistics that are cheap to read, using Go's field names."""
    collected = [generation["collected"] for generation in gc.get_stats()]
    return {
        "Sys": peak_memory_bytes(),
        "NumGC": sum(generation["collections"] for generation in gc.get_stats()),
        "Frees": sum(collected),
        "HeapObjects": sys.getallocatedblocks(),
    }


@contextmanager
def _exclusive() -> Iterator[None]:
    """Allow one profile at a time. Raises Busy."""
    if not LOCK.acquire(blocking=False):
        raise Busy
    try:
        yield
    finally:
        LOCK.release()


def _frames(frame: FrameType | None) -> list[str]:
    """Return the source location of each frame in a stack, outermost first."""
    locations: list[str] = []
    while frame is not None and len(locations) < STACK_FRAMES_MAX:
        locations.append(_location(frame))
        frame = frame.f_back
    locations.reverse()
    return locations


def _location(frame: FrameType) -> str:
    code = frame.f_code
    module = "/".join(code.co_filename.replace("\\", "/").split("/")[-2:])
    return f"{code.co_qualname} ({module}:{frame.f_lineno})"
