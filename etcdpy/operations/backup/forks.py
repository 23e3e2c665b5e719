"""Finds how much of a parent's log belongs to the past of a timeline that has branched from it.

`parent_index` is only a lower bound: a recovered or forced member had applied more than it knew to be
archived. But the parent's log can also go on after the fork, with writes that were given up. So the entries
after that index are replayed, and count only as far as the child's oldest base shows their effects.
"""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from etcdpy.operations.backup.change_replay import ChangeReplay, replay_changes
from etcdpy.operations.backup.errors import DamagedError, WrongKeyError
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.state.mvcc.record_pages import record_pages
from etcdpy.state.mvcc.records import DELETE, encode_main, main_of
lazy from etcdpy.operations.backup.catalog import TimelineCatalog
lazy from etcdpy.operations.backup.progress import ShowProgress
lazy from etcdpy.state.mvcc import Store

if TYPE_CHECKING:
    from etcdpy.operations.backup.format import BaseManifest, Mark

# To bound its memory, the search ends when the parent has written this many keys that the child lacks.
LACKING_KEYS_MAX: Final = 100_000
PAGE_ROWS_MAX: Final = 256


@dataclass(frozen=True, slots=True)
class Fork:
    """The end of what a child is known to share with its parent.

    Attributes:
        last: the last shared moment in the parent's log.
        resumes_at: the child's revision with the same keys. A restore skips the revisions between the two.
    """

    last: Mark
    resumes_at: int


def find_fork(
    parent: TimelineCatalog, parent_index: int, child: TimelineCatalog, progress: ShowProgress
) -> Fork | None:
    """Return the fork, or None if the parent has nothing from before it. Raises BackupError."""
    earlier = [base for base in parent.bases if base.index <= parent_index]
    for child_base in child.bases:
        with (
            suppress(DamagedError, WrongKeyError),
            replay_changes(child, child_base, lambda _: False, progress) as opened,
        ):
            for base in earlier[::-1] or parent.bases[:1]:
                with (
                    suppress(DamagedError, WrongKeyError),
                    replay_changes(parent, base, lambda _: False, progress) as replay,
                ):
                    marks = _step(parent, base, replay, parent_index, progress)
                    return _search(parent, parent_index, marks, replay.store, opened.store)
            break
    return _recorded_fork(parent, parent_index)


def _recorded_fork(parent: TimelineCatalog, parent_index: int) -> Fork | None:
    """Return the last mark up to `parent_index`, for which no file has to be decrypted."""
    header = parent.log.covering(parent_index) or parent.log.last_header()
    marks = [*(base.mark for base in parent.bases), *(header.marks if header else ())]
    last = max((mark for mark in marks if parent.bases[0].index <= mark.index <= parent_index), default=None)
    return None if last is None else Fork(last, last.revision)


def _step(
    parent: TimelineCatalog, base: BaseManifest, replay: ChangeReplay, from_index: int, progress: ShowProgress
) -> Iterator[Mark]:
    """Replay up to the end of the log, or to a gap. From `from_index` on, pause after each entry."""
    end = parent.newest() or base.mark
    if base.index >= min(from_index, end.index):
        yield base.mark
    with (
        suppress(DamagedError, WrongKeyError),
        progress(
            f"Finding the fork in timeline {parent.id}", end.index - base.index, in_bytes=False
        ) as shown,
    ):
        for header, entries in parent.log.entries(base.index, end.index):
            count = max(min(from_index, end.index) - entries[0].index, 0)
            if count:
                replay.apply(header, entries[:count], lambda *_: None)
            for entry in entries[count:]:
                mark = replay.apply(header, [entry], lambda *_: None)
                yield mark._replace(index=entry.index, revision=replay.store.revision)
            shown.advance(len(entries))


def _search(
    timeline: TimelineCatalog, parent_index: int, marks: Iterator[Mark], parent: Store, child: Store
) -> Fork | None:
    """Compare each revision of the parent, whose store advances with `marks`, with the child."""
    first = next(marks, None)
    if first is None:
        return _recorded_fork(timeline, parent_index)
    start = timeline.timeline
    is_unchanged = start.start_index <= parent_index and start.start_revision == first.revision
    last = first if first.index <= parent_index or is_unchanged else None
    evidence = _Evidence(parent, child, 0 if last is None else last.revision, timeline.highest_revision())
    for mark in marks:
        if not evidence.examine(mark.revision):
            break
        if evidence.shared == mark.revision:
            last = mark
    return None if last is None else Fork(last, evidence.resumes_at())


class _Evidence:
    """Decides which revisions of a parent its child has had.

    Attributes:
        shared: the newest revision that is proven. All earlier ones are then shared too.
    """

    def __init__(self, parent: Store, child: Store, shared: int, parent_end: int) -> None:
        self.shared = shared
        self._parent = parent
        self._child = child
        self._examined = parent.revision
        self._key_count = _count_keys(parent, parent.revision)
        self._shared_key_count = self._key_count
        self._lacking: set[bytes] = set()  # keys that the parent has written, and the child lacks
        # A restore marks its revision with an empty record, and compacts there. Until the next compaction,
        # that revision has the keys of the fork, without any write of the child.
        self._oldest = child.compact_revision
        # A salvage also leaves an empty record at its source's last revision, so look only beyond those.
        beyond = max(parent.revision, min(parent_end, self._oldest - 1))
        bumps = (revision for revision, record in _records_after(child, beyond) if not record)
        self._bump = next(bumps, None)
        self._has_only_archived_writes = self._is_restored_after(beyond)

    def examine(self, revision: int) -> bool:
        """Examine the parent's current revision. Return False if no later one can be shared."""
        if revision == self._examined:
            return True
        self._examined = revision
        if revision >= (self._bump or self._child.revision + 1):
            return False
        verdict = self._compare_events(revision) if revision > self._oldest else self._compare_keys(revision)
        if verdict:
            self.shared = revision
            self._shared_key_count = self._key_count
        return verdict is not False and len(self._lacking) < LACKING_KEYS_MAX

    def resumes_at(self) -> int:
        """Return the restore's revision if it has exactly the keys of `shared`, and otherwise `shared`."""
        is_same = (
            self._is_restored_after(self.shared)
            and _count_keys(self._child, self._oldest) == self._shared_key_count
        )
        return self._oldest if is_same else self.shared

    def _is_restored_after(self, revision: int) -> bool:
        """Return whether the child begins with a restore that has kept no write after a revision."""
        return next(_records_after(self._child, revision), None) == (self._oldest, b"")

    def _compare_events(self, revision: int) -> bool:
        """Compare a revision that the child still has, as after `--force-new-cluster`."""
        own = (event.kv for event in self._child.events_between(revision, revision))
        is_same = all(
            event.kv == next(own, None) for event in self._parent.events_between(revision, revision)
        )
        return is_same and next(own, None) is None and not self._lacking

    def _compare_keys(self, revision: int) -> bool | None:
        """Compare a revision with the child's oldest keys. Return None if they fit either answer."""
        has_put = False
        has_deletion = False
        for event in self._parent.events_between(revision, revision):
            kept = _read(self._child, event.key, self._oldest)
            if event.type is DELETE:
                if kept is not None and kept.create_revision < revision:
                    return False
                # The child also lacks a key whose creation it has never seen.
                deleted = _read(self._parent, event.key, revision - 1)
                has_deletion |= deleted is not None and deleted.create_revision <= self.shared
                self._key_count -= 1
                self._lacking.discard(event.key)
                continue
            written = KeyValue.FromString(event.kv)
            self._key_count += written.version == 1
            if kept is not None and kept.mod_revision <= revision and kept != written:
                return False
            has_put |= kept == written
            if kept is not None and kept.mod_revision <= revision:
                self._lacking.discard(event.key)
            else:
                self._lacking.add(event.key)
        if self._has_only_archived_writes:
            return has_put or (has_deletion and not self._lacking) or None
        # The child may have deleted the same keys itself. A forced cluster also reuses the revisions, so a
        # client's retry can have given it an identical put.
        return (has_put and (self._bump is not None or not self._lacking)) or None


def _records_after(store: Store, revision: int) -> Iterator[tuple[int, bytes]]:
    start = encode_main(revision + 1)
    end = encode_main(max(store.revision, revision) + 1)
    for rows in record_pages(store.backend, start, end, PAGE_ROWS_MAX):
        yield from ((main_of(name), record) for name, record in rows)


def _read(store: Store, key: bytes, revision: int) -> KeyValue | None:
    return next(map(KeyValue.FromString, store.range(key, revision=revision).kvs), None)


def _count_keys(store: Store, revision: int) -> int:
    return store.range(b"\0", b"\0", revision=revision, count_only=True).count
