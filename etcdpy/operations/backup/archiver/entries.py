"""Classifies raft entries for the archiver: logins, account changes, and entries that have no effect."""

from collections.abc import Sequence

from google.protobuf.message import DecodeError

from etcdpy.proto.raft_internal_pb2 import InternalRaftRequest
from etcdpy.proto.rpc_pb2 import AlarmRequest
from etcdpy.proto.wire.protobuf import encode_varint
from etcdpy.raft.messages import Entry
from etcdpy.server.apply.requests import decode_entry, split_request

_LOGIN = "authenticate"
# An entry without these bytes is not a login, so it need not be decoded.
_LOGIN_TAG = encode_varint(InternalRaftRequest.DESCRIPTOR.fields_by_name[_LOGIN].number << 3 | 2)
# Kinds of requests that have had no effect if the revision is unchanged.
_READING_KINDS = frozenset(
    {_LOGIN, "range", "put", "delete_range", "txn"}
    | {"auth_status", "auth_user_get", "auth_user_list", "auth_role_get", "auth_role_list"}
)


def without_logins(entries: Sequence[Entry]) -> list[Entry]:
    """Replace each login with an empty entry, because a login contains a valid token."""
    return [
        Entry(entry.term, entry.index) if _LOGIN_TAG in entry.data and is_login(entry) else entry
        for entry in entries
    ]


def last_account_change(entries: Sequence[Entry]) -> int | None:
    """Return the index of the last entry that may change users or roles; None if there is none."""
    for entry in reversed(entries):
        if (
            entry.data
            and not entry.type
            and _kind(entry.data).startswith("auth_")
            and not has_no_effect(entry)
        ):
            return entry.index
    return None


def is_login(entry: Entry) -> bool:
    return not entry.type and bool(entry.data) and _kind(entry.data) == _LOGIN


def has_no_effect(entry: Entry) -> bool:
    """Return whether an entry had no effect. Call this only for entries that did not change the revision.

    Examples are the logins and health checks of an idle cluster.
    """
    if entry.type or not entry.data:
        return not entry.type
    parts = split_request(entry.data)
    if parts is not None and parts[0] == "alarm":
        decoded = decode_entry(entry.data)
        return decoded is not None and decoded[1].action == AlarmRequest.GET
    return parts is not None and parts[0] in _READING_KINDS


def _kind(data: bytes) -> str:
    try:
        parts = split_request(data) or decode_entry(data)
    except DecodeError:
        return ""
    return "" if parts is None else parts[0]
