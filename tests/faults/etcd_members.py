"""Finds out from the files of a finished run what members of etcd did to leases.

etcd can end a lease early in two ways that no other member can prevent:

- Its leader answers renewals until it notices that it is cut off. That takes a number of ticks, and each
  request to transfer the leadership starts the count again. Meanwhile it confirms leases that its successor
  expires, and does not find those that its successor has granted.
- Its leader proposes the revocation of an expired lease like a client's request. If it has stepped down
  meanwhile, it forwards the proposal later, although its successor has renewed the lease.
"""

import contextlib
import re
from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError

from etcdpy.proto import raft_internal_pb2, raft_pb2
from etcdpy.storage.wal.record import BadRecord, RecordKind, RecordReader

if TYPE_CHECKING:
    from pathlib import Path

    from tests.faults.cluster import FaultyCluster, Node


def terms_led_by_etcd(cluster: FaultyCluster) -> dict[int, Node]:
    """Return the leader of each term in which it was a member of etcd."""
    return {
        int(term): node
        for node in cluster.nodes
        if cluster.kind_of(node.member).name.startswith("etcd-3.")
        for term in re.findall(rb"became leader at term (\d+)", node.member.log_path.read_bytes())
    }


def leases_revoked_by_former_leaders(cluster: FaultyCluster) -> list[int]:
    """Return the leases whose first revocation came from a member of etcd that was no longer the leader."""
    leaders = terms_led_by_etcd(cluster)
    # A request id begins with the low 16 bits of the proposer's id. The clients of a run revoke no lease.
    proposers = {node.id & 0xFFFF: node for node in leaders.values()}
    is_forwarded: dict[int, bool] = {}
    for entry in _read_entries(cluster.directory) if leaders else ():
        try:
            request = raft_internal_pb2.InternalRaftRequest.FromString(entry.Data)
        except DecodeError:
            continue  # a request of the v2 API, which etcd 3.5 uses to publish its attributes
        if request.HasField("lease_revoke"):
            proposer = proposers.get(request.header.ID >> 48)
            is_forwarded.setdefault(request.lease_revoke.ID, proposer not in (None, leaders.get(entry.Term)))
    return [lease for lease in is_forwarded if is_forwarded[lease]]


def _read_entries(directory: Path) -> list[raft_pb2.Entry]:
    """Merge the normal entries of all logs. Of those with the same index, the latest term counts."""
    entries = []
    for path in directory.glob("*/member/wal/*.wal"):
        with contextlib.suppress(BadRecord):  # a killed member can leave a torn write
            for _, kind, body in RecordReader(path.read_bytes(), None):
                if kind is RecordKind.ENTRY:
                    entries.append(raft_pb2.Entry.FromString(body))
    by_index = {entry.Index: entry for entry in sorted(entries, key=lambda one: (one.Index, one.Term))}
    return [entry for entry in by_index.values() if entry.Type == raft_pb2.EntryNormal]
