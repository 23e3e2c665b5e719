"""Runs `history`: validates the command line, reads the changes, and builds the command that undoes one."""

import sys
from collections.abc import Sequence
from contextlib import closing, suppress

from etcdpy.client.errors import CompactedError
from etcdpy.commands.ctl.changes.suggestions import archive_flags, revert_command
from etcdpy.commands.ctl.client import command_errors, open_quiet_client
from etcdpy.commands.ctl.history.report import check_complete, show_history
from etcdpy.commands.ctl.kube.in_history import add_advice
from etcdpy.commands.ctl.rollback.request import Target, check_selection, continuing_command
from etcdpy.tools.history.cluster import ClusterChanges
from etcdpy.tools.history.keys import History
lazy from etcdpy.commands.commandline.archive_flags import read_time
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.commands.ctl.history.archive import ArchiveSearch
lazy from etcdpy.commands.ctl.rollback.archive import archive_errors
lazy from etcdpy.operations.invocation.options import Options
lazy from etcdpy.tools.history.changes import Findings


def history(arguments: Sequence[str], options: Options) -> None:
    """Print the changes of the selected keys, newest first."""
    problems = [(options.number("limit") < 0, "--limit must not be negative; 0 shows all changes")]
    selection = check_selection("history", arguments, options, "since", problems)
    limit = min(options.number("limit") or sys.maxsize, sys.maxsize)
    with closing(open_quiet_client(options)) as client, command_errors():
        client.printer.require_format("simple", "json")
        past = History(client, selection)
        cluster = ClusterChanges(
            past, with_values=options.is_set("values"), with_diffs=options.is_set("diff")
        )
        if "from-backup" in options.given:
            found = _read_archive(past, cluster, options, limit)
        else:
            found = cluster.read(limit)
        is_limited = len(found.changes) == limit
        if not (selection.is_prefix or is_limited or "since" in options.given):
            _note_earlier_put(cluster, found)
        found.notes += selection.prefix_hints(has_findings=bool(found.changes))
        if found.changes:
            _add_undo_commands(past, cluster, found, options)
            add_advice(past, found)
        show_history(client.printer, found, options, is_limited=is_limited)
        check_complete(found)


def _read_archive(past: History, cluster: ClusterChanges, options: Options, limit: int) -> Findings:
    with archive_errors():
        since_ns = read_time(options, "since") if "since" in options.given else 0
        return ArchiveSearch(past, cluster, options, limit, since_ns).run()


def _note_earlier_put(cluster: ClusterChanges, found: Findings) -> None:
    """Name the key's last write before the history begins. A compaction keeps that version."""
    with suppress(CompactedError):
        if revision := cluster.last_put(found.begins_after):
            found.notes.append(f"The key's last write before the history was at revision {revision}.")


def _add_undo_commands(
    past: History[CommandClient], cluster: ClusterChanges, found: Findings, options: Options
) -> None:
    """Add the commands that undo the newest revision and nothing else, or a note if there are none."""
    revision = found.changes[0].revision
    author = found.changes[0].author
    needs_archive = not past.has(revision - 1)
    if needs_archive and author is None:
        found.notes.append(
            f"No command can undo only revision {revision}: the revision before it is compacted."
        )
        return
    if author is not None and author.is_revocation:
        found.notes.append("`rollback` cannot restore keys that had a lease.")
    target = Target(revision - 1, found.timeline if needs_archive else "")
    found.revert_command = revert_command(past, revision, revision, *archive_flags(options, target.timeline))
    if (unchanged_since := _find_baseline(past, cluster, found)) is not None:
        found.command = continuing_command(past.client.options, past.selection, target, unchanged_since)


def _find_baseline(past: History, cluster: ClusterChanges, found: Findings) -> int | None:
    """Return a revision for `--unchanged-since` that `rollback` can read from the cluster.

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
