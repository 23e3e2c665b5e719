"""Persists the v2 store in a backend bucket: one row per node, one per event, and one for metadata.

Node rows are keyed by a sequence number in creation order. As a result, a directory is read before its
children, and the path length is not limited by the maximum database key size.
"""

import json

from etcdpy.api.v2.store.events import MalformedEvent, V2Event, parse_event
from etcdpy.api.v2.store.node import Node
from etcdpy.server.interfaces.extension import CorruptExtension
from etcdpy.state.cluster.member import go_json
from etcdpy.storage.backend import Bucket
lazy from etcdpy.state.cluster.membership import BucketWriter

META_KEY = b"meta"
_NODE = b"n"
_EVENT = b"e"


class CorruptRows(CorruptExtension):
    """The rows of the bucket are malformed or inconsistent."""


class RowWriter:
    """Writes each change of the store to the bucket."""

    def __init__(self, buckets: BucketWriter, next_row: int = 1) -> None:
        self._buckets = buckets
        self._next_row = next_row

    def save_node(self, node: Node) -> None:
        """Write a node. A new node gets the next row number."""
        if not node.row:
            node.row = self._next_row
            self._next_row += 1
        value = None if node.is_dir else node.value
        fields = [node.path, node.created_index, node.modified_index, node.expire_ns, value]
        self._buckets.put(Bucket.V2, _NODE + node.row.to_bytes(8, "big"), go_json(fields))

    def delete_node(self, node: Node) -> None:
        self._buckets.delete(Bucket.V2, _NODE + node.row.to_bytes(8, "big"))

    def save_event(self, event: V2Event, dropped: V2Event | None) -> None:
        """Write a new event and its index, and delete the event that the history has dropped."""
        self._buckets.put(Bucket.V2, _EVENT + event.index.to_bytes(8, "big"), go_json(event.fields()))
        if dropped is not None:
            self._buckets.delete(Bucket.V2, _EVENT + dropped.index.to_bytes(8, "big"))
        self.save_index(event.index)

    def save_index(self, index: int) -> None:
        self._buckets.put(Bucket.V2, META_KEY, go_json({"index": index, "nextRow": self._next_row}))


def read_rows(buckets: BucketWriter) -> tuple[int, list[Node], list[V2Event], int]:
    """Return the index, the nodes in the order of creation, the events and the next free row number.

    The parents of the nodes are not set.

    Raises:
        CorruptRows: a row is malformed.
    """
    index = 0
    next_row = 1
    nodes: list[Node] = []
    events: list[V2Event] = []
    try:
        for key, value in buckets.items(Bucket.V2):
            fields = json.loads(value)
            if key == META_KEY:
                index = int(fields["index"])
                next_row = int(fields["nextRow"])
            elif key.startswith(_EVENT):
                events.append(parse_event(fields))
            else:
                path, created, modified, expire_ns, text = fields
                row = int.from_bytes(key.removeprefix(_NODE), "big")
                nodes.append(
                    Node(path, created, modified, value=text, parent=None, expire_ns=expire_ns, row=row)
                )
    except (ValueError, TypeError, KeyError, MalformedEvent) as error:
        raise CorruptRows(f"v2 store in the backend: {error}") from error
    return index, nodes, events, next_row
