"""The result of an examination: findings with their remedies, and its form as JSON."""

from __future__ import annotations

from dataclasses import asdict, dataclass
from enum import IntEnum

from etcdpy.redaction import hide_in_message


class Level(IntEnum):
    """How bad a finding is. The value is the exit code, as monitoring systems expect it."""

    HEALTHY = 0
    WARNING = 1
    FAILING = 2


@dataclass(frozen=True, slots=True)
class Finding:
    """One problem.

    Attributes:
        code: its name for programs and in the manual.
        member_ids: the members that have it; none if it concerns the cluster or the client.
        cause: for a member that does not respond, the code of the failed connection.
    """

    level: Level
    code: str
    text: str
    remedy: str
    member_ids: tuple[int, ...] = ()
    cause: str = ""


@dataclass(frozen=True, slots=True)
class Unchecked:
    """A check that was not possible. `member` is a name, or empty for all members."""

    check: str
    reason: str
    member: str = ""


@dataclass(frozen=True, slots=True)
class MemberRow:
    """A member in the overview. Unknown texts are empty, and unknown numbers are 0."""

    id: str
    name: str
    role: str
    url: str
    server: str
    size_bytes: int
    in_use_bytes: int
    quota_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """The findings, worst first.

    Attributes:
        title, summary: the verdict in a few words, and the state of the quorum in sentences.
        failures_survived: how many more voting members may fail; None if that is unknown or there is no
            quorum.
        notes: facts that need no action.
        unarchived_age_s: the age of the oldest change that is not in the backup; None without a known backup.
    """

    level: Level
    title: str
    summary: str
    failures_survived: int | None
    notes: tuple[str, ...]
    unarchived_age_s: int | None
    members: tuple[MemberRow, ...]
    findings: tuple[Finding, ...]
    unchecked: tuple[Unchecked, ...]


def report_json(report: Report) -> dict[str, object]:
    """Return a report as JSON. Ids are hexadecimal, as commands take them."""
    return {
        "status": report.level.name.lower(),
        "title": report.title,
        "summary": safe_text(report.summary),
        "failures_survived": report.failures_survived,
        "notes": [safe_text(note) for note in report.notes],
        "unarchived_age_seconds": report.unarchived_age_s,
        "members": [_safe_fields(asdict(row)) for row in report.members],
        "findings": [_finding_json(finding) for finding in report.findings],
        "unchecked": [_safe_fields(asdict(one)) for one in report.unchecked],
    }


def _finding_json(finding: Finding) -> dict[str, object]:
    return {
        "level": finding.level.name.lower(),
        "code": finding.code,
        **({"cause": finding.cause} if finding.cause else {}),
        "members": [f"{member_id:x}" for member_id in finding.member_ids],
        "text": safe_text(finding.text),
        "remedy": safe_text(finding.remedy),
    }


def _safe_fields(fields: dict[str, object]) -> dict[str, object]:
    return {name: safe_text(value) if isinstance(value, str) else value for name, value in fields.items()}


def safe_text(text: str) -> str:
    """Remove control characters and the credentials of URLs. Parts of each text come from servers."""
    return hide_in_message("".join(letter if letter.isprintable() else "?" for letter in text))
