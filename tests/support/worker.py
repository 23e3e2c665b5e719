"""A worker that runs its jobs without threads (see `etcdpy.server.interfaces.platform.Worker`)."""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable


class ImmediateWorker:
    """Runs each job immediately and counts the jobs."""

    def __init__(self) -> None:
        self.jobs = 0

    def run(self, job: Callable[[], Any], done: Callable[[Any, Exception | None], None]) -> None:
        self.jobs += 1
        done(job(), None)
