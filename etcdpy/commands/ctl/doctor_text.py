"""Formats the `doctor` report to fit one screen: the verdict, the members, and findings grouped by remedy."""

import re
import textwrap
from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from etcdpy.commands.commandline.table import columns_text, table_text
from etcdpy.commands.ctl.usage_text import LINE_LETTERS
from etcdpy.operations.doctor.pages import MANUAL, page_of
from etcdpy.operations.doctor.report import (
    DoctorReport,
    Finding,
    MemberRow,
    Program,
    plain_command,
    safe_text,
)
from etcdpy.proto.sizes import human_bytes

HEADINGS: Final = ("member", "id", "role", "url", "server", "size", "quota", "lag")


def report_text(report: DoctorReport, *, has_borders: bool, program: Program = plain_command) -> str:
    verdict = f"{report.level.name}: {report.title}."
    if report.unchecked and not report.findings:
        verdict = f"{report.level.name}: Nothing was found, but some checks were not possible."
    parts = [_paragraph(f"{verdict} {report.summary}")]
    if report.members:
        has_lag = any(member.lag_seconds is not None for member in report.members)
        headings = HEADINGS if has_lag else HEADINGS[:-1]
        rows = [[safe_text(cell) or "-" for cell in _cells(row)[: len(headings)]] for row in report.members]
        parts.append((table_text if has_borders else columns_text)(headings, rows))
    notes = (_paragraph(note, "    ") for note in report.notes)
    parts += ["".join(_findings(report, program)), "".join(notes), "".join(_unchecked(report))]
    return "\n".join(filter(None, parts))


def _cells(row: MemberRow) -> list[str]:
    sizes = [human_bytes(size) if size else "" for size in (row.size_bytes, row.quota_bytes)]
    lag = "" if row.lag_seconds is None else f"{row.lag_seconds:,} s"
    return [row.name, row.id, row.role, row.url, row.server, *sizes, lag]


def _findings(report: DoctorReport, program: Program) -> Iterator[str]:
    groups: defaultdict[tuple[str, str, str], list[Finding]] = defaultdict(list)
    for finding in report.findings:
        groups[
            f"{finding.level.name} {finding.code}", finding.advice, report.command(finding, program)
        ].append(finding)
    for (heading, advice, command), findings in groups.items():
        yield _paragraph(f"{heading}: {' '.join(finding.text for finding in findings)}", "    ")
        reference = f"See {page_of(findings[0].code)}"
        if command:  # do not wrap the command, so that it can be copied
            yield f"{_paragraph(advice, '    ', '  > ')}      {command}\n    {reference}\n"
        else:
            yield _paragraph(f"{advice} {reference}", "    ", "  > ")
    if groups:
        yield _paragraph(MANUAL)


def _unchecked(report: DoctorReport) -> Iterator[str]:
    groups: defaultdict[tuple[str, str], list[str]] = defaultdict(list)
    for unchecked in report.unchecked:
        groups[unchecked.check, unchecked.reason].append(unchecked.member)
    for (check, reason), members in groups.items():
        names = f" of {', '.join(members)}" if any(members) else ""
        yield _paragraph(f"Not checked: {check}{names}, because {reason}.", "    ")


def _paragraph(text: str, indent: str = "", first_indent: str = "") -> str:
    wrapper = textwrap.TextWrapper(
        LINE_LETTERS, first_indent, indent, break_long_words=False, break_on_hyphens=False
    )
    # A command that is split over two lines cannot be pasted. `safe_text` leaves no NUL.
    unbroken = re.sub(r"`etcdpyutl [^`]+`", lambda command: command[0].replace(" ", "\0"), safe_text(text))
    return wrapper.fill(unbroken).replace("\0", " ") + "\n"
