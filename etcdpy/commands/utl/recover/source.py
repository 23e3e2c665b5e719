"""The base class of a recovery's sources, and what they need to build a member."""

from __future__ import annotations

from abc import ABC, abstractmethod
from dataclasses import dataclass
from typing import IO, TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from etcdpy.commands.commandline.parser import Options
    from etcdpy.commands.utl.recover.facts import Facts, Fingerprint
    from etcdpy.server.startup.bootstrap import Layout
    from etcdpy.state.cluster.bootstrap import Cluster


@dataclass(frozen=True, slots=True)
class Target:
    """The member to build.

    Attributes:
        new_revision: receives the revision that the source has reached, and returns the member's first one.
        report: receives what the salvage or the restore has to say, as lines or as one JSON value.
    """

    staging: Layout
    cluster: Cluster
    options: Options
    new_revision: Callable[[int], int]
    report: IO[str]

    @property
    def is_json(self) -> bool:
        return self.options.text("write-out") == "json"


class Source(ABC):
    """An open source."""

    facts: Facts

    def highest_revision(self) -> int:
        """Return the highest revision that the source's clients are known to have seen."""
        return self.facts.revision_max

    def read_entries(self, windows: Sequence[range]) -> Mapping[int, Fingerprint]:
        """Return the source's entries at these indexes. Those in `facts` may be left out."""
        return {}

    def verified(self) -> Facts:
        """Search the data for damage, if that is much faster than `build`, and return the new facts."""
        return self.facts

    @abstractmethod
    def build(self, target: Target) -> int:
        """Write the new member, and return its first revision."""
