"""An incident, the limits of its figures, and the verdict on a figure."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from .scene import Scene

PASSED, NOT_RUN = "passed", "not run"


class NotRun(Exception):
    """The incident cannot run on this machine. The text says what it needs."""


@dataclass(frozen=True)
class Limit:
    """The limit of one figure, of which less is better.

    Attributes:
        maximum: the largest value that passes, whatever etcd's is. None if only etcd's counts.
        noise: values up to this are not compared with etcd's.
        ratio: how many times etcd's value passes.
    """

    figure: str
    text: str
    maximum: float | None
    noise: float = 0
    ratio: float = 1.2

    def verdict(self, ours: float, theirs: float | None) -> str:
        if self.maximum is not None and ours > self.maximum:
            return "above the limit"
        if theirs is not None and ours > max(theirs * self.ratio, self.noise):
            return "worse than etcd"
        return PASSED


@dataclass(frozen=True)
class Incident:
    """Something that goes wrong.

    Attributes:
        prepare: starts and fills the cluster. Successive incidents with the same function share the cluster.
            None if `run` starts it.
        run: causes the incident and returns the figures. None is a figure that the server does not have.
        has_tls: its clients use TLS, so etcd runs in each of its `tls_variants`.
    """

    name: str
    text: str
    prepare: Callable[[Scene], object] | None
    run: Callable[[Scene], Mapping[str, object]]
    limits: tuple[Limit, ...]
    has_tls: bool = False


READ_WAIT = Limit("read_wait_ms", "longest serializable read, ms", 100, noise=100)
LIVEZ_WAIT = Limit("livez_wait_ms", "longest `/livez`, ms", 100, noise=100)
RENEWAL_WAIT = Limit("renew_wait_ms", "longest renewal, ms", 100, noise=100)
LOST = Limit("lost", "renewed leases that are lost", 0)
FAILED = Limit("failed", "failed calls", 0)


def duration(figure: str, text: str) -> Limit:
    """Return the limit for the duration of a large call."""
    return Limit(figure, f"{text}, s", None, noise=0.1, ratio=1.5)
