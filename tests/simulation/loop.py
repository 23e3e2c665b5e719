"""The event loop of one simulated process, with the subset of asyncio's interface that a member uses.

Real asyncio futures and tasks run on this loop. The loop is passive: the simulated clock drives it by passing
each of the process's events to `run_event`.
"""

import asyncio
import socket
from typing import TYPE_CHECKING, Any, cast

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Coroutine

    from tests.simulation.clock import SimClock
    from tests.simulation.network import Factory, Host

# After a pause, a process reads all of its pending input within this time.
WAKING_S = 0.01
# Maximum delay before a busy process runs its pending callbacks.
BUSY_S = 0.03


class Cpu:
    """Tracks the periods in which a machine gets no CPU time.

    Attributes:
        paused_until: nothing runs before this time.
        starved_until: until this time, short bursts of work alternate with pauses of `gap_s`.
    """

    def __init__(self) -> None:
        self.paused_until = 0.0
        self.starved_until = 0.0
        self.gap_s = 0.0

    def wait_s(self, now: float) -> float:
        """Return how long an event has to wait, or 0 if it can run now."""
        if self.paused_until + 2 * WAKING_S < now < self.starved_until:
            self.paused_until = now + self.gap_s
        return max(self.paused_until - now, 0.0)


class _Handle:
    """A cancellable callback. For a pending timer, `event` is its event number on the simulated clock."""

    __slots__ = ("_clock", "arguments", "callback", "event")

    def __init__(self, clock: SimClock, callback: Callable[..., object], arguments: tuple[Any, ...]) -> None:
        self._clock = clock
        self.callback: Callable[..., object] | None = callback
        self.arguments = arguments
        self.event = 0

    def cancel(self) -> None:
        self.callback = None
        if self.event:
            self._clock.cancel(self.event)


class SimLoop:
    """An event loop on the simulated clock and network.

    Args:
        delayed_share: returns the fraction of events after which the pending callbacks are delayed.

    Attributes:
        after_event: called after each event.
    """

    def __init__(
        self, clock: SimClock, rng: random.Random, cpu: Cpu, host: Host, delayed_share: Callable[[], float]
    ) -> None:
        self._clock = clock
        self._rng = rng
        self._cpu = cpu
        self._host = host
        self._delayed_share = delayed_share
        self._as_asyncio = cast("asyncio.AbstractEventLoop", self)
        self._soon: list[_Handle] = []
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._is_running = False
        self._is_late = False
        self._failure: BaseException | None = None
        self.is_alive = True
        self.after_event: Callable[[], None] = lambda: None
        self.time = clock.time

    # Events of the simulation.

    def maybe_postpone(
        self, handler: Callable[[Any], None], argument: Any = None, *, is_timer: bool = False
    ) -> bool:
        """If the process is paused, schedule `handler(argument)` for when it resumes, and return True.

        When the process resumes, its timers run first, followed by all other input in random order.
        """
        wait_s = self._cpu.wait_s(self._clock.now)
        if wait_s:
            self._clock.later(
                wait_s + (0.0 if is_timer else WAKING_S * self._rng.random()), handler, argument
            )
        return wait_s > 0

    def run_event(self, callback: Callable[..., object] | None = None, *arguments: Any) -> None:
        """Run a callback, then run the pending callbacks immediately or after a short random delay."""
        if self._is_running:
            if callback is not None:
                callback(*arguments)
            return
        outer = asyncio._get_running_loop()
        asyncio._set_running_loop(self._as_asyncio)
        self._is_running = True
        try:
            if callback is not None:
                callback(*arguments)
            if self._soon and not self._is_late:
                if self._rng.random() < self._delayed_share():
                    self._is_late = True
                    self._clock.later(BUSY_S * self._rng.random(), self._run_late)
                else:
                    self.run_soon()
        finally:
            self._is_running = False
            asyncio._set_running_loop(outer)
        if self._failure is not None:
            raise self._failure
        self.after_event()

    def run_soon(self) -> None:
        """Run the pending callbacks, including any that they schedule. Call only inside `run_event`."""
        self._is_late = False
        while self._soon and self._failure is None:
            handles, self._soon = self._soon, []
            for handle in handles:
                if handle.callback is not None:
                    handle.callback(*handle.arguments)

    def _run_late(self, _: object) -> None:
        if self.is_alive and not self.maybe_postpone(self._run_late):
            self.run_event(self.run_soon)

    def _run_timer(self, handle: _Handle) -> None:
        handle.event = 0
        is_due = self.is_alive and handle.callback is not None
        if is_due and not self.maybe_postpone(self._run_timer, handle, is_timer=True):
            self.run_event(handle.callback, *handle.arguments)

    def fail(self, error: BaseException) -> None:
        """Fail the simulation after the current event, even if the member's code catches the error."""
        self._failure = self._failure or error

    def close(self) -> None:
        """Stop the process. Close its coroutines now, because garbage collection is not deterministic."""
        self.is_alive = False
        tasks, self._tasks = self._tasks, {}
        for task in tasks:
            cast("Coroutine[Any, Any, Any]", task.get_coro()).close()

    # The interface of `asyncio.AbstractEventLoop`.

    def call_soon(self, callback: Callable[..., object], *arguments: Any, context: object = None) -> _Handle:
        """Schedule a callback to run after the current event has been handled."""
        handle = _Handle(self._clock, callback, arguments)
        self._soon.append(handle)
        return handle

    def call_later(self, delay_s: float, callback: Callable[..., object], *arguments: Any) -> _Handle:
        """Schedule a callback after a delay. A paused process runs the callback when it resumes."""
        handle = _Handle(self._clock, callback, arguments)
        handle.event = self._clock.later(max(delay_s, 0.0), self._run_timer, handle)
        return handle

    def call_at(self, when: float, callback: Callable[..., object], *arguments: Any) -> _Handle:
        """Schedule a callback at an absolute simulated time."""
        return self.call_later(when - self._clock.now, callback, *arguments)

    def create_future(self) -> asyncio.Future[Any]:
        """Return a future that is bound to this loop."""
        return asyncio.Future(loop=self._as_asyncio)

    def create_task(self, coroutine: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Start a task. An unhandled exception in the task fails the simulation."""
        task = asyncio.Task(coroutine, loop=self._as_asyncio)
        self._tasks[task] = None
        task.add_done_callback(self._task_ended)
        return task

    def _task_ended(self, task: asyncio.Task[Any]) -> None:
        del self._tasks[task]
        if not task.cancelled() and (error := task.exception()) is not None:
            raise error

    async def getaddrinfo(self, host: str, port: int, **options: Any) -> list[tuple[Any, ...]]:
        """Return `host` as the only address, because simulated hosts are already IP addresses."""
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (host, port))]

    async def create_server(self, factory: Factory, hosts: list[str], port: int, **options: Any) -> _Server:
        """Return a listener at the address of this machine."""
        return _Server(self, self._host, factory)

    async def create_connection(
        self, factory: Factory, address: str, port: int, **options: Any
    ) -> tuple[asyncio.Transport, asyncio.Protocol]:
        """Connect to another machine. Raises OSError."""
        return await self._host.connect(self, factory, address)

    def get_debug(self) -> bool:
        """Return False, because asyncio's debug checks are slow."""
        return False

    def call_exception_handler(self, context: object) -> None:
        """Ignore asyncio's error reports about the futures and tasks of a crashed process."""


class _Server:
    """The part of `asyncio.Server` that the peer port uses."""

    sockets = ()

    def __init__(self, loop: SimLoop, host: Host, factory: Factory) -> None:
        self._loop = loop
        self._host = host
        self._factory = factory

    async def start_serving(self) -> None:
        self._host.listener = (self._loop, self._factory)
