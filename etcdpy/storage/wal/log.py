"""A member's write-ahead log, in etcd 3.5's format: append, fsync, segment rotation and startup repair.

A member may acknowledge an entry only once it is on disk, so the time of an fsync is part of every write.

Each batch takes one `pwrite` and one `fdatasync`. Segments are preallocated, so an fsync does not have to
journal a new file length. However, the first write to preallocated space still goes through the file system's
journal, and its fsync takes 50 % longer and waits for everything else in the journal. Small writes therefore
also zero-fill the space after them, so that the following fsyncs write only data.

When a segment is full, the next append starts a new one. After a failed write or fsync the state of the disk
is unknown, so the log rejects all further writes and the member must be restarted.

Only one thread at a time may use a log. Entries are opaque bytes; the log uses only their indexes.
"""

from contextlib import contextmanager, suppress
from time import perf_counter
from typing import TYPE_CHECKING, Final

from etcdpy.storage.wal.entry_reader import EntryReader, Runs
from etcdpy.storage.wal.errors import LogExists, LogFailed
from etcdpy.storage.wal.files import Files, RealFiles, write_all
from etcdpy.storage.wal.metrics import WalMetrics
from etcdpy.storage.wal.record import RecordKind, content_end, encode_record, encode_records
from etcdpy.storage.wal.recovery import (
    DiscardedTail,
    Recovered,
    Recovery,
    SegmentScan,
    SnapshotRecord,
    read_snapshot_records,
    scan_segments,
)
from etcdpy.storage.wal.segment import (
    SegmentName,
    list_segments,
    open_locked,
    prepare_segment,
    select_segments,
)

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

SEGMENT_BYTES: Final = 64_000_000
SEGMENTS_MAX: Final = 5
# The backup can keep segments that it has not uploaded (`Log.held_index`), but an outage of its store must
# not fill the disk. So it can keep at most this many (1 GB).
HELD_SEGMENTS_MAX: Final = 16

# How far the log zero-fills ahead. More would be harmful: Linux caches a large write in large pages (folios),
# and then counts a whole folio as written for each later append to it.
AHEAD_BYTES: Final = 1 << 16
# A larger write is not followed by zeros. They would double the bytes written, and serve too few fsyncs.
SMALL_WRITE_BYTES_MAX: Final = AHEAD_BYTES // 4

# A crash can leave an unfinished segment behind. These are etcd's names for such files, so that etcd removes
# them too.
_PREPARED_NAME: Final = "0.tmp"
_FIRST_PREPARED_NAME: Final = "1.tmp"


def exists(directory: Path, *, files: Files | None = None) -> bool:
    """Whether the directory contains a log."""
    return bool(list_segments(files or RealFiles(), directory))


def snapshot_records(directory: Path, *, files: Files | None = None) -> list[SnapshotRecord]:
    """Return the snapshots at which the log may be opened (see `read_snapshot_records`)."""
    return read_snapshot_records(files or RealFiles(), directory)


class Log:
    """An open log, returned by `Log.create` or `Log.open`.

    `segment_bytes` is the size at which a new segment starts. `segments_max` is the number of segments to
    keep (0 keeps all). Segments needed for recovery are always kept.
    """

    def __init__(self, directory: Path, files: Files, segment_bytes: int, segments_max: int) -> None:
        self.directory = directory
        self.metrics = WalMetrics()
        self.last_index = 0
        """Index of the newest entry, or of the newest snapshot record if that is higher."""
        self.held_index = 0
        """Keep the segments from this index on (0 for none), unless they exceed `HELD_SEGMENTS_MAX`."""
        self._files = files
        self._segment_bytes = segment_bytes
        self._segments_max = segments_max
        # The segments needed for recovery, with their file descriptors, oldest first.
        self._segments: list[tuple[SegmentName, int]] = []
        # All segments on disk. The list is replaced instead of mutated, because another thread reads it.
        self._names: list[SegmentName] = []
        self._runs = Runs()
        self._offset = 0
        """The end of the last complete record in the newest segment, where the next write begins."""
        self._written_to = 0  # end offset of the zero-filled region
        self._crc = 0
        """The running CRC up to `_offset`. Each record's CRC continues that of the one before it."""
        self._metadata = b""
        self._hard_state = b""
        self._unsynced = False
        """Whether the last write still needs its fsync. No other write begins until it has had one."""
        self._failure: OSError | None = None
        """The error that has left the disk in an unknown state. Once it is set, all writes fail."""

    @classmethod
    def create(
        cls,
        directory: Path,
        metadata: bytes,
        entries: Sequence[tuple[int, bytes]] = (),
        hard_state: bytes | None = None,
        *,
        segment_bytes: int = SEGMENT_BYTES,
        segments_max: int = SEGMENTS_MAX,
        files: Files | None = None,
    ) -> Log:
        """Create a log with the given initial entries.

        Creation is atomic: after a crash the log is either complete or absent.
        """
        log = cls(directory, files or RealFiles(), segment_bytes, segments_max)
        log._metadata = metadata
        log._create_first(entries, hard_state)
        return log

    @classmethod
    def open(
        cls,
        directory: Path,
        snapshot: SnapshotRecord,
        *,
        segment_bytes: int = SEGMENT_BYTES,
        segments_max: int = SEGMENTS_MAX,
        files: Files | None = None,
    ) -> tuple[Log, Recovered]:
        """Open a log for appending. Return the log and its contents after `snapshot`.

        A torn final write is removed.
        """
        log = cls(directory, files or RealFiles(), segment_bytes, segments_max)
        try:
            recovered = log._recover(snapshot)
        except BaseException:
            log.close()
            raise
        return log, recovered

    def append(self, entries: Sequence[tuple[int, bytes]], hard_state: bytes | None, *, sync: bool) -> None:
        """Write (index, encoded entry) pairs, then the hard state.

        With `sync`, also fsync them. Otherwise they are fsynced before the next write at the latest.
        """
        self._prepare_write()
        frames, crc, last_index = self._encode(entries, hard_state)
        offset = self._offset
        crc_before = self._crc
        if frames:
            self._write(b"".join(frames), crc)
        if entries:
            self._runs.add(entries[0][0], last_index, self._segments[-1][0], offset, crc_before)
        self.last_index = last_index
        if hard_state is not None:
            self._hard_state = hard_state
        if sync:
            self.sync()

    def _encode(
        self, entries: Sequence[tuple[int, bytes]], hard_state: bytes | None
    ) -> tuple[list[bytes], int, int]:
        """Return the frames, and the running CRC and last index after them.

        The caller stores the CRC, the index and the hard state only after the frames are written. Otherwise a
        failed write, for example for lack of memory, would break the CRC chain for later records.
        """
        frames: list[bytes] = []
        crc = self._crc
        last_index = self.last_index
        if entries:
            first = entries[0][0]
            last = entries[-1][0]
            assert last - first + 1 == len(entries), f"{len(entries)} entries from {first} to {last}"
            assert first <= last_index + 1, f"entries from {first} after {last_index}"
            crc = encode_records(frames, RecordKind.ENTRY, list(entries), crc)
            last_index = last
        if hard_state is not None:
            crc = encode_records(frames, RecordKind.STATE, [(0, hard_state)], crc)
        return frames, crc, last_index

    @property
    def hard_state(self) -> bytes | None:
        """The last hard state that was written, if any."""
        return self._hard_state or None

    @property
    def is_full(self) -> bool:
        """Whether the next append starts a new segment, which takes several writes and fsyncs."""
        return self._offset >= self._segment_bytes

    @property
    def segment_room(self) -> tuple[int, int]:
        """The free bytes in the current segment, and the size of the next segment."""
        return self._segment_bytes - self._offset, self._segment_bytes

    def begin_sync(self) -> int:
        """Return the file descriptor for an fsync that the caller performs itself.

        The caller reports the result to `end_sync`, and must not use the log until then.
        """
        assert self._unsynced, f"{self.directory}: nothing to sync"
        return self._segments[-1][1]

    def end_sync(self, took_s: float, error: OSError | None) -> None:
        """Record the result of the fsync started with `begin_sync`. Raises `LogFailed` on an error."""
        if error is not None:
            raise self._fail(error) from error
        self.metrics.syncs_s.observe(took_s)
        self._unsynced = False

    def append_snapshot_record(self, snapshot: SnapshotRecord) -> None:
        """Append and fsync a snapshot record. The snapshot file must already be on disk."""
        assert snapshot.index == 0 or snapshot.conf_state is not None, (
            f"a snapshot record at {snapshot.index} without configuration"
        )
        self._prepare_write()
        self._write(*encode_record(RecordKind.SNAPSHOT, snapshot.encode(), self._crc))
        self.last_index = max(self.last_index, snapshot.index)
        self.sync()

    def sync(self) -> None:
        """Fsync everything appended so far."""
        if not self._unsynced:
            return
        started = perf_counter()
        try:
            self._files.fdatasync(self._segments[-1][1])
        except OSError as error:
            raise self._fail(error) from error
        self.metrics.syncs_s.observe(perf_counter() - started)
        self._unsynced = False

    def entry_reader(self) -> EntryReader:
        """Return a reader for the entries that were recovered or appended. Any thread may use it."""
        return EntryReader(self._files, self.directory, self._runs)

    def forget_entries(self) -> None:
        """Hide all existing entries from readers, because a snapshot from the leader has replaced the log.

        Readers rely on the entries being committed. Those before a received snapshot may never have been.
        """
        self._runs.clear()

    def release_to(self, index: int) -> None:
        """Release the segments whose entries are all covered by a snapshot at `index`.

        Released segments are deleted once there are more than `segments_max` segments.
        """
        while len(self._segments) > 1 and self._segments[1][0].first_index <= index:
            self._files.close(self._segments.pop(0)[1])
        self._purge()

    @property
    def releasing_index(self) -> int:
        """The lowest snapshot index that would release a segment, or 0 if there is none. Thread-safe."""
        second = self._segments[1:2]
        return second[0][0].first_index if second else 0

    def can_trim(self, kept_index: int) -> bool:
        """Return whether `trim` would remove a segment. Thread-safe."""
        return bool(self._segments_max) and bool(self._released(self._names, kept_index))

    def trim(self, kept_index: int) -> None:
        """Delete the released segments. If `kept_index` is not 0, keep the entries from there on."""
        self._remove(self._released(self._names, kept_index))

    def _released(self, names: list[SegmentName], kept_index: int) -> list[SegmentName]:
        """Return the oldest segments that recovery no longer needs and that end before `kept_index`."""
        needed = self._segments[:1]
        released = []
        for position in range(len(names) - 1):
            is_kept = 0 < kept_index < names[position + 1].first_index
            if is_kept or not needed or names[position] >= needed[0][0]:
                break
            released.append(names[position])
        return released

    def free_tail(self) -> None:
        """Cut off the newest segment's unused space before a `close`.

        The next `open` would read up to 64 MB of zeros, only to cut them off and allocate the space again.
        """
        descriptor = self._segments[-1][1]
        with self._final_errors():
            self._files.truncate(descriptor, self._offset)
            self._files.fdatasync(descriptor)

    def close(self) -> None:
        """Fsync and close the files. The fsync is skipped if the log has failed."""
        try:
            if self._failure is None:
                self.sync()
        finally:
            for _, descriptor in self._segments:
                self._files.close(descriptor)
            self._segments.clear()

    def _create_first(self, entries: Sequence[tuple[int, bytes]], hard_state: bytes | None) -> None:
        """Prepare the first segment under a temporary name, and then rename it.

        Scripts take an existing WAL directory as the sign that a member has data. So a new directory is also
        prepared under a temporary name, and appears together with its segment. An existing directory is used
        as it is, because it may be a mount point, which cannot be replaced.
        """
        files = self._files
        name = SegmentName(0, 0)
        if exists(self.directory, files=files):
            raise LogExists(self.directory)
        if files.is_directory(self.directory):
            prepared = self.directory / _FIRST_PREPARED_NAME
        else:
            prepared = self.directory.with_name(self.directory.name + ".tmp") / str(name)
            files.make_directory(prepared.parent)
        descriptor = open_locked(files, prepared, create=True)
        self._segments.append((name, descriptor))
        try:
            # Another process may have created the log before we acquired the lock.
            if exists(self.directory, files=files):
                raise LogExists(self.directory)
            head = self._encode_head(0)
            snapshot, self._crc = encode_record(RecordKind.SNAPSHOT, SnapshotRecord().encode(), self._crc)
            frames, self._crc, self.last_index = self._encode(entries, hard_state)
            self._hard_state = hard_state or b""
            content = b"".join([head, snapshot, *frames])
            try:
                prepare_segment(files, descriptor, content, self._segment_bytes)
                self._place_first(prepared, name)
            except OSError as error:
                raise LogFailed(self.directory / str(name), error) from error
        except BaseException:
            self.close()
            raise
        self._offset = len(content)
        self._names = [name]

    def _place_first(self, prepared: Path, name: SegmentName) -> None:
        files = self._files
        directory = self.directory
        if prepared.parent == directory:
            files.rename(prepared, directory / str(name))
            files.sync_directory(directory)
            return
        files.sync_directory(prepared.parent)
        files.close(self._segments.pop()[1])  # SMB cannot rename a directory while a file in it is open
        files.rename(prepared.parent, directory)
        self._segments.append((name, open_locked(files, directory / str(name))))
        files.sync_directory(directory.parent)

    def _recover(self, snapshot: SnapshotRecord) -> Recovered:
        files = self._files
        directory = self.directory
        self._names = list_segments(files, directory)
        names = select_segments(directory, self._names, snapshot.index)
        for name in names:
            self._segments.append((name, open_locked(files, directory / str(name))))
        recovery = Recovery(snapshot)
        for scan in scan_segments(files, directory, names):
            recovery.read_segment(scan)
        recovered = recovery.finish(directory)
        assert scan.record.crc is not None, f"{scan.path} has no CRC record"
        self._offset = scan.record.offset
        self._crc = scan.record.crc
        self._metadata = recovered.metadata
        self._hard_state = recovery.hard_state_bytes
        self.last_index = recovery.last_index
        self._runs = recovery.runs
        with self._final_errors():
            if scan.torn:
                recovered.discarded = self._keep_torn_write(scan)
            self._rewrite(scan, recovery.synced_offset)
            self._clear_tail()
            files.sync_directory(directory)  # the last run may have failed to sync the newest segment's name
        if self._hard_state:
            # Recovery drops a damaged last append as a torn write. The records that were just read may have
            # been acknowledged, so they must never be dropped that way. One more append marks them as
            # fsynced.
            self.append([], self._hard_state, sync=True)
        return recovered

    def _keep_torn_write(self, scan: SegmentScan) -> DiscardedTail:
        """Save a copy of a segment that ends in a torn write, for the operator."""
        copy = scan.path.with_name(scan.path.name + ".broken")
        scan.file.save_as(copy)
        return DiscardedTail(scan.path, self._offset, content_end(scan.file) - self._offset, copy)

    def _rewrite(self, scan: SegmentScan, start: int) -> None:
        """Write the records from `start` on again, so that the next fsync covers them.

        After a failed fsync, Linux keeps the pages in its cache but marks them as clean. They can then be
        read, although they are not on the disk, and no later fsync writes them.
        """
        scan.file.copy_to(self._segments[-1][1], start, self._offset)

    def _clear_tail(self) -> None:
        """Overwrite the rest of the segment with zeros, and remove unfinished segments.

        Otherwise parts of a torn write could later look like records.
        """
        descriptor = self._segments[-1][1]
        self._files.truncate(descriptor, self._offset)
        self._files.preallocate(descriptor, self._segment_bytes)
        self._files.fdatasync(descriptor)
        for name in self._files.list_directory(self.directory):
            if name in (_PREPARED_NAME, _FIRST_PREPARED_NAME):  # other programs may use the directory too
                self._files.remove(self.directory / name)

    def _prepare_write(self) -> None:
        """Check that the log is usable, and begin a new segment if the last one is full."""
        assert self._segments, f"{self.directory} is closed"
        if self._failure is not None:
            raise self._fail(self._failure)
        # Recovery takes an append as proof that the one before it was fsynced. Without this fsync, a torn
        # write could look like damage.
        if self._unsynced:
            self.sync()
        if self._offset >= self._segment_bytes:
            with self._final_errors():
                self._cut()

    def _write(self, data: bytes, crc: int) -> None:
        """Write frames after the last record. `crc` is the running CRC after them."""
        descriptor = self._segments[-1][1]
        end = self._offset + len(data)
        size = len(data)
        started = perf_counter()
        try:
            if end > self._written_to and size <= SMALL_WRITE_BYTES_MAX:
                ahead_bytes = max(min(AHEAD_BYTES, self._segment_bytes - end), 0)
                data += bytes(ahead_bytes)
                self._written_to = end + ahead_bytes
            write_all(self._files, descriptor, data, self._offset)
        except OSError as error:
            failure = self._fail(error)
            # The failed write may have left a part of its records, so remove them. Truncating works even on a
            # full disk. If it fails anyway, recovery removes the partial write.
            with suppress(OSError):
                self._files.truncate(descriptor, self._offset)
            raise failure from error
        self.metrics.writes_s.observe(perf_counter() - started)
        self.metrics.written_bytes += size
        self._offset = end
        self._crc = crc
        self._unsynced = True

    @contextmanager
    def _final_errors(self) -> Iterator[None]:
        """Convert an `OSError` to `LogFailed`, after which the log rejects all writes."""
        try:
            yield
        except OSError as error:
            raise self._fail(error) from error

    def _fail(self, error: OSError) -> LogFailed:
        self._failure = error
        return LogFailed(self.directory / str(self._segments[-1][0]), error)

    def _cut(self) -> None:
        """Truncate the unused end of the newest segment, and start the next segment."""
        files = self._files
        (old, old_descriptor) = self._segments[-1]
        files.truncate(old_descriptor, self._offset)
        files.fdatasync(old_descriptor)
        self._unsynced = False
        name = SegmentName(old.sequence + 1, self.last_index + 1)
        prepared = self.directory / _PREPARED_NAME
        descriptor = open_locked(files, prepared, create=True)
        self._segments.append((name, descriptor))
        head = self._encode_head(self._crc)
        prepare_segment(files, descriptor, head, self._segment_bytes)
        files.rename(prepared, self.directory / str(name))
        files.sync_directory(self.directory)
        self._names = [*self._names, name]
        self._offset = len(head)
        self._written_to = self._offset

    def _encode_head(self, crc: int) -> bytes:
        """Return the first records of a segment: CRC, metadata and the newest hard state."""
        head, _ = encode_record(RecordKind.CRC, b"", crc)
        frame, crc = encode_record(RecordKind.METADATA, self._metadata, crc)
        head += frame
        if self._hard_state:
            frame, crc = encode_record(RecordKind.STATE, self._hard_state, crc)
            head += frame
        self._crc = crc
        return head

    def _purge(self) -> None:
        names = list_segments(self._files, self.directory)
        self._names = names
        surplus = len(names) - self._segments_max if self._segments_max else 0
        held_index = self.held_index  # read once, because another thread sets it
        before = [position for position, name in enumerate(names) if name.first_index <= held_index]
        if held_index and before and len(names) - before[-1] <= HELD_SEGMENTS_MAX:
            surplus = min(surplus, before[-1])
        self._remove([name for name in names[: max(surplus, 0)] if name < self._segments[0][0]])

    def _remove(self, unneeded: list[SegmentName]) -> None:
        """Remove segments, oldest first, so that a crash cannot leave a gap."""
        for name in unneeded:
            with suppress(FileNotFoundError):  # an operator may have deleted it to free space
                self._files.remove(self.directory / str(name))
        if unneeded:
            self._names = self._names[len(unneeded) :]
            self._runs.remove_to(unneeded[-1])
            self._files.sync_directory(self.directory)
