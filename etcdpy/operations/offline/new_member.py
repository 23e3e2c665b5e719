"""Writes recovered data as a member of a new cluster, for `recover`, `salvage` and `backup restore`.

What the new member inherits is decided here, so that it does not depend on the kind of source.
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace

from etcdpy.operations.backup.archiver.notes import SOURCE_KEY, Place, SourceCluster
from etcdpy.operations.offline.database import Contents
from etcdpy.operations.offline.new_cluster import write_member
from etcdpy.proto.rpc_pb2 import AlarmMember
from etcdpy.server.apply.alarms import CORRUPT, NOSPACE
from etcdpy.server.interfaces.extension import Extension
from etcdpy.server.report.backup_settings import ORIGIN_KEY, PLACE_KEY, SETTINGS_KEY, Origin
from etcdpy.server.snapshots import database, describe
from etcdpy.server.startup.bootstrap import IDENTITY_IDS, IDENTITY_KEY, Layout
from etcdpy.state.cluster.member import decode_member
from etcdpy.state.mvcc.records import main_of
from etcdpy.storage.backend import Backend, Bucket
lazy from etcdpy.state.cluster.bootstrap import Cluster
lazy from etcdpy.state.mvcc.key_index import Row


@dataclass(frozen=True, slots=True)
class MemberData:
    """The data for a new member.

    Attributes:
        last_record: the revision of the newest record, or 0.
        backup_notes: the parent of the new timeline, and the settings whose loss the member warns about.
    """

    contents: Contents
    last_record: int
    v2_rows: Iterable[Row] = ()
    backup_notes: Iterable[Row] = ()

    def with_rows(self, bucket: Bucket, rows: Iterable[Row]) -> MemberData:
        return replace(self, contents=self.contents.with_rows(bucket, rows))

    def with_source_note(self, archived: dict[str, int]) -> MemberData:
        """Mark the result of a restore that is not in place, and so may be a drill. See `SourceCluster`."""
        urls: list[str] = []
        for _, value in self.contents.items(Bucket.MEMBERS):
            with suppress(ValueError):
                urls += decode_member(value).peer_urls
        note = SourceCluster(urls, archived).encode()
        return replace(self, backup_notes=[*self.backup_notes, (SOURCE_KEY, note)])

    def without_space_alarms(self) -> MemberData:
        """Clear the NOSPACE alarms of the old members. The new one raises its own if it lacks space too."""
        rows = self.contents.items(Bucket.ALARM)
        return self.with_rows(Bucket.ALARM, (row for row in rows if _alarm_type(row) != NOSPACE))


@contextmanager
def data_of(backend: Backend, backup_notes: Iterable[Row] = ()) -> Iterator[MemberData]:
    """Yield the data of a temporary database."""
    backend.flush_sync()
    last = backend.last(Bucket.KEY)
    with backend.view() as view:
        head, version = describe(view, Extension)
        buckets = database(view, head.conf_state, version)
        contents = Contents(buckets, view.entries(Bucket.KEY), backend.size_bytes)
        last_record = 0 if last is None else main_of(last[0])
        yield MemberData(contents, last_record, backend.items(Bucket.V2), backup_notes)


def write_new_member(
    data: MemberData, staging: Layout, cluster: Cluster, revision: int, removed: frozenset[int] = frozenset()
) -> None:
    """Write a member that begins at `revision`, without history. It lists the ids in `removed` as removed."""
    contents = data.without_space_alarms().contents
    bump = revision - data.last_record
    # The old log may still be in a `--wal-dir`. With its own ids, the database is refused beside that log.
    identity = (IDENTITY_KEY, IDENTITY_IDS.pack(cluster.local.id, cluster.id))
    write_member(
        contents, staging, cluster, bump, data.v2_rows, [identity, *data.backup_notes], removed=removed
    )


def alarm_warnings(alarm_rows: Iterable[Row]) -> Iterator[str]:
    """Yield what happens to the alarms of the old cluster."""
    types = set(map(_alarm_type, alarm_rows))
    if NOSPACE in types:
        yield "the NOSPACE alarm was set and is now cleared; check the quota and the free disk space"
    if CORRUPT in types:
        yield "the CORRUPT alarm is still set: check the data, then run `etcdpyctl alarm disarm`"


def inherited_backup_notes(identity: Mapping[bytes, bytes]) -> list[Row]:
    """Return the notes for the successor of the member that has these rows in its IDENTITY bucket."""
    notes = {key: identity[key] for key in (ORIGIN_KEY, SETTINGS_KEY) if key in identity}
    if place := Place.decode(identity.get(PLACE_KEY, b"")):
        notes[ORIGIN_KEY] = Origin(place.timeline_id, place.archived_index).encode()
    return list(notes.items())


def _alarm_type(row: Row) -> int:
    return AlarmMember.FromString(row[0]).alarm
