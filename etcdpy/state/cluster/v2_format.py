"""Membership in the format of etcd's v2 store, which Raft snapshots and old log entries use.

etcd 3.5 members read the membership from the v2 store dump in a Raft snapshot. They connect to every peer
that the dump does not list as removed, so it must contain all members, all removed ids and the cluster
version. Logs can also contain two kinds of v2 request, which set a member's attributes and the cluster
version.

The dump is a tree of nodes. Members are under `/0/members`, with one JSON leaf per group of attributes.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

from etcdpy.state.cluster.ids import format_id, parse_id
from etcdpy.state.cluster.member import (
    MalformedMember,
    MemberRecord,
    go_json,
    load_object,
    member_from_fields,
    string_list,
)
from etcdpy.state.cluster.version import Version

MEMBERS = "members"
REMOVED = "removed_members"
VERSION = "version"
RAFT_ATTRIBUTES = "raftAttributes"
ATTRIBUTES = "attributes"


class MalformedStore(ValueError):
    """A v2 store dump or v2 request does not contain valid membership data."""


@dataclass(frozen=True, slots=True)
class ClusterState:
    """The membership in a dump: members by id, ids of removed members, and the cluster version."""

    members: Mapping[int, MemberRecord] = field(default_factory=dict)
    removed: frozenset[int] = frozenset()
    version: Version | None = None


@dataclass(frozen=True, slots=True)
class PublishedAttributes:
    """The v2 request that a member on etcd 3.5 or older uses to publish its name and client URLs."""

    member_id: int
    name: str
    client_urls: tuple[str, ...]


def dump_store(state: ClusterState) -> bytes:
    """Return the v2 store dump for a Raft snapshot, with the membership but no client keys."""
    return store_json(state, {"1": go_json(_directory("/1", {}))})


def store_json(
    state: ClusterState,
    trees: Mapping[str, bytes],
    index: int = 1,
    hub: Mapping[str, object] | None = None,
) -> bytes:
    """Return a dump with the membership and other directories, such as the keys of v2 clients.

    Args:
        trees: JSON of the other directories of the root, by name.
        index: current index of the store.
        hub: the store's event history.
    """
    members = {format_id(member.id): _member_node(member) for _, member in sorted(state.members.items())}
    cluster: dict[str, object] = {MEMBERS: _directory(f"/0/{MEMBERS}", members)}
    if state.removed:
        leaves: dict[str, object] = {
            format_id(member_id): _leaf(f"/0/{REMOVED}/{format_id(member_id)}", "")
            for member_id in sorted(state.removed)
        }
        cluster[REMOVED] = _directory(f"/0/{REMOVED}", leaves)
    if state.version is not None:
        cluster[VERSION] = _leaf(f"/0/{VERSION}", str(state.version))
    root = go_json(_directory("/", {"0": _directory("/0", cluster)}))
    assert root.endswith(b"}}"), root[-20:]
    rest = {} if hub is None else {"WatcherHub": hub}
    tail = go_json({**rest, "CurrentIndex": index, "CurrentVersion": 2})
    others = b"".join(b",%b:%b" % (go_json(name), tree) for name, tree in trees.items())
    return b'{"Root":%b%b}},%b' % (root[:-2], others, tail[1:])


def load_store(data: bytes) -> ClusterState:
    """Read the membership from a dump. Other content is ignored. Raises MalformedStore."""
    try:
        dump = load_object(data)
        if "Root" not in dump:
            raise MalformedMember("no Root")
        root = _children(dump["Root"])
        cluster = _children(root.get("0", {}))
        members = dict(map(_load_member, _children(cluster.get(MEMBERS, {})).items()))
        removed = frozenset(parse_id(name) for name in _children(cluster.get(REMOVED, {})))
        version = _value(cluster[VERSION]) if VERSION in cluster else None
        return ClusterState(members, removed, Version.parse(version) if version is not None else None)
    except ValueError as error:
        raise MalformedStore(f"raft snapshot data: {error}") from error


def decode_request(method: str, path: str, value: str) -> PublishedAttributes | Version:
    """Decode a v2 request that publishes attributes or sets the cluster version.

    Raises:
        MalformedStore: the request is of another kind, or its value is invalid.
    """
    parts = path.split("/")
    try:
        if method == "PUT" and parts == ["", "0", VERSION]:
            return Version.parse(value)
        if method == "PUT" and parts[:3] == ["", "0", MEMBERS] and parts[4:] == [ATTRIBUTES]:
            fields = load_object(value.encode())
            named = member_from_fields({"name": fields.get("name", "")})
            return PublishedAttributes(parse_id(parts[3]), named.name, string_list(fields, "clientURLs"))
    except ValueError as error:
        raise MalformedStore(f"v2 request {method} {path}: {error}") from error
    raise MalformedStore(f"v2 request {method} {path} has no meaning here")


def _member_node(member: MemberRecord) -> dict[str, object]:
    path = f"/0/{MEMBERS}/{format_id(member.id)}"
    raft_fields: dict[str, object] = {"peerURLs": list(member.peer_urls)}
    if member.is_learner:
        raft_fields["isLearner"] = True
    leaves: dict[str, object] = {
        RAFT_ATTRIBUTES: _leaf(f"{path}/{RAFT_ATTRIBUTES}", go_json(raft_fields).decode())
    }
    if member.is_started or member.client_urls:
        fields: dict[str, object] = {"name": member.name} if member.name else {}
        if member.client_urls:
            fields["clientURLs"] = list(member.client_urls)
        leaves[ATTRIBUTES] = _leaf(f"{path}/{ATTRIBUTES}", go_json(fields).decode())
    return _directory(path, leaves)


def _directory(path: str, children: Mapping[str, object]) -> dict[str, object]:
    return _node(path, "", dict(children))


def _leaf(path: str, value: str) -> dict[str, object]:
    return _node(path, value, None)


def _node(path: str, value: str, children: dict[str, object] | None) -> dict[str, object]:
    return {
        "Path": path,
        "CreatedIndex": 1,
        "ModifiedIndex": 1,
        "ExpireTime": "0001-01-01T00:00:00Z",
        "Value": value,
        "Children": children,
    }


def _load_member(item: tuple[str, object]) -> tuple[int, MemberRecord]:
    name, node = item
    member_id = parse_id(name)
    leaves = _children(node)
    if RAFT_ATTRIBUTES not in leaves:
        raise MalformedMember(f"member {name} has no {RAFT_ATTRIBUTES}")
    fields = dict(load_object(_value(leaves[RAFT_ATTRIBUTES]).encode()))
    if ATTRIBUTES in leaves:
        fields.update(load_object(_value(leaves[ATTRIBUTES]).encode()))
    return member_id, member_from_fields({**fields, "id": member_id})


def _children(node: object) -> Mapping[str, object]:
    if not isinstance(node, dict):
        raise MalformedMember("a node is not an object")
    children = node.get("Children") or {}
    if not isinstance(children, dict):
        raise MalformedMember("children are not an object")
    return children


def _value(node: object) -> str:
    value = node.get("Value") if isinstance(node, dict) else None
    if not isinstance(value, str):
        raise MalformedMember("a leaf has no value")
    return value
