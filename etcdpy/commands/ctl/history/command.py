"""Runs `history`: validates the command line, reads the changes, and builds the command that undoes one."""

from __future__ import annotations

import sys
from contextlib import closing, suppress
from typing import TYPE_CHECKING

from etcdpy.client.errors import CompactedError
from etcdpy.commands.ctl.changes.history import History
from etcdpy.commands.ctl.client import command_errors, open_client
from etcdpy.commands.ctl.history.cluster import ClusterChanges
from etcdpy.commands.ctl.history.report import show_history
from etcdpy.commands.ctl.rollback.request import Target, check_selection, continuing_command

if TYPE_CHECKING:
    from collections.abc import Sequence

    from etcdpy.commands.commandline.parser import Options
    from etcdpy.commands.ctl.history.changes import Findings


def history(arguments: Sequence[str], options: Options) -> None:
    """Print the changes of the selected keys, newest first."""
    problems = [(options.number("limit") < 0, "--limit must not be negative; 0 shows all changes")]
    selection = check_selection("history", arguments, options, "since", problems)
    limit = min(options.number("limit") or sys.maxsize, sys.maxsize)
    with closing(open_client(options)) as client, command_errors():
        client.printer.require_format("simple", "json")
        past = History(client, selection)
        cluster = ClusterChanges(past, with_values=options.is_set("values"))
        if "from-backup" in options.given:
            found = _read_archive(past, cluster, options, limit)
        else:
            found = cluster.read(limit)
        is_limited = len(found.changes) == limit
        if not (selection.is_prefix or is_limited or "since" in options.given):
            _note_earlier_put(cluster, found)
        command = _undo_command(past, cluster, found, options)
        show_history(client.printer, found, command, is_limited=is_limited)


def _read_archive(past: History, cluster: ClusterChanges, options: Options, limit: int) -> Findings:
    from etcdpy.commands.ctl.history.archive import search_archive
    from etcdpy.commands.ctl.rollback.archive import archive_errors
    from etcdpy.commands.time_flags import read_time

    with archive_errors():
        since_ns = read_time(options, "since") if "since" in options.given else 0
        return search_archive(past, cluster, options, limit, since_ns)


def _note_earlier_put(cluster: ClusterChanges, found: Findings) -> None:
    """Name the key's last write before the history begins. A compaction keeps that version."""
    with suppress(CompactedError):
        if revision := cluster.last_put(found.begins_after):
            found.notes.append(f"The key's last write before the history was at revision {revision}.")


def _undo_command(past: History, cluster: ClusterChanges, found: Findings, options: Options) -> str | None:
    """Return the command that undoes the newest revision and nothing else. Add a note if there is none."""
    if not found.changes:
        return None
    change = found.changes[0]
    refusal = f"No command can undo only revision {change.revision}"
    needs_archive = not past.has(change.revision - 1)
    if needs_archive and change.author is None:
        found.notes.append(f"{refusal}: the revision before it is compacted.")
        return None
    unchanged_since = _find_baseline(past, cluster, found)
    if unchanged_since is None:
        found.notes.append(f"{refusal}: later revisions are compacted, and may have changed the keys again.")
        return None
    if change.author is not None and change.author.is_revocation:
        found.notes.append("`rollback` skips keys that had a lease.")
    target = Target(change.revision - 1, found.timeline if needs_archive else "")
    return continuing_command(options, past.selection, target, unchanged_since)


def _find_baseline(past: History, cluster: ClusterChanges, found: Findings) -> int | None:
    """Return a revision for `--unchanged-since`, which `rollback` must be able to read from the cluster.

    If the newest change is compacted, use a later revision at which the keys are known to be the same.
    """
    revision = found.changes[0].revision
    if past.has(revision):
        return revision
    if not any(gap.is_missing and gap.last > revision for gap in found.gaps) and past.has(found.revision):
        return found.revision
    current = past.header().revision
    with suppress(CompactedError):
        if not past.selection.is_prefix and cluster.last_put(current) == revision:
            return current
    return None
