"""The archiver's state that survives a restart: its timeline, and the marks of unarchived entries.

The write-ahead log has these entries, but not their revisions or times. The notes are stored in the bucket
`identity`, which is excluded from snapshots and hashes and is flushed together with the applied index.
"""

import json
import math
from struct import Struct
from typing import NamedTuple

from etcdpy.foundation.durations import duration_text
from etcdpy.operations.backup.format import Mark, Timeline
from etcdpy.server.report.backup_settings import PLACE_KEY, SETTINGS_KEY, Origin, Settings
from etcdpy.storage.backend import Bucket
lazy from etcdpy.server.member.member import Member

SOURCE_KEY = b"backup_source"
_BASE_KEY = b"backup_base"
_MARK_PREFIX = b"backup_mark/"
_MARKS_END = b"backup_mark0"
_PLACE = Struct(">16sqQ")
_MARK = Struct(">QQq?")


class Place(NamedTuple):
    """A timeline of this member's history, and the index up to which it is known to be archived."""

    timeline_id: str
    created_ns: int
    archived_index: int

    @classmethod
    def decode(cls, stored: bytes) -> Place | None:
        if len(stored) != _PLACE.size:
            return None
        name, created_ns, index = _PLACE.unpack(stored)
        return cls(name.decode(errors="replace"), created_ns, index)

    def is_in(self, timeline: Timeline) -> bool:
        """Return whether this place is in `timeline`. Compares creation times too: release 0.1 reuses ids."""
        return (self.timeline_id, self.created_ns) == (timeline.id, timeline.created_ns)


class SourceCluster(NamedTuple):
    """What a restore knew about the cluster whose data it took. That cluster may still be in use.

    Attributes:
        archived: the highest revision of each timeline that the restore has read.
        was_in_use: the member has found that it runs beside that cluster.
        is_rewound: unused. A member of 0.11.0 ignores a note without it, and would upload a drill's writes.
    """

    peer_urls: list[str]
    archived: dict[str, int]
    was_in_use: bool = False
    is_rewound: bool = False

    @classmethod
    def decode(cls, stored: bytes) -> SourceCluster | None:
        try:
            return cls(**json.loads(stored))
        except ValueError, TypeError:
            return None

    def encode(self) -> bytes:
        return json.dumps(self._asdict()).encode()


class Notes:
    """The archiver's persistent state. Assign to the attributes; `save` writes what has changed.

    Attributes:
        base_index: index of the newest base seen in the timeline of `place`; 0 if there is none.
        marks: in ascending order.
    """

    def __init__(self, member: Member) -> None:
        self._member = member
        backend = member.state.backend
        self._backend = backend
        self.place = Place.decode(backend.get(Bucket.IDENTITY, PLACE_KEY) or b"")
        rows = backend.items(Bucket.IDENTITY, _MARK_PREFIX, _MARKS_END)
        self.marks = [Mark(*_MARK.unpack(value)) for _, value in rows if len(value) == _MARK.size]
        self._saved_place = self.place
        self._saved_marks = list(self.marks)
        self.base_index = int.from_bytes(backend.get(Bucket.IDENTITY, _BASE_KEY) or b"")
        self._saved_base_index = self.base_index
        self.origin = Origin.read(backend)
        self.source = SourceCluster.decode(backend.get(Bucket.IDENTITY, SOURCE_KEY) or b"")
        self._saved_source = self.source
        self._saved_settings = Settings.read(backend)
        self.settings = self._saved_settings.updated(member.config)

    @property
    def retention_s(self) -> int:
        """The retention in use, rounded up to whole seconds and capped to fit the archive format."""
        return math.ceil(min(self.settings.retention_s, 1 << 62))

    def inherit_retention(self, retention_s: int) -> None:
        """Adopt the archive's retention if it is longer, unless `--backup-retention` is set."""
        member = self._member
        if retention_s > self.settings.retention_s and not member.config.is_set("backup-retention"):
            self.settings = self.settings._replace(retention_s=retention_s)
            member.log.warn(
                "--backup-retention is not set, so the archive's longer retention stays in use; set the flag",
                retention=duration_text(retention_s),
            )

    def save(self) -> None:
        state = self._member.state
        backend = state.backend
        if state.applier.is_busy or backend.lack_of_room is not None:
            return
        if backend is not self._backend:  # a database from another member has no notes
            self._backend = backend
            self._saved_place = None
            self._saved_source = None
            self._saved_marks = []
            self._saved_settings = Settings()
            self._saved_base_index = 0
        if self.base_index != self._saved_base_index:
            self._saved_base_index = self.base_index
            backend.put(Bucket.IDENTITY, _BASE_KEY, self.base_index.to_bytes(8))
        if self.settings != self._saved_settings:
            self._saved_settings = self.settings
            backend.put(Bucket.IDENTITY, SETTINGS_KEY, self.settings.encode())
        if self.source is not None and self.source != self._saved_source:
            self._saved_source = self.source
            backend.put(Bucket.IDENTITY, SOURCE_KEY, self.source.encode())
        if self.place is not None and self.place != self._saved_place:
            name, created_ns, index = self.place
            self._saved_place = self.place
            backend.put(Bucket.IDENTITY, PLACE_KEY, _PLACE.pack(name.encode(), created_ns, index))
        if self.marks != self._saved_marks:
            saved = set(self._saved_marks)
            wanted = set(self.marks)
            for mark in sorted(saved - wanted):
                backend.delete(Bucket.IDENTITY, _key(mark))
            for mark in sorted(wanted - saved):
                backend.put(Bucket.IDENTITY, _key(mark), _MARK.pack(*mark))
            self._saved_marks = list(self.marks)


def _key(mark: Mark) -> bytes:
    return _MARK_PREFIX + mark.index.to_bytes(8, "big")
