"""A snapshot as the source of a recovery."""

import json
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import islice
from typing import IO, Final
lazy from pathlib import Path

from google.protobuf.message import DecodeError

from etcdpy.operations.backup.applying import offline_state
from etcdpy.operations.backup.bases import temporary_backend
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.invocation.progress import Progress
from etcdpy.operations.offline.backup_file import open_backup
from etcdpy.operations.offline.database import Position, write_database
from etcdpy.operations.offline.new_member import MemberData, alarm_warnings
from etcdpy.operations.recover.facts import COMPARED_ENTRIES, Facts, Fingerprint, SourceKind
from etcdpy.operations.recover.old_members import OldMembers
from etcdpy.operations.recover.source import Loaded, Source
from etcdpy.operations.salvage.log import operations_of
from etcdpy.operations.salvage.rebuild import LEASE_TTL_MIN_S
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.wire.kv_requests import DecodedPut
from etcdpy.server.apply.requests import decode_entry
from etcdpy.state.auth.store import ENABLED_KEY
from etcdpy.state.cluster.v2_format import ClusterState
from etcdpy.state.mvcc.compaction import SCHEDULED
from etcdpy.state.mvcc.records import main_of
from etcdpy.storage.backend import Bucket
from etcdpy.storage.backend.buckets import CONSISTENT_INDEX, TERM
from etcdpy.storage.wal.entry_reader import EntryUnavailable
lazy from etcdpy.operations.recover.directory import DirectorySource
lazy from etcdpy.operations.recover.requests import Build
lazy from etcdpy.server.member.state import State

# How many of a snapshot's newest records are compared with a log, to prove that the log continues it.
_COMPARED_RECORDS: Final = 10


class SnapshotSource(Source):
    """A file that `snapshot restore` accepts. It stays open, because a pipe can be read only once."""

    def __init__(
        self, name: str, path: Path, scratch_dir: Path | None, stack: ExitStack, *, needs_digest: bool
    ) -> None:
        opened = open_backup(path, needs_digest=needs_digest, needs_all_writes=True, directory=scratch_dir)
        self._file = stack.enter_context(ExitStack())
        try:
            self._contents = self._file.enter_context(opened)
        except CommandError as error:
            text = str(error).replace(str(path), name)
            raise CommandError(text if name in text else f"{name}: {text}") from error
        with Progress(f"Reading {name}", in_bytes=False):
            self._newest = deque(self._contents.items(Bucket.KEY), maxlen=_COMPARED_RECORDS)
        self._last_record = main_of(self._newest[-1][0]) if self._newest else 0
        meta = dict(self._contents.items(Bucket.META))
        index = int.from_bytes(meta.get(CONSISTENT_INDEX, b""))
        self._position = Position(index, int.from_bytes(meta.get(TERM, b"")))
        self._members = OldMembers()
        self._members.add_buckets(self._contents.items)
        # A compaction can remove the newest record, if that is a deletion.
        revision = max(self._last_record, main_of(meta.get(SCHEDULED, b"")), 1)
        self.facts = Facts(
            name,
            SourceKind.SNAPSHOT,
            revision,
            members=frozenset(self._members.peer_urls),
            entries={index: Fingerprint(self._position.term)} if self._position.term else {},
            committed=index,
            is_verified=needs_digest,
            has_login=(ENABLED_KEY, b"\x01") in self._contents.items(Bucket.AUTH),
        )

    def close(self) -> None:
        """Free the memory map and any unpacked copy. The facts and the members remain."""
        self._file.close()
        self._newest.clear()  # no log can continue it any more

    def is_continued_by(self, directory: DirectorySource) -> bool:
        """Return whether this is the state at an entry of a damaged directory's log.

        Clusters that were bootstrapped with the same flags have the same ids, and can have the same terms.
        So the log's entries before the snapshot's index must also match the snapshot's newest values.
        """
        log = directory.facts
        index = self._position.index
        if not (self.facts.is_verified and 0 < log.unbroken_from <= index <= log.last_index):
            return False
        if log.member_id not in self._members.ids or not directory.has_v2_in_log:
            return False
        first = max(log.unbroken_from, index - COMPARED_ENTRIES)
        term = 0
        with suppress(DecodeError, EntryUnavailable):
            records = [KeyValue.FromString(data) for _, data in self._newest]
            values = {(record.key, record.value) for record in records if record.version}
            unexplained = set(values)
            for entry in islice(directory.entries_after(first - 1), index - first + 1):
                term = entry.term
                if entry.data and not entry.type and (decoded := decode_entry(entry.data)):
                    operations = operations_of(decoded[1])
                    unexplained -= {(put.key, put.value) for put in operations if isinstance(put, DecodedPut)}
            return term == self._position.term and bool(values) and not unexplained
        return False

    def read_members(self, scratch_dir: Path | None) -> OldMembers:
        return self._members

    @contextmanager
    def load(self, scratch_dir: Path, request: Build) -> Iterator[Loaded]:
        warnings = list(alarm_warnings(self._contents.items(Bucket.ALARM)))

        def describe(output: IO[str], _revision: int) -> None:
            if request.caller.is_json:
                json.dump({"warnings": warnings}, output, separators=(",", ":"))
            else:
                output.write(f"Restored revision {self.facts.revision}.\n")
                output.writelines(f"Warning: {warning}\n" for warning in warnings)

        yield Loaded(MemberData(self._contents, self._last_record), self.facts.revision_max, describe)

    @contextmanager
    def open_base(self, scratch_dir: Path) -> Iterator[State]:
        path = scratch_dir / "snapshot.db"
        write_database(self._contents, path, self._position, ClusterState())
        with temporary_backend(path) as backend:
            yield offline_state(backend, LEASE_TTL_MIN_S)
