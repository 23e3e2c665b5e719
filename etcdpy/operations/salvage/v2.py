"""Rebuilds damaged tables of v2 keys and members from a raft snapshot, which contains both."""

import json
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Final

from etcdpy.api.v2.extension import V2Extension
from etcdpy.api.v2.store.node import Node
from etcdpy.api.v2.store.rows import META_KEY, RowWriter
from etcdpy.operations.offline.stopped_member import MemoryBuckets, replay_into
from etcdpy.server.interfaces.extension import CorruptExtension
from etcdpy.server.startup.bootstrap import BOOTSTRAP_TERM
from etcdpy.state.cluster.membership import CorruptMembership, Membership
from etcdpy.storage.backend import Bucket
lazy from etcdpy.operations.salvage.log import Log
lazy from etcdpy.operations.salvage.report import SalvageReport
lazy from etcdpy.operations.salvage.small import Rows, SmallTable

# The new member does not inherit these, but each change of them advances the index of the v2 store.
_MEMBERSHIP: Final = (Bucket.MEMBERS, Bucket.MEMBERS_REMOVED, Bucket.CLUSTER)
_KEYS_ROOT: Final = "/1"


def rebuild_v2(tables: Mapping[Bucket, SmallTable], log: Log, position: int, report: SalvageReport) -> int:
    """Repair the tables of v2 keys and members. Return the index of the last entry that they include."""
    store = tables[Bucket.V2]
    if not _is_membership_readable(tables):
        for bucket in _MEMBERSHIP:
            tables[bucket].rows = {}
            tables[bucket].is_intact = False
    if store.digest is None and store.is_intact:
        store.is_intact = _is_v2_readable(store.rows)
    damaged = [bucket for bucket in (*_MEMBERSHIP, Bucket.V2) if not tables[bucket].is_intact]
    if not damaged:
        return position
    memory = MemoryBuckets()
    # The snapshot of a restore has no v2 keys, even if the database has.
    snapshots = [snapshot for snapshot in log.snapshots if snapshot.metadata.term > BOOTSTRAP_TERM]
    earlier = next((snapshot for snapshot in snapshots if snapshot.metadata.index <= position), None)
    start = 0 if earlier is None else earlier.metadata.index
    has_base = earlier is not None or log.starts_empty
    is_exact = has_base and log.covers(start, position)
    if not has_base and snapshots and Bucket.V2 in damaged:
        earlier = snapshots[0]
        start = snapshots[0].metadata.index
        is_exact = True
    replay_into(memory, earlier, log.entries(start, position))
    for bucket in damaged:
        if is_exact or bucket is not Bucket.V2:
            tables[bucket].rows = dict(memory.items(bucket))
    if Bucket.V2 not in damaged:
        return position
    if not is_exact:
        report.warn_of_loss(
            "the table of v2 keys is damaged: v2 keys may be lost or wrong, and cannot be named"
        )
        store.rows = _readable_rows(dict(memory.items(Bucket.V2)), store.rows)
    return max(start, position)


def _is_membership_readable(tables: Mapping[Bucket, SmallTable]) -> bool:
    memory = MemoryBuckets()
    for bucket in _MEMBERSHIP:
        for key, value in tables[bucket].rows.items():
            memory.put(bucket, key, value)
    try:
        Membership(memory)
    except CorruptMembership, ValueError:
        return False
    return all(tables[bucket].is_intact for bucket in _MEMBERSHIP)


def _is_v2_readable(rows: Rows) -> bool:
    memory = MemoryBuckets()
    for key, value in rows.items():
        memory.put(Bucket.V2, key, value)
    try:
        V2Extension(memory, Membership(memory))
    except CorruptExtension:
        return False
    return True


def _readable_rows(*versions: Rows) -> Rows:
    """Return a valid store with the newest version of each readable key, and without events."""
    nodes: dict[str, Node] = {}
    index = 0
    for rows in versions:
        with suppress(ValueError, TypeError, KeyError):
            index = max(index, int(json.loads(rows[META_KEY])["index"]))
        for node in _nodes(rows):
            if node.path not in nodes or nodes[node.path].modified_index <= node.modified_index:
                nodes[node.path] = node
            index = max(index, node.modified_index)
    for path in list(nodes):
        while (path := path.rpartition("/")[0]) not in ("", _KEYS_ROOT):
            if path not in nodes or not nodes[path].is_dir:
                nodes[path] = Node(path, index, index, value=None, parent=None)
    memory = MemoryBuckets()
    writer = RowWriter(memory)
    for path in sorted(nodes):  # a directory precedes its children
        writer.save_node(nodes[path])
    writer.save_index(index)
    return dict(memory.items(Bucket.V2))


def _nodes(rows: Rows) -> Iterator[Node]:
    for value in rows.values():
        try:
            fields = json.loads(value)
        except ValueError:
            continue
        match fields:
            case [str(path), int(created), int(modified), int(expire_ns), str() | None as text]:
                if path.startswith(f"{_KEYS_ROOT}/") and "" not in path.split("/")[1:]:
                    yield Node(path, created, modified, value=text, parent=None, expire_ns=expire_ns)
            case _:
                continue  # an event, the index, or a damaged row
