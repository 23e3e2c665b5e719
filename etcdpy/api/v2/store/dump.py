"""Exports the v2 store to the JSON format of raft snapshots, and imports it.

The membership in the JSON comes from the `cluster` package; keys, index and history come from the store.
Directories may be nested deeper than Python's JSON encoder supports, so the tree is encoded without
recursion.
"""

from collections import deque
from collections.abc import Iterator, Mapping

from etcdpy.api.v2.store.events import (
    NO_TIME,
    MalformedEvent,
    V2Event,
    format_time,
    parse_event,
    parse_time,
    read_integer,
)
from etcdpy.api.v2.store.history import CAPACITY
from etcdpy.api.v2.store.node import Node
from etcdpy.api.v2.store.requests import KEYS_ROOT
from etcdpy.api.v2.store.rows import RowWriter
from etcdpy.state.cluster.member import MalformedMember, go_json, load_object
from etcdpy.state.cluster.v2_format import ClusterState, MalformedStore, store_json
lazy from etcdpy.api.v2.store.store import V2Store
lazy from etcdpy.state.cluster.membership import BucketWriter

# Lowest index written to a dump. Zero would mean that the store has never been written to.
INDEX_MIN = 1


def dump(cluster: ClusterState, store: V2Store) -> bytes:
    """Encode the membership and the v2 store as the data of a Raft snapshot."""
    trees = {node.name: _encode_tree(node) for node in store.directories}
    return store_json(cluster, trees, max(store.index, INDEX_MIN), _history_fields(store))


def _encode_tree(top: Node) -> bytes:
    pieces: list[bytes] = []
    # Stack of nodes still to be encoded, interleaved with the JSON text that goes between them.
    rest: list[Node | bytes] = [top]
    while rest:
        part = rest.pop()
        if isinstance(part, bytes):
            pieces.append(part)
            continue
        pieces.append(_encode_node_start(part))
        if part.children is None:
            pieces.append(b"null}")
            continue
        pieces.append(b"{")
        rest.append(b"}}")
        for number, child in enumerate(reversed(part.children.values())):
            if number:
                rest.append(b",")
            rest += [child, go_json(child.name) + b":"]
    return b"".join(pieces)


def _encode_node_start(node: Node) -> bytes:
    fields = {
        "Path": node.path,
        "CreatedIndex": node.created_index,
        "ModifiedIndex": node.modified_index,
        "ExpireTime": format_time(node.expire_ns) if node.expire_ns else NO_TIME,
        "Value": node.value,
    }
    return go_json(fields)[:-1] + b',"Children":'


def _history_fields(store: V2Store) -> dict[str, object]:
    events: list[object] = [event.fields() for event in store.history]
    size = len(events)
    queue = {
        "Events": events + [None] * (CAPACITY - size),
        "Size": size,
        "Front": 0,
        "Back": size % CAPACITY,
        "Capacity": CAPACITY,
    }
    history = store.history
    return {
        "EventHistory": {
            "Queue": queue,
            "StartIndex": history.start_index,
            "LastIndex": history.last_index,
        }
    }


def import_dump(data: bytes, buckets: BucketWriter) -> None:
    """Write the keys, the index and the history of a dump into an empty bucket.

    Raises:
        MalformedStore: the data is not a valid dump.
    """
    try:
        fields = load_object(data)
        writer = RowWriter(buckets)
        index = read_integer(fields, "CurrentIndex")
        for node in _read_nodes(fields):
            writer.save_node(node)
        for event in _read_events(fields, index):
            writer.save_event(event, None)
        writer.save_index(index)
    except (MalformedMember, MalformedEvent) as error:
        raise MalformedStore(f"raft snapshot data: {error}") from error


def _read_nodes(fields: Mapping[str, object]) -> Iterator[Node]:
    """Yield all keys except the membership keys. Directories come before their children."""
    root = dict(_children(fields.get("Root")))
    root.pop("0", None)
    top = _children(root.pop(KEYS_ROOT[1:], None))
    rest = deque((f"{KEYS_ROOT}/{name}", node) for name, node in top.items())
    rest += [(f"/{name}", node) for name, node in root.items()]
    while rest:
        path, node = rest.popleft()
        value = node.get("Value", "") if isinstance(node, dict) else None
        if not isinstance(node, dict) or not isinstance(value, str) or node.get("Path") != path:
            raise MalformedEvent(f"the node at {path!r} is {node!r}")
        is_dir = node.get("Children") is not None
        yield Node(
            path,
            read_integer(node, "CreatedIndex"),
            read_integer(node, "ModifiedIndex"),
            value=None if is_dir else value,
            parent=None,
            expire_ns=parse_time(node.get("ExpireTime", NO_TIME)),
        )
        rest += [(f"{path}/{name}", child) for name, child in _children(node).items()]


def _children(node: object) -> Mapping[str, object]:
    children = node.get("Children") if isinstance(node, dict) else None
    if children is not None and not isinstance(children, dict):
        raise MalformedEvent("children are not an object")
    return children or {}


def _read_events(fields: Mapping[str, object], index: int) -> list[V2Event]:
    """Return the contiguous run of history events that ends at `index`."""
    hub = fields.get("WatcherHub")
    history = hub.get("EventHistory") if isinstance(hub, dict) else None
    queue = history.get("Queue") if isinstance(history, dict) else None
    if not isinstance(queue, dict):
        return []
    ring = queue.get("Events")
    front = read_integer(queue, "Front")
    if not isinstance(ring, list):
        return []
    events = [parse_event(stored) for stored in ring[front:] + ring[:front] if stored is not None]
    kept: list[V2Event] = []
    for event in reversed(events):
        if event.index != index - len(kept):
            break
        kept.append(event)
    return kept[::-1]
