"""The commands `backup list` and `backup verify`."""

import time
from collections.abc import Iterator, Sequence

from etcdpy.commands.commandline.archive_flags import read_access, read_timeline_id
from etcdpy.commands.commandline.table import table_text
from etcdpy.commands.utl.backup.result import write_result
from etcdpy.foundation.durations import NANOSECONDS, duration_text
from etcdpy.foundation.escaping import printable
from etcdpy.operations.backup.catalog import Catalog, Span, TimelineCatalog, time_text
from etcdpy.operations.backup.replay import explained_failures
from etcdpy.operations.backup.verification import verify_timeline
from etcdpy.operations.backup.workspace import workspace
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.invocation.progress import Progress
from etcdpy.operations.offline.archives import open_catalog
lazy from etcdpy.operations.invocation.options import Options

COLUMNS = ("timeline", "cluster", "first revision", "last revision", "first time", "last time", "then")


def list_archive(arguments: Sequence[str], options: Options) -> None:
    """Print the timelines, oldest first, with the revisions and times that can be restored."""
    catalog = open_catalog(arguments[0], read_access(options))
    for timeline in _all_timelines(catalog):
        timeline.check_sizes()
    listed = [(timeline, timeline.spans()) for timeline in catalog.timelines]
    if options.text("write-out") == "table":
        rows = [row for timeline, spans in listed for row in _rows(timeline, spans)]
        lines = table_text(COLUMNS, rows).splitlines()
    else:
        lines = [line for timeline, _ in listed for line in _describe(timeline, _origin(timeline))]
        lines.append("`backup list` reads only headers. To check the contents, use `backup verify`.")
    write_result(options, {"timelines": [_fields(timeline, spans) for timeline, spans in listed]}, lines)


def verify(arguments: Sequence[str], options: Options) -> None:
    """Verify all timelines, or the one in `--timeline`. Fail if any file is damaged or a replay fails."""
    catalog = open_catalog(arguments[0], read_access(options))
    timeline_id = read_timeline_id(options)
    timelines = _all_timelines(catalog) if timeline_id is None else [catalog.choose_timeline(timeline_id)]
    if all(timeline.is_empty for timeline in timelines):
        raise CommandError(f"{catalog.archive.store.url} has no base yet, so nothing can be restored")
    with explained_failures(None), workspace() as directory:
        reports = [verify_timeline(timeline, directory, Progress) for timeline in timelines]
    results = []
    lines = []
    for timeline, report in zip(timelines, reports, strict=True):
        counts = {"bases": report.bases, "segments": report.segments, "replayed_entries": report.entries}
        counts["bases_equal_to_replay"] = report.comparisons
        end = timeline.newest()
        age_s = None if end is None else max(time.time_ns() - end.time_ns, 0) // NANOSECONDS
        findings = {"problems": report.problems, "age_seconds": age_s}
        results.append(_fields(timeline, timeline.spans()) | counts | findings)
        checked = ", ".join(f"{name.replace('_', ' ')}: {count}" for name, count in counts.items())
        lines += _describe(timeline, checked)
        lines += [] if age_s is None else [f"  its newest entry is {duration_text(age_s)} old"]
    problems = [problem for report in reports for problem in report.problems]
    verdict = [] if problems else ["The archive is intact."]
    write_result(options, {"timelines": results, "problems": problems}, lines + verdict)
    if problems:
        raise CommandError("\n  ".join(["the archive failed verification:", *map(printable, problems)]))


def _all_timelines(catalog: Catalog) -> list[TimelineCatalog]:
    """Return all timelines. If there are none, let `choose_timeline` raise its "no archive" error."""
    return catalog.timelines or [catalog.choose_timeline()]


def _describe(timeline: TimelineCatalog, remark: str) -> list[str]:
    return [*timeline.describe().splitlines(), f"  {remark}"]


def _origin(timeline: TimelineCatalog) -> str:
    own = timeline.timeline
    parent = f", from index {own.parent_index} of timeline {own.parent}" if own.parent else ""
    encrypted = "; encrypted" if _recipients(timeline) else ""
    return f"began {time_text(own.created_ns)}{parent}: {own.reason}{encrypted}"


def _recipients(timeline: TimelineCatalog) -> list[str]:
    return sorted({name for base in timeline.bases for name in base.recipients})


def _rows(timeline: TimelineCatalog, spans: list[Span]) -> Iterator[list[str]]:
    names = [timeline.id, f"{timeline.timeline.cluster_id:x}"]
    for span in spans:
        times = [time_text(span.first.time_ns), time_text(span.last.time_ns)]
        yield [*names, str(span.first.revision), str(span.last.revision), *times, printable(span.end_reason)]
    ended = "".join(span.end_reason for span in spans)
    for problem in map(str, timeline.problems.values()):
        if problem not in ended:
            yield [*names, "", "", "", "", printable(problem)]
    if not spans:
        yield [*names, "", "", "", "", "no usable base"]


def _fields(timeline: TimelineCatalog, spans: list[Span]) -> dict[str, object]:
    own = timeline.timeline
    return {
        "id": timeline.id,
        "cluster_id": f"{own.cluster_id:x}",
        "created": time_text(own.created_ns),
        "reason": own.reason,
        "parent": own.parent,
        "recipients": _recipients(timeline),
        "spans": [
            {
                "first_revision": span.first.revision,
                "last_revision": span.last.revision,
                "first_index": span.first.index,
                "last_index": span.last.index,
                "first_time": time_text(span.first.time_ns),
                "last_time": time_text(span.last.time_ns),
                "end_reason": span.end_reason,
            }
            for span in spans
        ],
        "problems": [str(error) for error in timeline.problems.values()],
    }
