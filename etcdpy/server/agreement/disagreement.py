"""The members whose data is known to differ from this member's, and the rules that follow from that.

The differences are stored beside the database, because a restart must not make a wrong member serve.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from itertools import combinations
from typing import TYPE_CHECKING, Final

from etcdpy.server.base.comparison_messages import Found
from etcdpy.storage import wal

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping
    from pathlib import Path

    from etcdpy.config.logs.logger import Logger
    from etcdpy.server.base.comparison_messages import Report

DISAGREEMENT_NAME: Final = "disagreement"


@dataclass(slots=True)
class Difference:
    """How this member's data differs from that of one peer.

    Attributes:
        applied: the index at which the difference was first seen. `revision` is this member's revision there.
        is_in_checksums: it was seen only in the stored checksums, of which one may be damaged.
        is_unexplained: a scrub since then has found no cause in this database. Later damage is no cause.
        is_confirmed: a majority of the voters has had this member's data since then.
    """

    applied: int
    revision: int
    is_in_checksums: bool = False
    is_unexplained: bool = False
    is_confirmed: bool = False


class Disagreement:
    """The stored differences of one member.

    Attributes:
        differences: by member id.
        majority: the voters that agree with each other and contradict this member, if there are enough.
        has_bad_index: this member has found damage of the kind `Found.INDEX`. A start that cannot use the
            database any more does not see it again.
    """

    def __init__(self, files: wal.Files, directory: Path, log: Logger) -> None:
        self._files = files
        self._path = directory / DISAGREEMENT_NAME
        self._log = log
        self.differences: dict[int, Difference] = {}
        self.majority: list[int] = []
        self.has_bad_index = False
        self._stored = self._read()
        self._has_failed = False

    def end(self, member_id: int) -> None:
        """Forget a difference, because that member has turned out to have the same records."""
        del self.differences[member_id]
        self.majority = []

    def clear(self) -> None:
        """Forget everything, because the database has been replaced."""
        self.differences = {}
        self.majority = []

    def count_votes(self, own: Report, reports: Mapping[int, Report], voters: Collection[int]) -> None:
        """Update `majority`. One that was found stays while its members are merely down or removed."""
        for difference in self.differences.values():
            difference.is_confirmed |= is_confirmed(own, reports, voters, difference.applied)
        known = [one for one in self.majority if one in self.differences]
        is_split = any(_differ(reports, *pair) for pair in combinations(known, 2))
        if is_split or any(self.differences[one].is_confirmed for one in known):
            known = []
        opponents = sorted(member_id for member_id in self.differences if member_id in voters)
        for first in opponents:
            group = [one for one in opponents if one == first or self._agree_against_us(reports, first, one)]
            if _is_majority(group, voters):
                known = group
        self.majority = known
        for difference in self.differences.values() if known else ():
            difference.is_confirmed = False

    def _agree_against_us(self, reports: Mapping[int, Report], first: int, second: int) -> bool:
        since = min(self.differences[first].applied, self.differences[second].applied)
        return agreed_index(reports, first, second) >= since

    def may_be_copied(self, own_id: int, reports: Mapping[int, Report]) -> bool:
        """Return whether each difference is settled: by a majority, or by a cause that only the peer has."""
        return all(
            (difference.is_confirmed and not self.majority)
            or (
                difference.is_unexplained
                and member_id in reports
                and explains(reports[member_id], own_id, difference, is_outvoted=False)
            )
            for member_id, difference in self.differences.items()
        )

    # The file is JSON. It does not exist while there is no difference.

    def save(self) -> None:
        """Write the file if anything has changed. After a failure, the next call tries again."""
        self.has_bad_index &= bool(self.differences)
        content = self._encode()
        if content == self._stored:
            return
        try:
            if content:
                wal.replace_file(self._files, self._path, content)
            else:
                wal.remove_file(self._files, self._path)
        except OSError as error:
            if not self._has_failed:
                self._log.warn("failed to store a disagreement", path=str(self._path), error=error)
            self._has_failed = True
        else:
            self._stored, self._has_failed = content, False

    def _encode(self) -> bytes:
        if not self.differences:
            return b""
        fields = {
            "differences": {f"{member_id:x}": asdict(one) for member_id, one in self.differences.items()},
            "majority": [f"{member_id:x}" for member_id in self.majority],
            "has_bad_index": self.has_bad_index,
        }
        return json.dumps(fields).encode() + b"\n"

    def _read(self) -> bytes | None:
        """Load the file, and return its content. The first comparison finds again what a bad file loses."""
        try:
            content = self._files.read(self._path)
            fields = json.loads(content)
            differences = {int(name, 16): _difference(one) for name, one in fields["differences"].items()}
            majority = [int(name, 16) for name in fields["majority"]]
            self.has_bad_index = bool(fields["has_bad_index"])
        except FileNotFoundError:
            return b""
        except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
            self._log.warn("ignored an unreadable disagreement", path=str(self._path), error=error)
            return None
        self.differences, self.majority = differences, majority
        return content


def explains(damaged: Report, other_id: int, difference: Difference, *, is_outvoted: bool) -> bool:
    """Return whether a member's own damage allows replacing its database with that of one that differs.

    Damage that cannot have changed the outcome of an entry counts only if a majority contradicts the member.
    """
    if damaged.found is Found.INDEX:
        return other_id not in damaged.unexplained
    if damaged.found is Found.RECORDS:
        return is_outvoted and difference.is_in_checksums
    return is_outvoted and damaged.found is Found.FILE


def is_confirmed(own: Report, reports: Mapping[int, Report], voters: Collection[int], since: int) -> bool:
    """Return whether a member has seen its records on a majority of the voters, at an index or later."""
    group = [
        one
        for one in voters
        if one == own.member_id
        or (own.agreed.get(one, -1) >= since and not _differ(reports, own.member_id, one))
    ]
    return _is_majority(group, voters)


def agreed_index(reports: Mapping[int, Report], first: int, second: int) -> int:
    """Return the latest index at which two members are known to have had equal records, or -1."""
    if _differ(reports, first, second):
        return -1
    pairs = ((first, second), (second, first))
    return max(reports[one].agreed.get(other, -1) if one in reports else -1 for one, other in pairs)


def _differ(reports: Mapping[int, Report], first: int, second: int) -> bool:
    pairs = ((first, second), (second, first))
    return any(one in reports and other in reports[one].opponents for one, other in pairs)


def _is_majority(member_ids: Collection[int], voters: Collection[int]) -> bool:
    return 2 * len(member_ids) > len(voters)


def _difference(fields: Mapping[str, int]) -> Difference:
    return Difference(
        int(fields["applied"]),
        int(fields["revision"]),
        bool(fields["is_in_checksums"]),
        bool(fields["is_unexplained"]),
        bool(fields["is_confirmed"]),
    )
