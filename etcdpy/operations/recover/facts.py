"""What is known about a source of a recovery. Nothing here reads a file."""

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from itertools import takewhile
from typing import Final, NamedTuple

from etcdpy.operations.backup.archiver.entries import has_no_effect, is_login
from etcdpy.operations.backup.format import Anchor
from etcdpy.operations.fencing.records import DESCRIBED_ENTRIES_MAX, History, LogTail
from etcdpy.operations.fencing.writes import write_id
from etcdpy.raft import codec as raft_codec
from etcdpy.server.apply.requests import kind_of
from etcdpy.server.startup.bootstrap import BOOTSTRAP_TERM
lazy from etcdpy.raft.messages import Entry

# Logs are compared from this many entries before the commit index of each source. A request has a unique id,
# so two logs that share one also share all earlier entries.
COMPARED_ENTRIES: Final = 1000
_KEY_WRITES: Final = ("put", "delete_range", "txn")
# These requests do not count as writes, because the new cluster issues its own.
_CLUSTER_NOTES: Final = ("cluster_member_attr_set", "cluster_version_set")


class SourceKind(StrEnum):
    """Where the data of a source is stored. A description counts as a directory."""

    DIRECTORY = "directory"
    ARCHIVE = "archive"
    SNAPSHOT = "snapshot"


class Fingerprint(NamedTuple):
    """What is known about one log entry. A raft snapshot or a database records only its term.

    Attributes:
        content: a digest of its type and data. A login counts as empty, as in an archive.
        anchor: the digest by which an archive names an entry that it may not contain.
        is_request: whether it has a unique id.
        is_write: whether it may change what a recovery keeps.
        is_forced: whether `--force-new-cluster` has appended it.
        write_id: see `fencing.writes`.
    """

    term: int
    content: str = ""
    anchor: str = ""
    is_request: bool = False
    is_write: bool = True
    is_forced: bool = False
    write_id: int = 0

    @classmethod
    def of(cls, entry: Entry) -> Fingerprint:
        return cls._without_write_id(entry)._replace(write_id=write_id(entry))

    @classmethod
    def _without_write_id(cls, entry: Entry) -> Fingerprint:
        data = b"" if is_login(entry) else entry.data
        content = hashlib.sha256(bytes((entry.type,)) + data).hexdigest()[:16]
        if entry.type:
            has_id = bool(raft_codec.decode_conf_change(data).id)
            is_forced = entry.term > BOOTSTRAP_TERM and not has_id
            return cls(
                entry.term, content, Anchor.of(entry).digest, has_id, is_write=False, is_forced=is_forced
            )
        if not data:
            return cls(entry.term, content, is_write=False)
        kind = kind_of(data)
        is_write = kind in _KEY_WRITES or not (kind in _CLUSTER_NOTES or has_no_effect(entry))
        return cls(entry.term, content, Anchor.of(entry).digest, is_request=True, is_write=is_write)


@dataclass(frozen=True, slots=True)
class Facts:
    """One source. An id is 0 if it is unknown.

    Attributes:
        name: as on the command line.
        revision: the stored revision, or None if it cannot be read.
        pending_writes: the writes that only the log has. Each may add a revision.
        members: the ids of the cluster's members in a snapshot, or at the end of a directory's log.
        entries: by index; at least those in the `windows` of each source, as far as this one has them.
        committed: the last index that is known to be committed. Later entries may be acknowledged too.
        damage: the first finding.
        unbroken_from: despite the damage, the log has every entry from this index to `last_index`; or 0.
        continued_by: the directories whose logs provably continue this snapshot.
        archived_in: the timeline to which a described member has uploaded.
        is_described: whether it is only the description of a directory.
        is_verified: whether all of its data was checked for damage.
        is_end_unknown: whether it may have data that `entries` do not describe.
        is_unused: whether it is a member that has never received a request or a snapshot.
        has_disagreement: whether the member has recorded that its data differs from another member's.
        has_login: whether authentication is known to be on. An archive does not show that.
    """

    name: str
    kind: SourceKind
    revision: int | None = None
    pending_writes: int = 0
    cluster_id: int = 0
    history_id: int = 0
    timeline: str = ""
    member_id: int = 0
    members: frozenset[int] = frozenset()
    entries: Mapping[int, Fingerprint] = field(default_factory=dict)
    committed: int = 0
    damage: str = ""
    unbroken_from: int = 0
    continued_by: frozenset[str] = frozenset()
    archived_in: str = ""
    is_described: bool = False
    is_verified: bool = False
    is_end_unknown: bool = False
    is_unused: bool = False
    has_disagreement: bool = False
    has_login: bool = False

    @property
    def last_index(self) -> int:
        return max(self.committed, max(self.entries, default=0))

    @property
    def last_term(self) -> int:
        return self.entries[max(self.entries)].term if self.entries else 0

    @property
    def revision_max(self) -> int:
        return (self.revision or 0) + self.pending_writes

    @property
    def has_data(self) -> bool:
        return self.revision != 1 or self.writes_after(0) > 0

    @property
    def history(self) -> History:
        return History(self.cluster_id, self.history_id)

    @property
    def tail(self) -> LogTail:
        """The entries at the end of the log whose contents are known."""
        indexes = range(self.last_index, self.last_index - DESCRIBED_ENTRIES_MAX, -1)
        known = list(takewhile(lambda index: index in self.entries and self.entries[index].content, indexes))
        writes = {index: self.entries[index].write_id for index in known if self.entries[index].write_id}
        terms = {self.entries[index].term: index for index in sorted(self.entries)}
        first_index = self.last_index + 1 - len(known)
        return LogTail(self.history, first_index, writes, self.committed, terms, self.members)

    @property
    def windows(self) -> list[range]:
        """The indexes at which the other sources are compared with this one."""
        if not self.entries:
            return []
        end = range(max(self.committed - COMPARED_ENTRIES, 1), self.last_index + COMPARED_ENTRIES)
        # The end of the log may have only logins, which an archive does not keep. So also compare the last
        # entry that an archive can identify.
        anchor = max(
            (index for index, fingerprint in self.entries.items() if fingerprint.anchor), default=end.start
        )
        return [range(anchor, anchor + 1), end]

    def writes_after(self, index: int) -> int:
        """Return the number of writes after an index. An unknown entry counts as a write."""
        others = sum(
            later > index and not fingerprint.is_write for later, fingerprint in self.entries.items()
        )
        return max(self.last_index - index - others, 0)
