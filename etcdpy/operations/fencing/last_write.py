"""Finds the last write of a client in a member's log.

The log is searched about once a second, backwards from its end. So a write itself costs nothing.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from google.protobuf.message import DecodeError

from etcdpy.operations.fencing.sides import Activity, Write
from etcdpy.proto.raft_internal_pb2 import InternalRaftRequest
from etcdpy.raft import codec as raft_codec
from etcdpy.raft.errors import RaftError
from etcdpy.raft.messages import ConfChangeType, EntryType
from etcdpy.server.apply import old_requests
from etcdpy.server.apply.requests import kind_of
from etcdpy.server.startup.bootstrap import BOOTSTRAP_TERM

if TYPE_CHECKING:
    from etcdpy.raft.messages import Entry
    from etcdpy.raft.raw_node import RawNode

# A cluster that nobody uses still elects, publishes, compacts and expires leases. Monitoring logs in, and
# lists the alarms. None of that counts.
_WRITES: Final = frozenset(
    {"put", "delete_range", "txn", "lease_grant", "auth_enable", "auth_disable"}
    | {"auth_user_add", "auth_user_delete", "auth_user_change_password"}
    | {"auth_user_grant_role", "auth_user_revoke_role", "auth_role_add", "auth_role_delete"}
    | {"auth_role_grant_permission", "auth_role_revoke_permission"}
)
_V2_WRITES: Final = ("PUT", "POST", "DELETE")


def write_id(entry: Entry, client_revocation: bytes = b"") -> int:
    """Return the request id of an entry that is a client's write or adds a voter. Otherwise return 0.

    Args:
        client_revocation: see `Member`. Other revocations count as expired leases.
    """
    try:
        if entry.type is EntryType.CONF_CHANGE:
            change = raft_codec.decode_conf_change(entry.data)
            return change.id if change.type is ConfChangeType.ADD_NODE else 0
        if entry.type or not entry.data:
            return 0
        if (request := old_requests.parse(entry.data)) is not None:
            is_write = request.Method in _V2_WRITES and not request.Path.startswith(old_requests.MEMBERSHIP)
            return request.ID if is_write else 0
        if kind_of(entry.data) in _WRITES or entry.data == client_revocation:
            return InternalRaftRequest.FromString(entry.data).header.ID
    except (DecodeError, RaftError):
        pass  # the member reports such an entry when it applies it
    return 0


def resumed(stored: Activity | None, node: RawNode, appended_at: float) -> Activity:
    """Return the activity after a start.

    Args:
        stored: it lacks the writes of the last second before a crash, or all that another release has made.
        appended_at: when the log was last changed, which is an upper bound for the time of those writes.
    """
    if stored is None or (stored.write is not None and stored.write.term > node.term):
        stored = Activity()
    return updated(replace(stored, checked_index=min(stored.checked_index, node.commit)), node, appended_at)


def updated(known: Activity, node: RawNode, now: float, client_revocation: bytes = b"") -> Activity:
    """Add the entries after `checked_index`. A write among them gets the time `now`."""
    if node.last_index <= known.checked_index:
        return known
    write = _search(node, known, now, client_revocation)
    if write is None or (known.write is not None and write.position <= known.write.position):
        write = known.write
    return Activity(write, max(known.checked_index, node.commit), known.went_back_at)


def has_bootstrapped(node: RawNode) -> bool:
    """Return whether a log still begins with the initial members."""
    return node.first_index == 1 and node.term_at(1) == BOOTSTRAP_TERM


def _search(node: RawNode, known: Activity, now: float, client_revocation: bytes) -> Write | None:
    after_index = known.checked_index
    compacted_index = node.first_index - 1
    # With a root password, members that have lost their disks bootstrap and enable authentication themselves.
    is_new = known.write is None and has_bootstrapped(node)
    for entry in reversed(node.entries(max(after_index, compacted_index) + 1, node.last_index)):
        request_id = write_id(entry, client_revocation)
        if request_id and not (is_new and _sets_up_root(entry)):
            return Write(entry.term, entry.index, request_id, now)
    # A snapshot may hide a write, unless it is that of a restore.
    term = node.term_at(compacted_index) or 0
    if compacted_index > after_index and term > BOOTSTRAP_TERM:
        return Write(term, compacted_index, 0, now)
    return None


def _sets_up_root(entry: Entry) -> bool:
    if entry.type or not kind_of(entry.data).startswith("auth_"):
        return False
    request = InternalRaftRequest.FromString(entry.data)
    names = (request.auth_user_add.name, request.auth_role_add.name, request.auth_user_grant_role.user)
    return request.HasField("auth_enable") or "root" in names
