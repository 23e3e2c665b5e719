"""The unencrypted metadata of an archive: timelines, segment headers and base manifests.

Times are nanoseconds since 1970 in UTC. `documents` encodes these classes. Their field names are the stored
format, and a new field needs a default.
"""

import hashlib
from dataclasses import dataclass
from typing import Final, NamedTuple

from etcdpy.operations.backup import names
from etcdpy.proto.entry_ids import request_id
from etcdpy.raft.messages import Entry, EntryType

FORMAT: Final = 1
# The `reason` of a claim; see `Timeline.is_claim`.
CLAIM: Final = "reserved while the members begin its parent"
# The `reason` after `recover --in-place`. A timeline with any other reason may belong to a drill.
IN_PLACE: Final = "a restore"


@dataclass(frozen=True, slots=True, kw_only=True)
class Timeline:
    """One history of a cluster, in which an index always means the same entry.

    Attributes:
        id: 16 hexadecimal digits.
        reason: why the timeline was created, for operators.
        parent, parent_index: the timeline and the index from which it branched, if known.
        start_index, start_term, start_revision: identify the entry after which its log begins.
        anchor: a request at or before that entry. It lets members recognise a timeline that is still empty.
        history_id: that of its cluster, or 0. Releases before 0.9.0 neither write nor read it.
        replaced: the cluster id and the history id of each cluster that its recovery has replaced for good.
    """

    id: str
    cluster_id: int
    created_ns: int
    reason: str
    parent: str = ""
    parent_index: int = 0
    start_index: int = 0
    start_term: int = 0
    start_revision: int = 0
    anchor: Anchor | None = None
    history_id: int = 0
    replaced: tuple[tuple[int, ...], ...] = ()

    @property
    def is_claim(self) -> bool:
        """Whether this is only a lock, which a member holds while it creates the timeline `parent`."""
        return self.reason == CLAIM


class Mark(NamedTuple):
    """A timestamp marker: at `time_ns`, a member had applied entry `index` and was at `revision`.

    A mark is approximate if the member was catching up, because the entries were then committed earlier.
    """

    index: int  # type: ignore[assignment]  # hides the method of tuples
    revision: int
    time_ns: int
    is_approximate: bool = False


@dataclass(frozen=True, slots=True)
class Anchor:
    """Identifies an entry, so that a member without a private key can compare the archive with its log."""

    index: int
    term: int
    digest: str

    @classmethod
    def of(cls, entry: Entry) -> Anchor:
        """Return an entry's anchor. Only the request id is hashed, so the digest cannot reveal a value."""
        identity = b"%d" % request_id(entry.data) if entry.type == EntryType.NORMAL else entry.data
        return cls(entry.index, entry.term, hashlib.sha256(identity).hexdigest())


@dataclass(frozen=True, slots=True, order=True)
class Period:
    """The time interval from `first_ns` to `last_ns`, inclusive."""

    first_ns: int
    last_ns: int

    def has(self, time_ns: int) -> bool:
        return self.first_ns <= time_ns <= self.last_ns


@dataclass(frozen=True, slots=True, kw_only=True)
class SegmentHeader:
    """Describes a segment with the entries from `first_index` to `last_index`.

    Attributes:
        marks: at least one, never decreasing; the last mark is that of `last_index`.
        anchor: the last entry with data, in this segment or before it.
        release, lease_ttl_min_s: the settings of the member that applied the entries; a replay depends on
            them.
        recipients: the public keys for which the body is encrypted; empty if it is not encrypted.
        entries_bytes: the unpacked size of the body.
        size, digest: the size and SHA-256 of the stored body.
        previous_digest: `digest` of the previous segment; empty at the start of the log and after a gap.
        uncertain_times: the periods of the timeline in which a clock was wrong.
        accounts_index: no later entry up to `last_index` changes users or roles; None if unknown.
        retention_s: the retention that the uploader used; 0 if it is not recorded.
        has_data: False if clients had stored nothing up to `last_index`; see `Environment.has_data`.
    """

    timeline: str
    first_index: int
    last_index: int
    last_term: int
    revision_before: int
    revision_after: int
    marks: tuple[Mark, ...]
    anchor: Anchor | None
    release: str
    lease_ttl_min_s: int
    recipients: tuple[str, ...]
    entries_bytes: int
    size: int
    digest: str
    previous_digest: str
    uncertain_times: tuple[Period, ...] = ()
    accounts_index: int | None = None
    retention_s: int = 0
    has_data: bool = True

    @property
    def name(self) -> str:
        return names.segment_name(self.timeline, self.first_index)


@dataclass(frozen=True, slots=True)
class Gap:
    """Records that entries after `after_index` were not archived. Stored in the base that closes the gap."""

    after_index: int
    reason: str


@dataclass(frozen=True, slots=True)
class Damage:
    """A file that a member found missing or damaged. A base after `index` makes the file unnecessary."""

    name: str
    problem: str
    index: int


@dataclass(frozen=True, slots=True)
class StoredFile:
    """A file of a base: its name within the folder, its stored size and SHA-256, and its unpacked size."""

    name: str
    size: int
    digest: str
    content_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class BaseState:
    """Base metadata that is known before the upload. It describes the state after `index`, at `time_ns`.

    Attributes:
        release, lease_ttl_min_s: the settings of the member that had this state.
        anchor: the last entry with data up to `index`, if known.
        damage: the damaged file that this base replaces.
        retention_s: the retention that the member used; 0 if it is not recorded.
        has_data: as in `SegmentHeader`.
    """

    index: int
    term: int
    revision: int
    time_ns: int
    release: str
    lease_ttl_min_s: int
    anchor: Anchor | None = None
    gap: Gap | None = None
    damage: Damage | None = None
    retention_s: int = 0
    has_data: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class BaseManifest(BaseState):
    """Describes a stored base.

    Attributes:
        snapshot: an etcd snapshot.
        v2: the v2 store, which snapshots omit. It is a separate file because the manifest is not encrypted.
    """

    timeline: str
    cluster_id: int
    # Redeclared without defaults, so that a manifest that lacks these fields is rejected.
    anchor: Anchor | None
    gap: Gap | None
    recipients: tuple[str, ...]
    snapshot: StoredFile
    v2: StoredFile | None

    @property
    def name(self) -> str:
        return names.manifest_name(self.timeline, self.index)

    @property
    def mark(self) -> Mark:
        return Mark(self.index, self.revision, self.time_ns)

    @property
    def files(self) -> tuple[StoredFile, ...]:
        return (self.snapshot,) if self.v2 is None else (self.snapshot, self.v2)

    def name_of(self, file: StoredFile) -> str:
        return f"{names.base_folder(self.timeline)}/{file.name}"


def recorded_retention_s(last_segment: SegmentHeader | None, newest_base: BaseManifest | None) -> int:
    """Return the retention that the two files most recently recorded; 0 if neither records it."""
    found = [(last_segment.last_index, last_segment.retention_s)] if last_segment else []
    found += [(newest_base.index, newest_base.retention_s)] if newest_base else []
    return max((candidate for candidate in found if candidate[1]), default=(0, 0))[1]
