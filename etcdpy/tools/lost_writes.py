"""Finds the writes that a failover has dropped, and fills the plan that replays them.

The *fork* is the last revision that both clusters share. Their keys cannot prove it, because a drill and a
point-in-time recovery share keys too. So it comes from the recovery's record, and the keys only confirm it.
"""

from contextlib import ExitStack
from dataclasses import replace
from itertools import takewhile
from pathlib import Path
from typing import Final, NamedTuple

from etcdpy.client.errors import Unimplemented
from etcdpy.client.rpcs import UnaryRpc
from etcdpy.foundation.paths import is_directory
from etcdpy.operations.backup.applying import apply_entries
from etcdpy.operations.backup.store_reader import StoreReader
from etcdpy.operations.backup.workspace import workspace
from etcdpy.operations.fencing.files import read_notes
from etcdpy.operations.fencing.rule import count_unread, is_read
from etcdpy.operations.fencing.writes import write_id
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.offline.damage_check import is_bbolt
from etcdpy.operations.offline.data_directory import MemberLayout, has_member_data, resolve_layout
from etcdpy.operations.recover.directory import DirectorySource
from etcdpy.operations.recover.exchange import earlier_copies
from etcdpy.proto.etcdserver_pb2 import Metadata
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.rpc_pb2 import SnapshotRequest, SnapshotResponse
from etcdpy.server.apply.requests import decode_entry
from etcdpy.server.startup.fence import RECORD_NAME
from etcdpy.storage import wal
from etcdpy.storage.wal.recovery import read_metadata
from etcdpy.tools.changes.plan import KeyState, Plan
from etcdpy.tools.changes.plan_watch import record_later_writes
from etcdpy.tools.history.keys import History, content, side_by_side
lazy from etcdpy.operations.fencing.records import Record
lazy from etcdpy.state.mvcc import Store

DESCRIBE: Final = UnaryRpc("/etcdpy.Recovery/Describe", SnapshotRequest, SnapshotResponse, repeatable=True)
PAGE_KEYS: Final = 4096  # each page may cross the link between the sites
OTHER_MEMBER: Final = "try the data of another old member, first the one that logs the most lost writes"


class Write(NamedTuple):
    """A lost write. A deletion has no value, and has the revision 0 if the old member has compacted it."""

    revision: int
    key: bytes
    value: bytes | None
    is_committed: bool


class LostWrites:
    """Fills `plan` as of the revision `current`. `others` names the lost changes of accounts and v2 keys."""

    def __init__(self, history: History, plan: Plan, directory: str, wal_dir: str, unsure: KeyState) -> None:
        """`unsure` is the state for a missing key whose deletion a compaction may hide."""
        self.writes: list[Write] = []
        self.others: list[str] = []
        self.notes = ["Replay from the old member with the most lost writes, if there are several."]
        self._leased: set[bytes] = set()
        self.current = (header := history.header()).revision
        try:
            response = history.client.try_call(DESCRIBE, SnapshotRequest())
        except Unimplemented as error:
            raise CommandError("the member at the endpoint runs etcd or an earlier etcdpy") from error
        with workspace() as scratch, ExitStack() as stack:
            (scratch / RECORD_NAME).write_bytes(response.blob)
            if (notes := read_notes(scratch, header.cluster_id)) is None:
                raise CommandError("the member at the endpoint reports no `recover --in-place`")
            self.fork = notes.record.revision
            source = self._open(directory, wal_dir, notes.record, stack)
            self.name = source.facts.name
            if (shared := _find_fork(source, notes.record)) is None:
                return
            index, self.fork = shared
            state = stack.enter_context(source.open_base(scratch))
            entries = source.entries_after(state.backend.consistent_index)
            apply_entries(state, takewhile(lambda entry: entry.index <= source.facts.committed, entries))
            committed = state.store.revision
            apply_entries(state, source.entries_after(state.backend.consistent_index))
            self._read_writes(state.store, committed)
            self._read_others(source, index)
            self._compare(history, plan, state.store, response.header.revision, unsure)

    def _open(self, name: str, wal_dir: str, record: Record, stack: ExitStack) -> DirectorySource:
        """Lock and verify the newest data in a directory that is of a replaced cluster."""
        layout = resolve_layout(name, wal_dir)
        if is_directory((path := Path(name).absolute()) / "snap"):
            logs = (path / "wal", Path(wal_dir, path.name, "wal"), Path(wal_dir))
            layout = MemberLayout(Path(name), next(filter(wal.exists, logs), logs[0]))
        found = []
        for data in filter(has_member_data, (layout, *earlier_copies(layout))):
            if not (wal.exists(data.wal_dir) and (ids := read_metadata(wal.RealFiles(), data.wal_dir))):
                raise CommandError(f"{data.wal_dir} holds no log; if the member has a --wal-dir, pass it")
            if Metadata.FromString(ids).ClusterID in record.cluster_ids:
                found.append(data)
        if not found:
            raise CommandError(f"{name} has no data of a cluster that the one at the endpoints has replaced")
        while True:
            if is_bbolt((data := found.pop(0)).backend):
                raise CommandError(f"etcd has written {data.data_dir}, and only etcdpy's data can be read")
            source = DirectorySource(str(data.data_dir), data, 1, stack)
            # A repeated `recover` leaves data without writes.
            if source.has_written or source.facts.damage or not found:
                break
        self.notes += [f"Older data was not read: {data.data_dir}" for data in found]
        if damage := "its peers disagree" if source.facts.has_disagreement else source.verified().damage:
            raise CommandError(f"cannot use {source.facts.name} ({damage}); {OTHER_MEMBER}")
        if source.needs_salvage:
            self.notes.append("The log may end in a torn record. Writes from there on cannot be read.")
        return source

    def _read_writes(self, store: Store, committed: int) -> None:
        for event in store.events_between(self.fork + 1, store.revision):
            pair = KeyValue.FromString(event.kv)
            deleted = None if pair.version else store.get_at(event.key, event.mod_revision - 1)
            if pair.lease or KeyValue.FromString(deleted or b"").lease:
                self._leased.add(event.key)
                continue
            self._leased.discard(event.key)
            value = pair.value if pair.version else None
            self.writes.append(Write(event.mod_revision, event.key, value, event.mod_revision <= committed))
        if store.compact_revision > self.fork:
            self.notes.append("The old member has compacted, so the list lacks overwritten values.")

    def _read_others(self, source: DirectorySource, index: int) -> None:
        entries = source.facts.entries
        if not all(at in entries and entries[at].content for at in range(index + 1, source.facts.last_index)):
            self.others.append("unknown ones, which the log no longer has")
            return
        for entry in filter(write_id, source.entries_after(index)):
            kind, request, _ = decode_entry(entry.data) or ("", None, None)
            if kind.startswith(("auth", "v2")):
                names = (getattr(request, field, "") for field in ("user", "name", "role", "Path"))
                self.others.append(" ".join([kind, *filter(None, names)]))

    def _compare(self, history: History, plan: Plan, store: Store, start: int, unsure: KeyState) -> None:
        is_whole = start > 0 and history.has(start)  # the new cluster still has all of its history
        baseline = max(start if is_whole else history.oldest_revision(), self.fork)
        listed = {write.key for write in self.writes} | self._leased
        olds = history.selection.read(StoreReader(store).read, PAGE_KEYS)
        for key, old, new in side_by_side(olds, history.pairs(baseline, page_keys_max=PAGE_KEYS)):
            is_as_at_fork = is_whole if new is None else new.mod_revision <= self.fork
            if store.revision < self.fork or (old and old.mod_revision <= self.fork):
                if old != new and is_as_at_fork:
                    raise CommandError(f"the cluster's keys contradict {self.name}; {OTHER_MEMBER}")
            elif old or key in listed or (new and new.create_revision <= self.fork):
                if new and not new.lease and key not in listed:
                    self.writes.append(Write(0, key, None, is_committed=True))
                if key in self._leased:
                    plan.add(key, KeyValue(lease=1), new)
                elif is_as_at_fork:
                    plan.add(key, old, new)
                elif content(old) == content(new):
                    plan.add(key, old, None, KeyState.RESTORED)
                else:
                    is_created = old and not new and old.create_revision > self.fork
                    plan.add(key, old, new, unsure if is_created else KeyState.MODIFIED)
        if baseline < self.current:
            record_later_writes(history, plan, baseline, self.current)


def _find_fork(source: DirectorySource, record: Record) -> tuple[int, int] | None:
    """Return the fork's index and revision, or None if no write is lost. Adds later entries to `facts`."""
    facts = source.facts
    logs = [log for log in record.logs if log.is_kept]
    # Any recovery keeps all of a log without writes, so such a log does not show a failover.
    kept = [log for log in logs if log.writes or log.first_index > 1 or record.revision == 1]
    if record.is_rewind or not (kept := [log for log in kept if log.history.cluster_id == facts.cluster_id]):
        raise CommandError(
            f"the cluster was not recovered from a whole log that {facts.name} continues, but to a point in "
            "time, from a snapshot or by a salvage. A replay could redo what that was meant to undo"
        )
    ends = {max([log.committed, *log.terms.values()]): log for log in kept}
    window = range(min(ends[max(ends)].first_index, facts.last_index), facts.last_index + 1)
    source.facts = replace(facts, entries={**facts.entries, **source.read_entries([window])})
    writes = {index: entry.write_id for index, entry in source.facts.entries.items() if entry.write_id}
    tail = replace(source.facts.tail, writes=writes)
    if tail.first_index > facts.last_index:
        raise CommandError(f"the log of {facts.name} lacks its last entry; {OTHER_MEMBER}")
    if is_read(tail, kept):
        return None
    # A later recovery has compacted the deletions of the cluster in between, unless that one had no writes.
    known = {facts.cluster_id, *(source.record.cluster_ids if source.record else ())}
    if any(count_unread(log, ()) for log in logs if log.history.cluster_id not in known):
        raise CommandError(f"the cluster was used and recovered again after it had left {facts.name}")
    if not is_read(ends[max(ends)], [tail]):
        raise CommandError(f"{facts.name} does not continue the recovered log; {OTHER_MEMBER}")
    return max(ends), ends[max(ends)].revision or record.revision
