"""Events of the v2 store, and their JSON format for clients, the history and dumps."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from enum import StrEnum

SECOND_NS = 1_000_000_000
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
# How Go formats the zero time.
NO_TIME = "0001-01-01T00:00:00Z"


class V2Action(StrEnum):
    """The operation that caused an event."""

    GET = "get"
    CREATE = "create"
    SET = "set"
    UPDATE = "update"
    DELETE = "delete"
    COMPARE_AND_SWAP = "compareAndSwap"
    COMPARE_AND_DELETE = "compareAndDelete"
    EXPIRE = "expire"


class MalformedEvent(ValueError):
    """The JSON is not a valid event."""


@dataclass(slots=True)
class NodeView:
    """A key's state at one index. `value` is None for a directory. `expire_ns` is 0 if there is no TTL."""

    key: str
    modified_index: int
    created_index: int
    value: str | None = None
    is_dir: bool = False
    expire_ns: int = 0
    ttl: int = 0
    nodes: Sequence[NodeView] = ()

    def fields(self, prefix: str = "") -> dict[str, object]:
        """Return the fields of the JSON object in Go's order. `prefix` is removed from keys."""
        key = self.key.removeprefix(prefix)
        fields: dict[str, object] = {"key": key} if key else {}
        if self.value is not None:
            fields["value"] = self.value
        if self.is_dir:
            fields["dir"] = True
        if self.expire_ns:
            fields["expiration"] = format_time(self.expire_ns)
        if self.ttl:
            fields["ttl"] = self.ttl
        if self.nodes:
            fields["nodes"] = [node.fields(prefix) for node in self.nodes]
        if self.modified_index:
            fields["modifiedIndex"] = self.modified_index
        if self.created_index:
            fields["createdIndex"] = self.created_index
        return fields


@dataclass(slots=True)
class V2Event:
    """An action on a key. `etcd_index` is the store index at that time; it is not part of the JSON."""

    action: V2Action
    node: NodeView
    prev_node: NodeView | None = None
    is_refresh: bool = False
    etcd_index: int = 0

    @property
    def index(self) -> int:
        """Index of the store at which the event happened."""
        return self.node.modified_index

    @property
    def is_created(self) -> bool:
        """Whether the key did not exist before."""
        return self.action is V2Action.CREATE or (self.action is V2Action.SET and self.prev_node is None)

    def fields(self) -> dict[str, object]:
        """Return the event as a JSON object for the stored history."""
        fields: dict[str, object] = {"action": self.action.value, "node": self.node.fields()}
        if self.prev_node is not None:
            fields["prevNode"] = self.prev_node.fields()
        if self.is_refresh:
            fields["refresh"] = True
        return fields


def parse_event(fields: object) -> V2Event:
    """Parse an event from a JSON object in the stored history.

    Raises:
        MalformedEvent: the object is not a valid event.
    """
    if not isinstance(fields, dict):
        raise MalformedEvent(f"an event is {fields!r}")
    try:
        action = V2Action(str(fields.get("action")))
    except ValueError as error:
        raise MalformedEvent(str(error)) from error
    prev_node = fields.get("prevNode")
    return V2Event(
        action,
        _parse_node(fields.get("node")),
        None if prev_node is None else _parse_node(prev_node),
        fields.get("refresh") is True,
    )


def _parse_node(fields: object) -> NodeView:
    if not isinstance(fields, dict):
        raise MalformedEvent(f"a node is {fields!r}")
    value = fields.get("value")
    if value is not None and not isinstance(value, str):
        raise MalformedEvent(f"a value is {value!r}")
    expiration = fields.get("expiration")
    return NodeView(
        str(fields.get("key", "")),
        read_integer(fields, "modifiedIndex"),
        read_integer(fields, "createdIndex"),
        value,
        fields.get("dir") is True,
        0 if expiration is None else parse_time(expiration),
        read_integer(fields, "ttl"),
    )


def read_integer(fields: Mapping[str, object], name: str) -> int:
    """Return an integer field of a JSON object, 0 if it is missing. Raises MalformedEvent."""
    value = fields.get(name, 0)
    if not isinstance(value, int) or isinstance(value, bool):
        raise MalformedEvent(f"{name} is {value!r}")
    return value


def seconds_left(expire_ns: int, now_ns: int) -> int:
    """Return the whole seconds until `expire_ns`.

    The result is rounded up for a future time, and toward zero for a past time.
    """
    left = expire_ns - now_ns
    return -(-left // SECOND_NS) if left > 0 else -(abs(left) // SECOND_NS)


def format_time(time_ns: int) -> str:
    """Format a time as RFC 3339, in UTC and without trailing zeros."""
    seconds, nanoseconds = divmod(time_ns, SECOND_NS)
    text = (_EPOCH + timedelta(seconds=seconds)).strftime("%Y-%m-%dT%H:%M:%S")
    decimals = f".{nanoseconds:09}".rstrip("0") if nanoseconds else ""
    return f"{text}{decimals}Z"


def parse_time(text: object) -> int:
    """Parse a time into nanoseconds since the Unix epoch (0 for Go's zero time). Raises MalformedEvent."""
    if text == NO_TIME:
        return 0
    try:
        assert isinstance(text, str)
        whole, _, decimals = text.removesuffix("Z").partition(".")
        moment = datetime.strptime(whole, "%Y-%m-%dT%H:%M:%S").replace(tzinfo=UTC)
        seconds = (moment - _EPOCH) // timedelta(seconds=1)
        return seconds * SECOND_NS + int(decimals[:9].ljust(9, "0") if decimals else 0)
    except (AssertionError, ValueError) as error:
        raise MalformedEvent(f"a time is {text!r}") from error
