"""Prints a history as a table or as JSON. Text from the cluster or the archive is escaped."""

from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final

from etcdpy.commands.commandline.go_text import json_text
from etcdpy.commands.ctl.changes.diff import diff_lines, json_diff_lines, text_lines
from etcdpy.commands.ctl.kube.in_history import metadata_lines, read_metadata
from etcdpy.commands.ctl.printer import Printer, write
from etcdpy.foundation.escaping import printable
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.state.usage.labels import hex_label, key_label
from etcdpy.tools.history.cluster import UNCONFIRMED
lazy from etcdpy.operations.backup.catalog import time_text
lazy from etcdpy.operations.invocation.options import Options
lazy from etcdpy.tools.history.changes import Change, Findings, Gap

UNKNOWN: Final = "-"
_TEXTS_PER_WRITE: Final = 64


def show_history(printer: Printer, found: Findings, options: Options, *, is_limited: bool) -> None:
    """Print the rows, the notes and the undo command."""
    if printer.format == "json":
        texts = _json(found, options, is_limited=is_limited)
    else:
        lines = _lines(found, options, hex_label if printer.hex else key_label, is_limited=is_limited)
        texts = (f"{line}\n" for line in lines)
    while text := "".join(islice(texts, _TEXTS_PER_WRITE)):
        write(text)


def check_complete(found: Findings) -> None:
    """Raise CommandError if changes may be missing from the list. Call it after the output."""
    if missing := [f"{gap.first} to {gap.last}" for gap in found.gaps if gap.is_missing]:
        raise CommandError(f"the list is incomplete, because revisions {', '.join(missing)} are missing")
    if UNCONFIRMED in found.notes:
        raise CommandError("the list may be incomplete; ask a member of etcdpy, or of etcd 3.5.13 or later")


def _lines(
    found: Findings, options: Options, label: Callable[[bytes], str], *, is_limited: bool
) -> Iterator[str]:
    yield from _table(found, options, label) if found.changes else ["No changes were found."]
    yield ""
    if any(change.author and change.author.is_approximate for change in found.changes):
        yield "Times with ~ are approximate: the member was catching up, or a clock was wrong."
    if is_limited:
        yield "There may be older changes; --limit=0 shows all."
    yield from map(printable, map(gap_text, found.gaps))
    if found.begins_after <= 1:
        yield "The history begins at revision 1."
    elif found.timeline:
        yield f"The history begins after revision {found.begins_after}."
    else:
        yield f"The history begins after revision {found.begins_after}, the last compaction."
    yield from map(printable, found.notes)
    if not found.timeline:
        yield "If the cluster has a backup, --from-backup adds times, users and compacted changes."
    if found.undelete_command is not None:
        yield "To bring back this Kubernetes object, with all that went with it:"
        yield f"  {found.undelete_command}"
    elif found.revert_command is not None:
        yield f"To undo revision {found.changes[0].revision}:"
        yield f"  {found.revert_command}"


def _table(found: Findings, options: Options, label: Callable[[bytes], str]) -> Iterator[str]:
    def cells(change: Change) -> list[str]:
        return [str(change.revision), *(_author_cells(change) if found.timeline else ()), _kind_text(change)]

    headings = ["REVISION", *(("TIME", "USER", "MEMBER") if found.timeline else ()), "CHANGE"]
    widths = list(map(len, headings))
    for change in found.changes:
        widths = list(map(max, widths, map(len, cells(change)), strict=False))
    yield "  ".join([*map(str.ljust, headings, widths, strict=False), "KEY"])
    for change in found.changes:
        keys = label(change.key)
        if change.last_key is not None:
            keys = f"{change.count:,} keys, from {keys} to {label(change.last_key)}"
        yield "  ".join([*map(str.ljust, cells(change), widths, strict=False), keys])
        yield from (f"{'':{widths[0]}}  {line}" for line in _details(change, options, label))


def _details(change: Change, options: Options, label: Callable[[bytes], str]) -> Iterator[str]:
    """Yield the lines below a row. Each begins with a mark, so that no value can imitate other output."""
    shown = change.value if change.is_put else change.previous
    if label is not hex_label and shown and (metadata := metadata_lines(change.key, shown)):
        yield from metadata
        # Show a Kubernetes value only if it is JSON, as protobuf is unreadable, and never show a Secret.
        if not shown.startswith(b"{") or read_metadata(change.key, shown)["kind"] == "Secret":
            return
    if change.value is not None and options.is_set("values"):
        lines = None if label is hex_label else text_lines(change.value)
        if lines is None or b"\n" not in change.value:
            yield f"value: {label(change.value) if lines is None else lines[0]}"
        else:
            yield "value:"
            yield from (f"| {line}" for line in lines)
    if options.is_set("diff") and change.count == 1:
        yield from (
            ["the same value"]
            if change.previous == change.value
            else diff_lines(change.previous, change.value)
        )


def _author_cells(change: Change) -> list[str]:
    author = change.author
    if author is None:
        return [UNKNOWN] * 3
    time = ("~" if author.is_approximate else "") + time_text(author.time_ns)
    return [time, printable(author.user) or UNKNOWN, printable(author.member) or UNKNOWN]


def _kind(change: Change) -> str:
    author = change.author
    if author is None or not author.is_revocation:
        return "put" if change.is_put else "delete"
    return "expire-or-revoke" if author.may_be_expiry else "revoke"


def _kind_text(change: Change) -> str:
    author = change.author
    if author is None or not author.is_revocation:
        return _kind(change)
    if not author.may_be_expiry:
        return "lease revoked"
    return f"lease expired or revoked by {author.user}" if author.user else "lease expired or revoked"


def gap_text(gap: Gap) -> str:
    revisions = f"revisions {gap.first} to {gap.last}"
    if gap.is_missing:
        return f"Warning: the history has a gap. Neither archive nor cluster has {revisions}: {gap.reason}."
    return f"The archive lacks {revisions}, so their changes have no time or user: {gap.reason}."


def _json(found: Findings, options: Options, *, is_limited: bool) -> Iterator[str]:
    """Yield one object in pieces. `limited` says that `--limit` was reached; `Findings` explains the rest."""
    gaps = [
        {
            "first_revision": gap.first,
            "last_revision": gap.last,
            "missing": gap.is_missing,
            "reason": gap.reason,
        }
        for gap in found.gaps
    ]
    head = {
        "revision": found.revision,
        "begins_after": found.begins_after,
        "limited": is_limited,
        "timeline": found.timeline or None,
        "gaps": gaps,
        "notes": found.notes,
        "command": found.command,
        "revert_command": found.revert_command,
        "undelete_command": found.undelete_command,
    }
    yield json_text(head).removesuffix("}") + ',"changes":['
    for position, change in enumerate(found.changes):
        yield ("," if position else "") + json_text(_fields(change, options))
    yield "]}\n"


def _fields(change: Change, options: Options) -> dict[str, object]:
    fields: dict[str, object] = {
        "revision": change.revision,
        "kind": _kind(change),
        "key": change.key,
        "count": change.count,
    }
    if change.last_key is not None:
        fields["last_key"] = change.last_key
    if change.value is not None and options.is_set("values"):
        fields["value"] = change.value
    if options.is_set("diff") and change.count == 1:
        fields["diff"] = json_diff_lines(change.previous, change.value)
    if metadata := read_metadata(change.key, change.value if change.is_put else change.previous):
        fields["object"] = metadata
    if (author := change.author) is not None:
        fields["time"] = time_text(author.time_ns)
        fields["approximate"] = author.is_approximate
        fields["user"] = author.user or None
        fields["member"] = author.member or None
    return fields
