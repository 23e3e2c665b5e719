"""Runs `kube deleted`, which lists deletions with all that went with them."""

import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing
from typing import Final, NamedTuple

from etcdpy.commands.commandline.go_text import json_text
from etcdpy.commands.commandline.table import columns_text
from etcdpy.commands.ctl.changes.suggestions import source_flags
from etcdpy.commands.ctl.client import command_errors, open_quiet_client
from etcdpy.commands.ctl.history.report import UNKNOWN, check_complete
from etcdpy.commands.ctl.kube.disks import warn_about_disks
from etcdpy.commands.ctl.kube.request import kube_command, parse_layout
from etcdpy.commands.ctl.kube.search import DeletionSearch
from etcdpy.commands.ctl.printer import write
from etcdpy.commands.ctl.rollback.request import check_problems
from etcdpy.foundation.escaping import printable
from etcdpy.tools.kube.deletions import Deletion, Group, group_deletions, is_routine
from etcdpy.tools.kube.live import Registry
from etcdpy.tools.kube.objects import unreadable_text
from etcdpy.tools.kube.selection import is_bookkeeping, why_never_restored
from etcdpy.tools.wording import count_text
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.operations.backup.catalog import time_text
lazy from etcdpy.operations.invocation.options import Options
lazy from etcdpy.tools.history.changes import Findings

# Maximum number of kinds in a row of the table. The JSON has all.
KINDS_MAX: Final = 4


class _Row(NamedTuple):
    deletion: Deletion
    dependents: Counter[str]
    state: str
    command: str | None


def deleted(arguments: Sequence[str], options: Options) -> None:
    """Print the deletions, newest first."""
    problems = (
        (bool(arguments), "kube deleted takes no arguments; -n selects a namespace"),
        (options.number("limit") < 0, "--limit must not be negative; 0 shows all deletions"),
    )
    check_problems(problems)
    layout = parse_layout(options)
    limit = options.number("limit") or sys.maxsize
    with closing(open_quiet_client(options)) as client, command_errors():
        client.printer.require_format("simple", "json")
        registry = Registry(client, layout)
        search = DeletionSearch(registry.history, layout, with_events=options.is_set("all"))
        namespace = options.text("namespace")
        warn_about_disks(registry, namespace)

        def find_groups(deletions: list[Deletion]) -> list[Group]:
            return [
                group for group in group_deletions(deletions) if _is_shown(group, options, search.since_ns)
            ]

        def choose(groups: list[Group]) -> list[Group]:
            return [group for group in groups if group.concerns(namespace)][:limit]

        def is_enough(deletions: list[Deletion]) -> bool:
            return sum(bool(group.cause.began) for group in choose(find_groups(deletions))) == limit

        found = search.run(is_enough)
        groups = find_groups(search.deletions())
        rows = [_make_row(registry, group, found.timeline) for group in choose(groups)]
        if hidden := sum(group.is_hidden_cluster_row(namespace) for group in groups):
            amount = count_text(hidden, "cluster-scoped row")
            found.notes.append(f"-n hides {amount}, which the same mistake may have caused.")
        if unreadable := [
            subject
            for place, subject in search.unreadable.items()
            if not namespace or place.home in ("", namespace)
        ]:
            found.notes.append(
                f"Warning: {unreadable_text(unreadable)}, so this list may lack deletions that are in "
                "progress, and what went with an object."
            )
        found.notes += [] if rows else registry.prefix_hints()
        found.notes += (
            f"The deletion of {row.deletion.subject.place} began before what was read, so more may be gone."
            for row in rows
            if not row.deletion.began
        )
        is_limited = len(rows) == limit
        if client.printer.format == "json":
            write(_json(rows, found, is_limited=is_limited))
        else:
            write(_table(rows, has_times=bool(found.timeline)) if rows else "No deletions were found.\n")
            write("".join(f"{line}\n" for line in _footer(registry, rows, found, is_limited=is_limited)))
        check_complete(found)


def _is_shown(group: Group, options: Options, since_ns: int) -> bool:
    is_too_old = 0 < group.cause.time_ns < since_ns
    return not is_too_old and (options.is_set("all") or not is_routine(group.cause.subject))


def _make_row(registry: Registry[CommandClient], group: Group, timeline: str) -> _Row:
    subject = group.cause.subject
    command = None
    current = registry.read(subject.place)
    if current is None:
        state = "deleted"
    elif current.read_error:
        state = "unreadable"
    elif subject.is_same(current):
        state = "terminating" if current.is_terminating else "restored"
    else:
        state = "replaced"
    if not (why_never_restored(subject) or subject.is_malformed):
        flags = source_flags(registry.client.options, timeline)
        # Encryption hides when the deletion of a namespace or CRD began, so name no revision for it.
        if not (subject.encryption_key and subject.place.is_container):
            flags.append(f"--deleted-at={group.cause.began}")
        command = kube_command(registry, "undelete", *subject.place.arguments, *flags)
    dependents = Counter(other.kind for other in group.others if not is_bookkeeping(other))
    return _Row(group.cause, dependents, state, command)


def _table(rows: Sequence[_Row], *, has_times: bool) -> str:
    def cells(row: _Row) -> list[str]:
        place = row.deletion.subject.place
        time = [_time(row.deletion) or UNKNOWN] if has_times else []
        names = place.namespace or UNKNOWN, place.arguments[0], row.state, _dependents_text(row.dependents)
        return [str(row.deletion.revision), *time, *map(printable, names)]

    headings = ["revision", *(["time"] if has_times else []), "namespace", "object", "state", "with it"]
    return columns_text(headings, list(map(cells, rows)))


def _dependents_text(counts: Counter[str]) -> str:
    largest = counts.most_common(KINDS_MAX)
    rest = counts.total() - sum(count for _, count in largest)
    return (
        ", ".join(f"{count:,} {kind}" for kind, count in (*largest, ("of other kinds", rest)) if count)
        or UNKNOWN
    )


def _time(deletion: Deletion) -> str | None:
    return time_text(deletion.time_ns) if deletion.time_ns else None


def _footer(
    registry: Registry[CommandClient], rows: Sequence[_Row], found: Findings, *, is_limited: bool
) -> Iterator[str]:
    yield ""
    if not registry.client.options.is_set("all"):
        yield "Routine deletions are hidden; --all shows them."
    yield f"The history begins after revision {found.begins_after}."
    yield from map(printable, found.notes)
    if not found.timeline:
        yield "If the cluster has a backup, --from-backup adds times and compacted deletions."
        if "from-snapshot" not in registry.client.options.given:
            yield "--from-snapshot lists the deletions in a snapshot that was saved before the compaction."
    yield from _span_hint(registry, rows, found.timeline, is_limited=is_limited)
    if row := next(filter(_can_return, rows), None):
        yield printable(f"To bring back {row.deletion.subject.place}:")
        yield f"  {row.command}"


def _can_return(row: _Row) -> bool:
    takes_contents = row.state == "replaced" and row.deletion.subject.place.is_container
    return bool(row.command) and (row.state == "deleted" or takes_contents)


def _span_hint(
    registry: Registry[CommandClient], rows: Sequence[_Row], timeline: str, *, is_limited: bool
) -> Iterator[str]:
    revisions = [
        row.deletion.revision
        for row in rows
        if (_can_return(row) or row.state == "terminating") and not is_routine(row.deletion.subject)
    ]
    if is_limited:
        yield "There may be older deletions; --limit=0 shows all, and the command that brings back several."
    elif revisions:
        options = registry.client.options
        namespace = options.text("namespace")
        words = f"--revisions={min(revisions)}-{max(revisions)}", *(("-n", namespace) if namespace else ())
        yield "To preview the return of all these rows (narrow the span if some were deleted on purpose):"
        yield "  " + kube_command(registry, "undelete", *words, *source_flags(options, timeline), "--dry-run")


def _json(rows: Sequence[_Row], found: Findings, *, is_limited: bool) -> str:
    deletions = [
        {
            "revision": row.deletion.revision,
            "time": _time(row.deletion),
            **row.deletion.subject.json_fields(),
            "dependents": dict(row.dependents.most_common()),
            "state": row.state,
            "command": row.command,
        }
        for row in rows
    ]
    fields = {
        "revision": found.revision,
        "begins_after": found.begins_after,
        "limited": is_limited,
        "timeline": found.timeline or None,
        "notes": found.notes,
        "deletions": deletions,
    }
    return json_text(fields) + "\n"
