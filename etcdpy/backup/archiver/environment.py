"""What the parts of the archiver share: the member, the archive, and the means to reach both."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol

from etcdpy import __version__
from etcdpy.backup.errors import BackupError

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.backup.archive import Archive
    from etcdpy.backup.archiver.survey import Survey
    from etcdpy.backup.format import BaseManifest, SegmentHeader
    from etcdpy.raft.messages import Snapshot
    from etcdpy.server.disk.log_writer import RaftStorage
    from etcdpy.server.member import Member
    from etcdpy.server.platform import Platform, Worker

MIB = 1 << 20


@dataclass(frozen=True, slots=True)
class Limits:
    """Sizes and times that no flag changes. The simulator makes them small.

    Attributes:
        segment_bytes: a backlog of this size is uploaded at once.
        memory_bytes_max: of the backlog. Older entries are read from the write-ahead log again.
        notes_max: marks that are kept across a restart; enough for all files that the log holds.
        log_bytes_min: the entries since the last base must be so large before their size causes a new one.
        check_s: the time between two checks of the archive, and between two comparisons of all timelines.
        read_requests_max, read_bytes_max: how much of the files' contents one check reads.
    """

    segment_bytes: int = 4 * MIB
    memory_bytes_max: int = 32 * MIB
    notes_max: int = 2048
    log_bytes_min: int = 256 * MIB
    check_s: float = 3600.0
    read_requests_max: int = 1000
    read_bytes_max: int = 256 * MIB


class BaseReader(Protocol):
    """A database in etcd's format, without its digest. `server.snapshots.SnapshotReader` implements it."""

    head: Snapshot
    revision: int
    size_bytes: int

    def read(self, size: int, /) -> bytes: ...

    def close(self) -> None: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Environment:
    """The surroundings of one member's archiver.

    Attributes:
        worker: runs the jobs that block. Several run at once, and one may never end.
        open_snapshot: opens a snapshot of at least everything applied so far, with the data of the v2 store.
        check_room: blocks, and raises StoreError if so many bytes must not be written to the archive.
        raises_bugs: an unexpected error is raised, for the simulator. Otherwise it ends only the backup.
    """

    member: Member
    storage: RaftStorage
    platform: Platform
    archive: Archive
    worker: Worker
    open_snapshot: Callable[[Callable[[BaseReader | None, Exception | None], None]], None]
    check_room: Callable[[int], None] = lambda size: None
    limits: Limits = Limits()
    release: str = __version__
    raises_bugs: bool = False

    @property
    def interval_s(self) -> float:
        return self.member.config.backup_interval_s

    def check_encryption(self, survey: Survey) -> None:
        """Raise BackupError if this member would add plain files to an encrypted timeline."""
        if survey.is_encrypted and not self.archive.recipients:
            raise BackupError("the archive is encrypted: set --backup-recipient, or use another --backup-url")

    def has_settings_of(self, file: SegmentHeader | BaseManifest) -> bool:
        """Return whether this member replays entries like the writer of a file, and encrypts for its keys."""
        own = (self.release, self.member.config.lease_ttl_min_s, self.archive.recipients.names)
        return own == (file.release, file.lease_ttl_min_s, file.recipients)
