"""The archiver's states and transitions, and the asyncio tasks that are cancelled when it stops."""

import asyncio
from collections.abc import Callable, Coroutine
from enum import Enum, auto
from typing import Any, Literal

TaskName = Literal["round", "claims", "base", "prune", "check"]


class Phase(Enum):
    """The state of an archiver."""

    WAITING = auto()  # collects entries until the member has published its URLs
    SEARCHING = auto()  # looks for the timeline of its history, or creates it
    STANDBY = auto()  # follows the timeline, checks it, and makes bases on request or for a repair
    UPLOADING = auto()  # also uploads segments, makes routine bases and prunes
    STOPPED = auto()  # runs no task until the member restarts


_IN_TIMELINE = (Phase.STANDBY, Phase.UPLOADING)
# Each event, the phases in which it may occur, and the phase that follows.
TRANSITIONS: dict[str, tuple[tuple[Phase, ...], Phase]] = {
    "published": ((Phase.WAITING,), Phase.SEARCHING),
    "created a timeline": ((Phase.SEARCHING, *_IN_TIMELINE), Phase.UPLOADING),
    "found a timeline": ((Phase.SEARCHING, *_IN_TIMELINE), Phase.STANDBY),
    "upload is due": (_IN_TIMELINE, Phase.UPLOADING),
    "a peer has uploaded": (_IN_TIMELINE, Phase.STANDBY),
    "cannot encrypt": ((Phase.UPLOADING,), Phase.STANDBY),
    "lost the timeline": (_IN_TIMELINE, Phase.SEARCHING),
    "closed or failed": (tuple(Phase), Phase.STOPPED),
}


class Lifecycle:
    """The phase and the tasks of one archiver. An unexpected exception stops the archiver, not the member.

    Args:
        on_error: called with that exception, which is also stored in `error`.
    """

    def __init__(self, on_error: Callable[[Exception], None]) -> None:
        self._on_error = on_error
        self._tasks: dict[TaskName, asyncio.Task[None]] = {}
        self.phase = Phase.WAITING
        self.error: Exception | None = None

    @property
    def is_active(self) -> bool:
        return self.phase not in (Phase.WAITING, Phase.STOPPED)

    def advance(self, event: str) -> None:
        sources, target = TRANSITIONS[event]
        assert self.phase in sources, f"{event} in phase {self.phase.name}"
        self.phase = target
        if target is Phase.STOPPED:
            for task in self._tasks.values():
                task.cancel()

    def is_running(self, name: TaskName) -> bool:
        return name in self._tasks and not self._tasks[name].done()

    def start(self, name: TaskName, coroutine: Coroutine[Any, Any, None]) -> None:
        """Start a task. Its first step runs in a later iteration of the event loop."""
        assert self.is_active, f"{name} starts in phase {self.phase.name}"
        assert not self.is_running(name), f"{name} is running"
        task = asyncio.get_running_loop().create_task(coroutine)
        self._tasks[name] = task
        task.add_done_callback(lambda ended: None if ended.cancelled() else self.guard(ended.result))

    def guard(self, work: Callable[[], None]) -> None:
        """Call `work`, unless the archiver has failed."""
        if self.error is None:
            try:
                work()
            except Exception as error:  # noqa: BLE001 - a backup must not end the member
                self.error = error
                self._on_error(error)
