"""Member versions, and the choice of the cluster version.

The cluster version is the lowest `major.minor` of all members and decides which features are enabled. It
rises only when all members are known to be new enough. It falls only when an operator starts a downgrade, and
then by one minor version. While the version of any member is unknown, the cluster version does not change.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass
from functools import total_ordering

_FORM = re.compile(
    r"(0|[1-9][0-9]{0,18})\.(0|[1-9][0-9]{0,18})\.(0|[1-9][0-9]{0,18})"
    r"(?:-([0-9A-Za-z-]+(?:\.[0-9A-Za-z-]+)*))?(?:\+[0-9A-Za-z.-]*)?"
)


class BadVersion(ValueError):
    """The string is not a semantic version."""


@total_ordering
@dataclass(frozen=True, slots=True)
class Version:
    """A semantic version. Versions with a pre-release tag sort before the release."""

    major: int
    minor: int
    patch: int = 0
    pre: str = ""

    @classmethod
    def parse(cls, text: str) -> Version:
        match = _FORM.fullmatch(text)
        if match is None:
            raise BadVersion(f'"{text}" is not in dotted-tri format')
        major, minor, patch, pre = match.groups()
        return cls(int(major), int(minor), int(patch), pre or "")

    def __str__(self) -> str:
        release = f"{self.major}.{self.minor}.{self.patch}"
        return f"{release}-{self.pre}" if self.pre else release

    def __lt__(self, other: Version) -> bool:
        if self.major == other.major and self.minor != other.minor:  # asked for each forwarded write
            return self.minor < other.minor
        return self._order() < other._order()

    def _order(self) -> tuple[int, int, int, bool, list[tuple[bool, int, str]]]:
        # Numeric identifiers sort by value and before alphanumeric ones (Semantic Versioning, section 11).
        if not self.pre:
            return self.major, self.minor, self.patch, True, []
        parts = [
            (not part.isdigit(), int(part) if part.isdigit() else 0, part) for part in self.pre.split(".")
        ]
        return self.major, self.minor, self.patch, False, parts

    @property
    def without_patch(self) -> Version:
        """The version as `major.minor.0`, which is the form of cluster versions."""
        return Version(self.major, self.minor)

    @property
    def previous_minor(self) -> Version | None:
        """The previous minor version, which is the only valid downgrade target. None if minor is 0."""
        return Version(self.major, self.minor - 1) if self.minor else None

    @property
    def short(self) -> str:
        """The string `major.minor`, as used in responses to clients."""
        return f"{self.major}.{self.minor}"


# The cluster version to use until the members' versions are known. Every 3.x member supports it.
MIN_CLUSTER_VERSION = Version(3, 0)


def minimum_version(versions: Iterable[Version | None]) -> Version | None:
    """Return the lowest version as `major.minor.0`, or None if any version is unknown."""
    lowest: Version | None = None
    for version in versions:
        if version is None:
            return None
        if lowest is None or version.without_patch < lowest:
            lowest = version.without_patch
    return lowest


def decide_cluster_version(
    current: Version | None, minimum: Version | None, downgrade_to: Version | None = None
) -> Version | None:
    """Return the cluster version that the leader has to propose, or None if it should not change.

    Args:
        minimum: the `minimum_version` of all members.
    """
    if current is None:
        return minimum or MIN_CLUSTER_VERSION
    current = current.without_patch
    if minimum is None:
        return None
    if downgrade_to is not None:
        target = downgrade_to.without_patch
        allowed = target == current.previous_minor and target == minimum.previous_minor
        return target if allowed else None
    return minimum if minimum > current and minimum.major == current.major else None


def is_too_old(server: Version, cluster: Version | None) -> bool:
    """Return whether this server has to stop because the cluster version is higher than its own."""
    return cluster is not None and server.without_patch < cluster.without_patch
