"""The files of fencing. Each is JSON with a checksum, and a damaged one counts as missing.

Earlier releases ignore them, and may replace the data beside them. So each names its cluster.
"""

from __future__ import annotations

import json
import os
import zlib
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar

from etcdpy.operations.fencing import codec
from etcdpy.server.startup.fence import LAST_WRITE_NAME, RECORD_NAME
from etcdpy.server.startup.unfinished_recovery import RESUME_NAME
from etcdpy.storage import wal

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from pathlib import Path

    from etcdpy.operations.fencing.sides import Activity, History, LogTail, Record
    from etcdpy.server.startup.bootstrap import Layout

T = TypeVar("T")

# These two are in the data directory itself, because `recover` exchanges the member's files after it has
# written them.
SET_ASIDE_NAME: Final = "set-aside"
WENT_BACK_NAME: Final = "went-back"
# A disk replaces one sector atomically.
_SECTOR_BYTES: Final = 512


class LeftOut(NamedTuple):
    """The number of writes that an old member may have and this cluster lacks, and when it said so."""

    writes: int
    time: float


@dataclass(frozen=True, slots=True)
class Notes:
    """The record of a recovery, and what the member has since learned from old members.

    Attributes:
        witnessed: see `Side`.
        left_out: by the name of the old member.
    """

    record: Record
    witnessed: Mapping[History, Activity] = field(default_factory=dict)
    left_out: Mapping[str, LeftOut] = field(default_factory=dict)


def read_notes(wal_dir: Path, cluster_id: int) -> Notes | None:
    def decode(fields: codec.Fields) -> Notes | None:
        if fields["cluster_id"] != cluster_id:
            return None
        return Notes(
            codec.decode_record(fields["record"], 0),
            codec.decode_witnessed(fields["witnessed"], 0),
            {name: LeftOut(*values) for name, values in fields["left_out"].items()},
        )

    return _read(wal_dir / RECORD_NAME, decode)


def write_notes(files: wal.Files, wal_dir: Path, cluster_id: int, notes: Notes) -> None:
    """Store the notes durably. Raises OSError."""
    fields = {
        "cluster_id": cluster_id,
        "record": codec.encode_record(notes.record, 0),
        "witnessed": codec.encode_witnessed(notes.witnessed, 0),
        "left_out": notes.left_out,
    }
    wal.replace_file(files, wal_dir / RECORD_NAME, _encode(fields))


def read_activity(wal_dir: Path, history: History) -> Activity | None:
    def decode(fields: codec.Fields) -> Activity | None:
        is_own = codec.decode_history(fields["history"]).matches(history)
        return codec.decode_activity(fields, 0) if is_own else None

    return _read(wal_dir / LAST_WRITE_NAME, decode)


def write_activity(wal_dir: Path, history: History, activity: Activity) -> None:
    """Overwrite the file in place, without a sync. Raises OSError.

    A rename would add to the file system's journal, for which the log's next sync has to wait.
    """
    fields = {"history": codec.encode_history(history), **codec.encode_activity(activity, 0)}
    descriptor = os.open(wal_dir / LAST_WRITE_NAME, os.O_WRONLY | os.O_CREAT, 0o600)
    try:
        os.pwrite(descriptor, _encode(fields).ljust(_SECTOR_BYTES), 0)
    finally:
        os.close(descriptor)


def read_append_time(wal_dir: Path) -> float:
    """Return when the log was last changed, or 0. Call this before the log is opened."""
    with suppress(OSError, ValueError):
        return max(wal_dir.glob("*.wal")).stat().st_mtime
    return 0.0


def is_set_aside(layout: Layout) -> bool:
    """Return whether `recover --set-aside` has left its mark, which forbids bootstrapping."""
    return os.path.exists(layout.data_dir / SET_ASIDE_NAME)


def read_set_aside(layout: Layout) -> LogTail | None:
    return _read(layout.data_dir / SET_ASIDE_NAME, codec.decode_tail)


def read_kept_name(layout: Layout) -> str:
    """Return the name of the copy that `recover --set-aside` has made, or an empty text."""
    return _read(layout.data_dir / SET_ASIDE_NAME, lambda fields: str(fields["kept"])) or ""


def write_set_aside(layout: Layout, tail: LogTail, kept_name: str) -> Path:
    path = layout.data_dir / SET_ASIDE_NAME
    wal.replace_file(wal.RealFiles(), path, _encode(codec.encode_tail(tail) | {"kept": kept_name}))
    return path


def remove_set_aside(files: wal.Files, layout: Layout) -> None:
    for name in (RESUME_NAME, SET_ASIDE_NAME):
        wal.remove_file(files, layout.data_dir / name)


def read_went_back(layout: Layout, cluster_id: int) -> float | None:
    def decode(fields: codec.Fields) -> float | None:
        return codec.decode_time(fields["time"], 0) if fields["cluster_id"] == cluster_id else None

    return _read(layout.data_dir / WENT_BACK_NAME, decode)


def write_went_back(layout: Layout, cluster_id: int, time: float) -> Path:
    path = layout.data_dir / WENT_BACK_NAME
    wal.replace_file(wal.RealFiles(), path, _encode({"cluster_id": cluster_id, "time": time}))
    return path


def _encode(fields: codec.Fields) -> bytes:
    text = json.dumps(fields).encode()
    return b"%b %08x\n" % (text, zlib.crc32(text))


def _read(path: Path, decode: Callable[[codec.Fields], T | None]) -> T | None:
    with suppress(OSError, ValueError), codec.as_value_error():
        text, _, checksum = path.read_bytes().rstrip().rpartition(b" ")
        if int(checksum, 16) == zlib.crc32(text):
            return decode(json.loads(text))
    return None
