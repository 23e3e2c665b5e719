"""The result of an examination: findings with their remedies, and their JSON representation."""

import shlex
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass
from enum import IntEnum
from typing import Final, Protocol

from etcdpy.foundation.escaping import printable
from etcdpy.foundation.redaction import hide_in_message
from etcdpy.foundation.systems.shells import SHELL
from etcdpy.operations.doctor.pages import MANUAL, page_of
lazy from etcdpy.operations.doctor.observations import SeenMember

_BEFORE_COMMAND: Final = ": etcdpyctl "


class Severity(IntEnum):
    """The severity of a finding. The value is the exit code that monitoring systems expect."""

    HEALTHY = 0
    WARNING = 1
    FAILING = 2


@dataclass(frozen=True, slots=True)
class Finding:
    """One problem that doctor found.

    Attributes:
        code: the identifier for programs and the manual.
        remedy: may end with `: etcdpyctl ARGUMENTS`, quoted by `shlex`. That is shown as a complete command.
        member_ids: the affected members; empty if the problem concerns the cluster or the client.
        cause: for a member that does not respond, the code of the connection failure.
        endpoints: the endpoints for the command, if they differ from the report's.
    """

    level: Severity
    code: str
    text: str
    remedy: str
    member_ids: tuple[int, ...] = ()
    cause: str = ""
    endpoints: tuple[str, ...] = ()

    @property
    def advice(self) -> str:
        """The remedy without its command."""
        advice, colon, _ = self.remedy.partition(_BEFORE_COMMAND)
        return advice + colon[:1]


class Program(Protocol):
    """Returns the shell line that runs `etcdpyctl` with the connection settings of an examination."""

    def __call__(self, *words: str, endpoints: Sequence[str]) -> str: ...


def plain_command(*words: str, endpoints: Sequence[str]) -> str:
    """The `Program` of an examination that has no other connection settings than its endpoints."""
    return SHELL.command(["etcdpyctl", f"--endpoints={','.join(endpoints)}", *words])


@dataclass(frozen=True, slots=True)
class Unchecked:
    """A check that could not be run. `member` is a member's name, or empty if all members are affected."""

    check: str
    reason: str
    member: str = ""


@dataclass(frozen=True, slots=True)
class MemberRow:
    """One row of the member table. Unknown strings are empty, and unknown numbers are 0.

    Attributes:
        lag_seconds: rounded up; None unless the member is a read replica that reports its lag.
    """

    id: str
    name: str
    role: str
    url: str
    server: str
    size_bytes: int
    in_use_bytes: int
    quota_bytes: int
    lag_seconds: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class DoctorReport:
    """The findings of an examination, most severe first.

    Attributes:
        title, summary: a short verdict, and a description of the quorum.
        failures_survived: how many more voters may fail; None if unknown or if the cluster cannot write.
        endpoints: the URLs of working voters of the examined cluster, for use in commands.
        notes: facts that need no action.
        unarchived_age_s: the age of the oldest change that is not in the backup; None without a known backup.
    """

    level: Severity
    title: str
    summary: str
    failures_survived: int | None
    endpoints: tuple[str, ...]
    notes: tuple[str, ...]
    unarchived_age_s: int | None
    members: tuple[MemberRow, ...]
    findings: tuple[Finding, ...]
    unchecked: tuple[Unchecked, ...]

    def command(self, finding: Finding, program: Program) -> str:
        """Return the shell command of a finding's remedy, or "" if it has none."""
        words = shlex.split(finding.remedy.partition(_BEFORE_COMMAND)[2])
        return safe_text(program(*words, endpoints=finding.endpoints or self.endpoints)) if words else ""


def report_json(report: DoctorReport, program: Program = plain_command) -> dict[str, object]:
    """Return a report as JSON. Ids are hexadecimal, the form that commands accept."""
    return {
        "status": report.level.name.lower(),
        "title": report.title,
        "summary": safe_text(report.summary),
        "failures_survived": report.failures_survived,
        "notes": [safe_text(note) for note in report.notes],
        "unarchived_age_seconds": report.unarchived_age_s,
        "members": [_safe_fields(asdict(row)) for row in report.members],
        "findings": [_finding_json(finding, report.command(finding, program)) for finding in report.findings],
        "unchecked": [_safe_fields(asdict(unchecked)) for unchecked in report.unchecked],
        "manual": MANUAL,
    }


def _finding_json(finding: Finding, command: str) -> dict[str, object]:
    return {
        "level": finding.level.name.lower(),
        "code": finding.code,
        **({"cause": finding.cause} if finding.cause else {}),
        "members": [f"{member_id:x}" for member_id in finding.member_ids],
        "text": safe_text(finding.text),
        "remedy": safe_text(finding.remedy),
        **({"command": command} if command else {}),
        "page": page_of(finding.code),
    }


def _safe_fields(fields: dict[str, object]) -> dict[str, object]:
    return {name: safe_text(value) if isinstance(value, str) else value for name, value in fields.items()}


def labels_of(members: Iterable[SeenMember]) -> str:
    return ", ".join(member.label for member in members)


def safe_text(text: str) -> str:
    """Escape control characters and hide credentials in URLs, because the text may come from a server."""
    return hide_in_message(printable(text))
