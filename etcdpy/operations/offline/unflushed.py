"""Detects that the database file of a killed member lacks writes that its log has."""

import os
from pathlib import Path

from google.protobuf.message import DecodeError

from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.offline.data_directory import resolve_layout
from etcdpy.operations.offline.log_lines import log_warning
from etcdpy.operations.offline.stopped_member import read_member
from etcdpy.storage import wal

UNCHECKED = "its log cannot be read, and may have writes that the database lacks"
GIVE_UP = "To give them up, use a copy of the file"
UNFLUSHED = (
    "this database lacks writes that its log has; to keep them, start a member on the data directory, "
    "or give that directory to `etcdpyutl recover`, or to `etcdpyutl import` if it is etcd's"
)
PACKED = (
    "this file has a member's log, which may have writes that its database lacks. Unpack it, and give the "
    "directory to `etcdpyutl recover`, or to `etcdpyutl import` if it is etcd's"
)


def check_against_log(path: Path, consistent_index: int, *, needs_all_writes: bool) -> None:
    """Warn if `path` is the database in a data directory whose log has requests after `consistent_index`.

    Args:
        needs_all_writes: raise CommandError instead.
    """
    path = Path(os.path.abspath(path))
    try:
        layout = resolve_layout(str(path.parent.parent.parent), "")
        if layout.backend != path:
            return
        entries = read_member(layout).entries
    except CommandError:  # the log is elsewhere
        return
    except (DecodeError, wal.WalError, OSError) as error:
        if needs_all_writes:
            raise CommandError(f"{path}: {UNCHECKED} ({error}). {GIVE_UP}") from error
        log_warning(UNCHECKED, path=path, error=str(error))
        return
    missing = sum(entry.Index > consistent_index and bool(entry.Data) for entry in entries)
    if missing and needs_all_writes:
        raise CommandError(f"{path}: {UNFLUSHED}. {GIVE_UP}")
    if missing:
        log_warning(UNFLUSHED, path=path, missing_entries=missing)
