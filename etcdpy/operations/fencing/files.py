"""The files of fencing. Each is JSON with a checksum, and a damaged one counts as missing.

Earlier releases ignore them, and may replace the data beside them. So the record names its cluster.
"""

import json
import zlib
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final, NamedTuple
lazy from pathlib import Path

from etcdpy.foundation.paths import is_present, read_file
from etcdpy.operations.fencing import codec
from etcdpy.operations.fencing.records import UNKNOWN_HISTORY, Exemptions, LogTail
from etcdpy.server.startup.fence import EXEMPTIONS_NAME, RECORD_NAME
from etcdpy.server.startup.unfinished_recovery import RESUME_NAME
from etcdpy.storage import wal
lazy from etcdpy.operations.fencing.records import Record
lazy from etcdpy.server.startup.bootstrap import Layout

# This is in the data directory itself, because `recover` exchanges the member's files after writing it.
SET_ASIDE_NAME: Final = "set-aside"


class Notes(NamedTuple):
    """The record of a recovery, and the unread writes in each copy that this member has set aside."""

    record: Record
    unread: Mapping[str, int] = {}


class SetAside(NamedTuple):
    """The end of the log that was set aside, and the name of that copy. Both may be empty.

    Attributes:
        source_logs: see `rule.count_set_aside`.
        cluster_id: if the member has set its data aside by itself, the cluster that it has chosen to join.
    """

    tail: LogTail
    kept_name: str
    source_logs: tuple[LogTail, ...] = ()
    cluster_id: int = 0


def read_notes(wal_dir: Path, cluster_id: int) -> Notes | None:
    def decode(fields: codec.Fields) -> Notes | None:
        notes = Notes(codec.decode_record(fields["record"]), dict(fields.get("unread", ())))
        return notes if fields["cluster_id"] == cluster_id else None

    return _read(wal_dir / RECORD_NAME, decode)


def write_notes(files: wal.Files, wal_dir: Path, cluster_id: int, notes: Notes) -> None:
    """Store the notes durably. Raises OSError."""
    fields = {"cluster_id": cluster_id, "record": codec.encode(notes.record), "unread": notes.unread}
    wal.replace_file(files, wal_dir / RECORD_NAME, _encode(fields))


def read_exemptions(wal_dir: Path) -> Exemptions:
    def decode(fields: codec.Fields) -> Exemptions:
        outlived, overruled = (frozenset(map(int, fields[name])) for name in ("outlived", "overruled"))
        return Exemptions(outlived, overruled, bool(fields.get("is_overruling")))

    return _read(wal_dir / EXEMPTIONS_NAME, decode) or Exemptions()


def write_exemptions(files: wal.Files, wal_dir: Path, exemptions: Exemptions) -> Path:
    """Store the exemptions durably. Raises OSError."""
    path = wal_dir / EXEMPTIONS_NAME
    fields = {name: codec.encode(value) for name, value in exemptions._asdict().items()}
    wal.replace_file(files, path, _encode(fields))
    return path


def is_set_aside(layout: Layout) -> bool:
    """Return whether `recover --set-aside` has left its mark, which forbids bootstrapping."""
    return is_present(layout.data_dir / SET_ASIDE_NAME)


def read_set_aside(layout: Layout) -> SetAside:
    def decode(fields: codec.Fields) -> SetAside:
        source_logs = tuple(map(codec.decode_tail, fields.get("source_logs", ())))
        return SetAside(codec.decode_tail(fields), str(fields["kept"]), source_logs, fields.get("join", 0))

    return _read(layout.data_dir / SET_ASIDE_NAME, decode) or SetAside(LogTail(UNKNOWN_HISTORY), "")


def write_set_aside(layout: Layout, mark: SetAside) -> Path:
    path = layout.data_dir / SET_ASIDE_NAME
    fields = codec.encode(mark.tail) | {"kept": mark.kept_name, "source_logs": codec.encode(mark.source_logs)}
    wal.replace_file(wal.RealFiles(), path, _encode(fields | {"join": mark.cluster_id}))
    return path


def remove_set_aside(files: wal.Files, layout: Layout) -> None:
    for name in (RESUME_NAME, SET_ASIDE_NAME):
        wal.remove_file(files, layout.data_dir / name)


def _encode(fields: codec.Fields) -> bytes:
    text = json.dumps(fields).encode()
    return b"%b %08x\n" % (text, zlib.crc32(text))


def _read[T](path: Path, decode: Callable[[codec.Fields], T | None]) -> T | None:
    with suppress(FileNotFoundError, NotADirectoryError, ValueError), codec.as_value_error():
        text, _, checksum = read_file(path).rstrip().rpartition(b" ")
        if int(checksum, 16) == zlib.crc32(text):
            return decode(json.loads(text))
    return None
