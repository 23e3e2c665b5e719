"""Writes and reads the files of an archive, and performs all checks that involve a single file."""

import hashlib
import os
import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import fields
from operator import attrgetter
from typing import Final
lazy import re

from etcdpy.operations.backup import names
from etcdpy.operations.backup.documents import decode_document, encode_document
from etcdpy.operations.backup.encryption import Identities, Recipients
from etcdpy.operations.backup.errors import DamagedError, MissingError, StoreError
from etcdpy.operations.backup.format import (
    Anchor,
    BaseManifest,
    BaseState,
    Mark,
    Period,
    SegmentHeader,
    StoredFile,
    Timeline,
)
from etcdpy.operations.backup.packing import Packer, import_zstd, pack, unpack
from etcdpy.raft.messages import Entry, EntryType
lazy from etcdpy.operations.backup.store import Store

READ_BYTES: Final = 4 << 20
HEADER_BYTES: Final = 32 << 10  # size of the first read of a header; enough for 700 marks
DOCUMENT_BYTES_MAX: Final = 16 << 20
# A segment is read into memory, so its size is limited. Members normally end a segment after 4 MiB, or after
# 32 MiB plus one request if they read it from the write-ahead log.
SEGMENT_BYTES_MAX: Final = 1 << 30
# Maximum clock skew between two members before timestamps count as uncertain.
CLOCK_SKEW_NS_MAX: Final = 1_000_000_000
PERIODS_MAX: Final = 16
OFFSET_MAX: Final = 1 << 43  # every file system can seek this far
ENCRYPTED_TEXT: Final = b"Members without --backup-recipient add nothing to this archive.\n"
TOO_LONG: Final = "is damaged: it is longer than it was written"
# Entries encoded at a time. Encoding holds the GIL, which the event loop also needs.
PIECE_ENTRIES: Final = 512
_ENTRY: Final = struct.Struct("<QBI")  # term, type and length of the data, which follows
_TYPES: Final = tuple(EntryType)


class Archive:
    """The files at one URL. Writes encrypt for `recipients`; only decryption needs `identities`.

    All methods block and may raise StoreError. Reads may also raise DamagedError and NewerFormatError, and
    decryption may raise WrongKeyError. An archive is stateless, so threads may share it.
    """

    def __init__(
        self, store: Store, *, recipients: Recipients | None = None, identities: Identities | None = None
    ) -> None:
        import_zstd()  # refuse now, and not at a running member's first upload
        self.store = store
        self.recipients = recipients or Recipients()
        self.identities = identities or Identities()

    def mark_encrypted(self) -> None:
        """Record that a member encrypts this archive."""
        if not self.is_marked_encrypted():
            self.store.create(names.ENCRYPTED, ENCRYPTED_TEXT)

    def is_marked_encrypted(self) -> bool:
        try:
            self.store.read(names.ENCRYPTED, 0, 1)
        except MissingError:
            return False
        return True

    # ---- timelines

    def timeline_ids(self) -> list[str]:
        return sorted(filter(names.TIMELINE_ID.fullmatch, self.store.folders()))

    def create_timeline(self, timeline: Timeline) -> None:
        """Create a timeline. Safe to retry after an error."""
        assert names.TIMELINE_ID.fullmatch(timeline.id), timeline.id
        self.store.create(names.timeline_name(timeline.id), encode_document(timeline))

    def read_timeline(self, timeline_id: str) -> Timeline:
        name = names.timeline_name(timeline_id)
        timeline = decode_document(Timeline, name, self.store.read(name, 0, DOCUMENT_BYTES_MAX))
        _check_name(name, names.timeline_name(timeline.id))
        return timeline

    # ---- segments

    def segment_indexes(self, timeline_id: str, after: int = 0) -> Iterator[int]:
        """Yield the first indexes of the segments that begin after index `after`, in any order."""
        return self._indexes(names.log_folder(timeline_id), names.SEGMENT, f"{after:020}" if after else "")

    def segment_sizes(self, timeline_id: str) -> Iterator[tuple[int, int]]:
        """Yield the first index and the size of each segment, in any order."""
        for name, size in self.store.sizes(names.log_folder(timeline_id)):
            if names.SEGMENT.fullmatch(name) and int(name) < 1 << 64:
                yield int(name), size

    def write_segment(
        self,
        timeline_id: str,
        entries: Sequence[Entry],
        *,
        revision_before: int,
        marks: Sequence[Mark],
        previous: SegmentHeader | None,
        release: str,
        lease_ttl_min_s: int,
        anchor: Anchor | None = None,
        uncertain_times: Iterable[Period] = (),
        accounts_index: int | None = None,
        retention_s: int = 0,
        has_data: bool = True,
    ) -> SegmentHeader:
        """Archive consecutive entries, and return the header of the stored segment.

        If another member created the segment first, this returns that member's header, which may end at a
        different index.

        Args:
            marks: must end with the last entry's mark. Timestamps are raised so that they never decrease.
            previous: the segment that precedes the entries; None at the start of the log and after a gap.
            anchor: used if no entry has data; by default the anchor of `previous`.
            uncertain_times: merged with the periods in `previous` and any periods with raised timestamps.
        """
        first = entries[0]
        last = entries[-1]
        assert last.index - first.index + 1 == len(entries), (first.index, last.index, len(entries))
        assert first.index <= marks[0].index <= marks[-1].index == last.index, (
            marks,
            first.index,
            last.index,
        )
        assert previous is None or previous.last_index + 1 == first.index, (previous, first.index)
        with_data = next((entry for entry in reversed(entries) if entry.data), None)
        body, entries_bytes = _pack_entries(entries, self.recipients)
        raised = tuple(_never_decreasing(marks, previous.marks[-1].time_ns if previous else 0))
        periods = [*uncertain_times, *(previous.uncertain_times if previous else ())]
        for mark, stored in zip(marks, raised, strict=True):
            ahead_ns = stored.time_ns - mark.time_ns
            if ahead_ns > CLOCK_SKEW_NS_MAX and not any(period.has(stored.time_ns) for period in periods):
                # A clock was ahead by about `ahead_ns`, for an unknown time.
                periods.append(Period(max(mark.time_ns - ahead_ns, 0), stored.time_ns))
        header = SegmentHeader(
            timeline=timeline_id,
            first_index=first.index,
            last_index=last.index,
            last_term=last.term,
            revision_before=revision_before,
            revision_after=marks[-1].revision,
            marks=raised,
            anchor=Anchor.of(with_data) if with_data else anchor or (previous.anchor if previous else None),
            release=release,
            lease_ttl_min_s=lease_ttl_min_s,
            recipients=self.recipients.names,
            entries_bytes=entries_bytes,
            size=len(body),
            digest=hashlib.sha256(body).hexdigest(),
            previous_digest=previous.digest if previous else "",
            uncertain_times=merge_periods(periods),
            accounts_index=accounts_index,
            retention_s=retention_s,
            has_data=has_data,
        )
        if self.store.create(header.name, encode_document(header) + body):
            return header
        existing = self.find_header(timeline_id, first.index)
        if existing is None:  # on S3, the conflicting write may itself have failed
            raise StoreError(f"cannot write {header.name} to {self.store.url}: another member is writing it")
        return existing

    def find_header(self, timeline_id: str, first_index: int) -> SegmentHeader | None:
        """Return the header of a segment, or None if it is missing. This is cheaper than a listing."""
        try:
            return self.read_header(timeline_id, first_index)
        except MissingError:
            return None

    def read_header(self, timeline_id: str, first_index: int) -> SegmentHeader:
        return self._read_start(names.segment_name(timeline_id, first_index), HEADER_BYTES)[0]

    def check_header(self, timeline_id: str, first_index: int, size: int | None) -> SegmentHeader:
        """Return a segment's header after checking the file size. `size` is from a listing, if known."""
        name = names.segment_name(timeline_id, first_index)
        header, body_start, _ = self._read_start(name, HEADER_BYTES)
        if size != body_start + header.size:
            self._check_end(name, body_start + header.size)
        return header

    def check_segment(self, timeline_id: str, first_index: int) -> tuple[SegmentHeader, bytes]:
        """Return the header and the stored body of a segment after checking them. This needs no key."""
        name = names.segment_name(timeline_id, first_index)
        header, body_start, data = self._read_start(name, READ_BYTES)
        pieces = [data[body_start:]]
        size = len(data)
        while size % READ_BYTES == 0 and size <= body_start + header.size:
            pieces.append(self.store.read(name, size, READ_BYTES))
            if not pieces[-1]:
                break
            size += len(pieces[-1])
        body = b"".join(pieces)
        _check_stored(name, len(body), hashlib.sha256(body).hexdigest(), header)
        return header, body

    def read_segment(self, timeline_id: str, first_index: int) -> tuple[SegmentHeader, list[Entry]]:
        header, body = self.check_segment(timeline_id, first_index)
        return header, self.unpack_segment(header, body)

    def unpack_segment(self, header: SegmentHeader, body: bytes) -> list[Entry]:
        pieces: list[bytes] = []
        try:
            unpack([body], self._keys(header.name, header.recipients), header.entries_bytes, pieces.append)
            return _decode_entries(b"".join(pieces), header)
        except (ValueError, IndexError, struct.error) as error:
            raise DamagedError(header.name, f"cannot be unpacked: {error}") from error

    # ---- bases

    def base_indexes(self, timeline_id: str) -> list[int]:
        """Return the indexes of the bases that have a manifest, in ascending order."""
        return sorted(self._indexes(names.base_folder(timeline_id), names.MANIFEST))

    def begin_base(self, timeline: Timeline, state: BaseState, upload_id: str = "") -> BaseWriter:
        """Begin to store a snapshot that arrives in pieces. `upload_id` is random by default."""
        return BaseWriter(self, timeline, state, upload_id or os.urandom(8).hex())

    def read_manifest(self, timeline_id: str, index: int) -> BaseManifest:
        name = names.manifest_name(timeline_id, index)
        manifest = decode_document(BaseManifest, name, self.store.read(name, 0, DOCUMENT_BYTES_MAX))
        _check_name(name, manifest.name)
        for file in manifest.files:
            found = names.BASE_FILE.fullmatch(file.name)
            if found is None or int(found[1]) != index:
                raise DamagedError(name, f"is invalid: {file.name!r} is not a file of this base")
        return manifest

    def check_base(self, manifest: BaseManifest) -> None:
        """Read the files of a base and compare them with their digests. This needs no key."""
        for file in manifest.files:
            for _ in self._checked_pieces(manifest.name_of(file), file):
                pass

    def check_base_sizes(self, manifest: BaseManifest) -> None:
        """Check that the files of a base exist and have the expected sizes. Makes one request per file."""
        for file in manifest.files:
            self._check_end(manifest.name_of(file), file.size)

    def read_base(self, manifest: BaseManifest, write: Callable[[bytes], object]) -> None:
        """Pass the snapshot to `write` in pieces. Do not use the data until this method has returned."""
        self._read_file(manifest, manifest.snapshot, write)

    def read_v2(self, manifest: BaseManifest) -> bytes:
        """Return the v2 store of a base; empty if it has none."""
        pieces: list[bytes] = []
        if manifest.v2 is not None:
            self._read_file(manifest, manifest.v2, pieces.append)
        return b"".join(pieces)

    def _read_file(self, manifest: BaseManifest, file: StoredFile, write: Callable[[bytes], object]) -> None:
        name = manifest.name_of(file)
        pieces = self._checked_pieces(name, file)
        problem = None
        try:
            unpack(pieces, self._keys(name, manifest.recipients), file.content_bytes, write)
        except ValueError as error:
            problem = error
        for _ in pieces:  # a wrong size or digest gives a clearer error than the decoders do
            pass
        if problem is not None:
            raise DamagedError(name, f"cannot be unpacked: {problem}") from problem

    def _checked_pieces(self, name: str, file: StoredFile) -> Iterator[bytes]:
        reading = FileReading(name, file)
        while not reading.is_complete:
            yield reading.next_piece(self.store)
        reading.check()

    def _read_start(self, name: str, length: int) -> tuple[SegmentHeader, int, bytes]:
        """Return the header of a segment, the offset of its body, and at least the first `length` bytes."""
        data = self.store.read(name, 0, length)
        if len(data) == length and b"\n" not in data:
            data = self.store.read(name, 0, DOCUMENT_BYTES_MAX)
        body_start = data.find(b"\n") + 1 or len(data)
        return _decode_header(name, data[:body_start]), body_start, data

    def _check_end(self, name: str, size: int) -> None:
        """Raise DamagedError unless a file has this size. Reads the file, because listings may be stale."""
        length = len(self.store.read(name, min(max(size - 1, 0), OFFSET_MAX), 2))
        if length != min(size, 1):
            raise DamagedError(name, TOO_LONG if length else f"is truncated: it has fewer than {size} bytes")

    def _keys(self, name: str, recipients: tuple[str, ...]) -> Identities | None:
        if not recipients:
            return None
        self.identities.check(name, recipients)
        return self.identities

    def _indexes(self, folder: str, pattern: re.Pattern[str], after: str = "") -> Iterator[int]:
        matches = filter(None, map(pattern.fullmatch, self.store.files(folder, after)))
        return (index for found in matches if (index := int(found[1])) < 1 << 64)


class FileReading:
    """Reads a base file in pieces and compares it with its manifest. A failed read may be retried."""

    def __init__(self, name: str, file: StoredFile) -> None:
        self._name = name
        self._file = file
        self._digest = hashlib.sha256()
        self._size = 0
        self.is_complete = False

    def next_piece(self, store: Store) -> bytes:
        piece = store.read(self._name, self._size, READ_BYTES)
        self._digest.update(piece)
        self._size += len(piece)
        self.is_complete = len(piece) < READ_BYTES or self._size > self._file.size
        return piece

    def check(self) -> None:
        """Raise DamagedError unless the complete file has the expected size and digest."""
        _check_stored(self._name, self._size, self._digest.hexdigest(), self._file)


class BaseWriter:
    """Uploads one base. Not thread-safe. Always call `close` last, even after an error."""

    def __init__(self, archive: Archive, timeline: Timeline, state: BaseState, upload_id: str) -> None:
        self._archive = archive
        self._timeline = timeline
        self._state = state
        self._name = f"{state.index:020}-{upload_id}"
        assert names.BASE_FILE.fullmatch(self._name), self._name
        self._files = [_FileWriter(archive, timeline.id, self._name)]
        self._may_be_listed = False

    def write(self, data: bytes | memoryview) -> None:
        """Add the next piece of the snapshot."""
        self._files[0].write(data)

    def finish(self, v2_data: bytes = b"") -> BaseManifest:
        """Verify the upload by reading it back, create the manifest, and return the stored manifest.

        If another member stored a base at this index first, this returns that member's manifest.
        """
        archive = self._archive
        state = self._state
        snapshot = self._files[0].finish()
        v2 = None
        if v2_data:
            self._files.append(_FileWriter(archive, self._timeline.id, f"{self._name}.v2"))
            self._files[1].write(v2_data)
            v2 = self._files[1].finish()
        manifest = BaseManifest(
            timeline=self._timeline.id,
            cluster_id=self._timeline.cluster_id,
            **{field.name: getattr(state, field.name) for field in fields(BaseState)},
            recipients=archive.recipients.names,
            snapshot=snapshot,
            v2=v2,
        )
        archive.check_base(manifest)
        self._may_be_listed = True  # a failed request may still take effect
        archive.store.create(manifest.name, encode_document(manifest))
        existing = archive.read_manifest(manifest.timeline, manifest.index)
        self._may_be_listed = existing.snapshot.name == snapshot.name
        return existing

    def close(self) -> None:
        """Remove the upload unless a manifest may refer to it. Idempotent, and never raises."""
        while self._files and not self._may_be_listed:
            self._files.pop().abort()


class _FileWriter:
    """Compresses, encrypts, hashes and uploads one file of a base."""

    def __init__(self, archive: Archive, timeline_id: str, name: str) -> None:
        self._name = name
        self._upload = archive.store.upload(f"{names.base_folder(timeline_id)}/{name}")
        self._digest = hashlib.sha256()
        self._size = 0
        self._content_bytes = 0
        self._packer = Packer(archive.recipients, self._store)

    def write(self, data: bytes | memoryview) -> None:
        self._content_bytes += len(data)
        self._packer.write(data)

    def finish(self) -> StoredFile:
        self._packer.finish()
        self._upload.finish()
        return StoredFile(self._name, self._size, self._digest.hexdigest(), self._content_bytes)

    def abort(self) -> None:
        self._packer.close()
        self._upload.abort()

    def _store(self, data: bytes) -> None:
        self._digest.update(data)
        self._size += len(data)
        self._upload.write(data)


def merge_periods(periods: Iterable[Period]) -> tuple[Period, ...]:
    """Merge overlapping periods, then merge the oldest ones until at most `PERIODS_MAX` remain."""
    merged: list[Period] = []
    for period in sorted(periods):
        if merged and period.first_ns <= merged[-1].last_ns:
            merged[-1] = Period(merged[-1].first_ns, max(merged[-1].last_ns, period.last_ns))
        else:
            merged.append(period)
    while len(merged) > PERIODS_MAX:
        merged[:2] = [Period(merged[0].first_ns, merged[1].last_ns)]
    return tuple(merged)


def _never_decreasing(marks: Iterable[Mark], time_ns: int) -> Iterator[Mark]:
    """Yield the marks, adjusting their times so that they never decrease, as binary search requires."""
    for mark in marks:
        time_ns = max(time_ns, mark.time_ns)
        yield Mark(mark.index, mark.revision, time_ns, bool(mark.is_approximate))


def _decode_header(name: str, line: bytes) -> SegmentHeader:
    header = decode_document(SegmentHeader, name, line)
    _check_name(name, header.name)
    if not header.marks or not header.first_index <= header.marks[-1].index == header.last_index:
        raise DamagedError(name, "is invalid: its marks do not match its indexes")
    if max(header.size, header.entries_bytes) > SEGMENT_BYTES_MAX:
        raise DamagedError(name, f"is invalid: it declares more than {SEGMENT_BYTES_MAX} bytes")
    return header


def _pack_entries(entries: Sequence[Entry], recipients: Recipients) -> tuple[bytes, int]:
    """Return the body of a segment and its unpacked size."""
    if len(entries) <= PIECE_ENTRIES:
        content = _encode_entries(entries)
        return pack(content, recipients), len(content)
    parts: list[bytes] = []
    size = 0
    with closing(Packer(recipients, parts.append)) as packer:
        for start in range(0, len(entries), PIECE_ENTRIES):
            piece = _encode_entries(entries[start : start + PIECE_ENTRIES])
            packer.write(piece)
            size += len(piece)
        packer.finish()
    return b"".join(parts), size


def _encode_entries(entries: Sequence[Entry]) -> bytes:
    """Serialize entries for a segment. Avoids a Python loop, which would add CPU time to each put."""
    terms = map(attrgetter("term"), entries)
    kinds = map(attrgetter("type"), entries)
    datas = list(map(attrgetter("data"), entries))
    parts = datas * 2
    parts[::2] = map(_ENTRY.pack, terms, kinds, map(len, datas), strict=False)
    parts[1::2] = datas
    return b"".join(parts)


def _decode_entries(content: bytes, header: SegmentHeader) -> list[Entry]:
    entries = []
    end = 0
    head = _ENTRY.unpack_from
    head_bytes = _ENTRY.size
    for index in range(header.first_index, header.last_index + 1):
        term, kind, length = head(content, end)
        start = end + head_bytes
        end = start + length
        entries.append(Entry(term, index, _TYPES[kind], content[start:end]))
    if end != len(content):
        raise ValueError("its entries do not match its header")
    return entries


def _check_name(name: str, own_name: str) -> None:
    if name != own_name:
        raise DamagedError(name, f"is in the wrong place: it was written as {own_name}")


def _check_stored(name: str, size: int, digest: str, expected: SegmentHeader | StoredFile) -> None:
    if size < expected.size:
        raise DamagedError(name, f"is truncated: {expected.size - size} bytes are missing")
    if size > expected.size:
        raise DamagedError(name, TOO_LONG)
    if digest != expected.digest:
        raise DamagedError(name, "is damaged: its digest is wrong")
