"""Finds the clients' writes in a log."""

from contextlib import suppress
from typing import Final

from etcdpy.operations.fencing.records import DESCRIBED_ENTRIES_MAX, UNKNOWN_WRITE, History, LogTail
from etcdpy.proto.entry_ids import request_id
from etcdpy.server.apply import old_requests
from etcdpy.server.apply.requests import kind_of
lazy from etcdpy.raft.messages import Entry
lazy from etcdpy.raft.raw_node import RawNode

# A cluster that nobody uses still publishes and compacts, and monitoring logs in and lists the alarms.
# An expiry is not listed here, because it looks like a client's revocation.
_NO_WRITES: Final = frozenset(
    {"cluster_member_attr_set", "cluster_version_set", "downgrade_info_set", "compaction", "lease_checkpoint"}
    | {"alarm", "authenticate", "range", "auth_status"}
    | {"auth_user_get", "auth_user_list", "auth_role_get", "auth_role_list"}
)
_V2_WRITES: Final = ("PUT", "POST", "DELETE")


def write_id(entry: Entry) -> int:
    """Return 0 for an entry that is certainly no client's write, and otherwise its request id."""
    if entry.type or not entry.data:
        return 0
    if (request := old_requests.parse(entry.data)) is not None:
        is_write = request.Method in _V2_WRITES and not request.Path.startswith(old_requests.MEMBERSHIP)
    else:
        is_write = kind_of(entry.data) not in _NO_WRITES
    with suppress(IndexError, ValueError):
        return (request_id(entry.data) or UNKNOWN_WRITE) if is_write else 0
    return UNKNOWN_WRITE


def read_tail(node: RawNode, history: History) -> LogTail:
    """Describe the end of a running member's log."""
    first_index = max(node.first_index, node.last_index - DESCRIBED_ENTRIES_MAX)
    entries = node.entries(first_index, node.last_index)
    writes = {entry.index: write for entry in entries if (write := write_id(entry))}
    terms = {node.term_at(first_index - 1) or 0: first_index - 1} | {
        entry.term: entry.index for entry in entries
    }
    # `--force-new-cluster` may have removed members in entries that a start has yet to apply.
    members = (*node.conf_state.voters, *node.conf_state.learners) if node.applied >= node.commit else ()
    return LogTail(history, first_index, writes, node.commit, terms, frozenset(members))
