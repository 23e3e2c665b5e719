"""The messages of a comparison between two members (see `server.agreement`), and their encoding as JSON."""

import json
from dataclasses import dataclass, field
from enum import Enum
from typing import Any, Final, NamedTuple

COMPARE_PATH: Final = "/etcdpy/compare"


class Found(Enum):
    """The worst damage that a member has found in its own database."""

    NOTHING = "nothing"
    RECORDS = "records"  # every read notices it, so it cannot have changed the outcome of an entry
    FILE = "file"  # the database cannot be opened
    INDEX = "index"  # also any other damage that reads may not have noticed


class Mark(NamedTuple):
    """A member's data after one entry.

    Attributes:
        digest: that of the records. It begins at 0 in each epoch, so only its increases can be compared.
        accounts: the digest of all users and roles. None from release 0.11.0, which has another digest.
    """

    applied: int
    revision: int
    digest: int
    accounts: int | None = None
    leases: int | None = None


class Span(NamedTuple):
    """The records after `floor` up to `revision`. If `is_whole`, also those that a compaction there left."""

    floor: int
    revision: int
    is_whole: int = True


class Sums(NamedTuple):
    """The digests of the two parts of a `Span`. `compacted` is None unless the compaction has ended."""

    compacted: int | None
    recent: int


@dataclass(frozen=True, slots=True)
class DataReport:
    """What a member knows about its own data.

    Attributes:
        applied: the index of the last entry that its database contains.
        opponents: the members whose data differs from its own.
        unexplained: those of them whose difference it has searched in its own database without a result.
        agreed: for other members, the latest index at which all their records are known to equal its own.
    """

    member_id: int
    applied: int
    found: Found = Found.NOTHING
    opponents: frozenset[int] = frozenset()
    unexplained: frozenset[int] = frozenset()
    agreed: dict[int, int] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Question:
    """A request for the mark at the asker's applied index, and perhaps for the digests of a span."""

    report: DataReport
    span: Span | None = None

    def encode(self) -> bytes:
        return json.dumps({"report": _fields(self.report), "span": self.span}).encode()

    @classmethod
    def decode(cls, data: bytes) -> Question:
        """Parse a request's body. Raises ValueError."""
        try:
            fields = json.loads(data)
            span = fields["span"] and Span(*map(_number, fields["span"]))
            return cls(_report(fields["report"]), span or None)
        except (KeyError, TypeError, RecursionError) as error:
            raise ValueError(f"not a question: {error!r}") from error


@dataclass(frozen=True, slots=True)
class Answer:
    """The response to a `Question`. A member that is behind the asker sends its latest mark.

    etcd does not know the question. Its answer has no report.

    Attributes:
        has_sums: whether it is worth asking this member for the digests of a span.
        is_asker_wrong: a majority contradicts the asker's accounts or leases.
    """

    report: DataReport | None = None
    epoch: int = 0
    mark: Mark | None = None
    sums: Sums | None = None
    has_sums: bool = False
    is_asker_wrong: bool = False

    def encode(self) -> bytes:
        assert self.report is not None, "an answer without a report"
        fields = {"report": _fields(self.report), "epoch": self.epoch, "sums": self.sums}
        digests = self.mark[3:] if self.mark else ()
        marks = {"mark": self.mark and self.mark[:3], "rights_and_leases": digests}
        if self.is_asker_wrong:  # 0.11.0 reads only this field, and so stays outvoted
            marks["accounts_and_leases"] = digests
        return json.dumps({**fields, **marks, "has_sums": self.has_sums}).encode()

    @classmethod
    def from_response(cls, status: int, body: bytes) -> Answer | None:
        """Parse an HTTP response. Return None if it is a refusal. Raises ValueError."""
        if status != 200:
            return cls() if status == 404 else None
        try:
            fields = json.loads(body)
            digests = fields.get("rights_and_leases") or fields.get("accounts_and_leases", ())
            numbers = fields["mark"] and [*fields["mark"], *digests]
            mark = Mark(*map(_number, numbers)) if numbers else None
            if mark is not None and "rights_and_leases" not in fields:
                mark = mark._replace(accounts=None)
            sums = fields["sums"] and Sums(*fields["sums"])
            report = _report(fields["report"])
            epoch = _number(fields["epoch"])
            return cls(report, epoch, mark, sums or None, bool(fields["has_sums"]))
        except (KeyError, TypeError, RecursionError) as error:
            raise ValueError(f"not an answer: {error!r}") from error


def _fields(report: DataReport) -> dict[str, object]:
    return {
        "member": report.member_id,
        "applied": report.applied,
        "found": report.found.value,
        "opponents": sorted(report.opponents),
        "unexplained": sorted(report.unexplained),
        "agreed": sorted(report.agreed.items()),
    }


def _report(fields: Any) -> DataReport:
    return DataReport(
        _number(fields["member"]),
        _number(fields["applied"]),
        Found(fields["found"]),
        frozenset(map(_number, fields["opponents"])),
        frozenset(map(_number, fields["unexplained"])),
        {_number(member_id): _number(index) for member_id, index in fields["agreed"]},
    )


def _number(value: object) -> int:
    if not isinstance(value, int) or value < 0:
        raise ValueError(f"{value!r} is not a natural number")
    return value
