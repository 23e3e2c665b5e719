"""Raft's data types: entries, messages, configurations, and `Ready`, the output of `RawNode`.

Thousands are created per second, so they are mutable dataclasses with slots. These are four times as fast to
create as protobuf messages, and faster than frozen dataclasses. Do not modify an object after passing it on.
`codec` converts them to and from raftpb bytes.

ID 0 means no member. Index 0 is the position before the first entry.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final

from mypy_extensions import mypyc_attr


class EntryType(IntEnum):
    """Type of a log entry. The values match raftpb. `codec` rejects raftpb's `EntryConfChangeV2`."""

    NORMAL = 0
    CONF_CHANGE = 1


class MessageType(IntEnum):
    """Type of a Raft message. The values match raftpb. `LOCAL_TYPES` are never sent."""

    HUP = 0
    BEAT = 1
    PROP = 2
    APP = 3
    APP_RESP = 4
    VOTE = 5
    VOTE_RESP = 6
    SNAP = 7
    HEARTBEAT = 8
    HEARTBEAT_RESP = 9
    UNREACHABLE = 10
    SNAP_STATUS = 11
    CHECK_QUORUM = 12
    TRANSFER_LEADER = 13
    TIMEOUT_NOW = 14
    READ_INDEX = 15
    READ_INDEX_RESP = 16
    PRE_VOTE = 17
    PRE_VOTE_RESP = 18
    STORAGE_APPEND = 19
    STORAGE_APPEND_RESP = 20
    STORAGE_APPLY = 21
    STORAGE_APPLY_RESP = 22
    FORGET_LEADER = 23


class Role(IntEnum):
    """Role of a member in its current term."""

    FOLLOWER = 0
    CANDIDATE = 1
    LEADER = 2
    PRE_CANDIDATE = 3


class ConfChangeType(IntEnum):
    """Type of a configuration change. The values match raftpb."""

    ADD_NODE = 0
    REMOVE_NODE = 1
    UPDATE_NODE = 2
    ADD_LEARNER_NODE = 3


LOCAL_TYPES: Final = frozenset(
    {
        MessageType.HUP,
        MessageType.BEAT,
        MessageType.UNREACHABLE,
        MessageType.SNAP_STATUS,
        MessageType.CHECK_QUORUM,
        MessageType.STORAGE_APPEND,
        MessageType.STORAGE_APPEND_RESP,
        MessageType.STORAGE_APPLY,
        MessageType.STORAGE_APPLY_RESP,
    }
)
"""Message types that etcd uses only within a member. They are dropped if they come from the network."""

RESPONSE_TYPES: Final = frozenset(
    {
        MessageType.APP_RESP,
        MessageType.VOTE_RESP,
        MessageType.HEARTBEAT_RESP,
        MessageType.READ_INDEX_RESP,
        MessageType.PRE_VOTE_RESP,
    }
)
"""Response message types. They are dropped if the sender is not in the configuration."""

LEADER_TYPES: Final = frozenset({MessageType.APP, MessageType.HEARTBEAT, MessageType.SNAP})
"""Message types that only a leader sends, and that therefore identify the leader of their term."""

FORWARDED_TYPES: Final = frozenset({MessageType.PROP, MessageType.READ_INDEX, MessageType.TRANSFER_LEADER})
"""Message types that followers forward to the leader. `from_` remains the original sender."""

CAMPAIGN_TRANSFER: Final = b"CampaignTransfer"
"""Context of a vote request in a leadership transfer. It overrides the leader lease."""

CAMPAIGN_EARLY: Final = b"CampaignEarly"
"""Context of a vote request in an early election (see `early_election`). etcd ignores this context."""


# The log keeps thousands of entries. If the garbage collector tracked them, they would start its collections.
@mypyc_attr(acyclic=True)
@dataclass(slots=True, init=False)
class Entry:
    """A log entry. Once it is in the log, `encoded` holds its raftpb bytes for the WAL and the peers."""

    term: int
    index: int
    type: EntryType
    data: bytes
    encoded: bytes = field(compare=False, repr=False)

    def __init__(
        self,
        term: int,
        index: int,
        type: EntryType = EntryType.NORMAL,
        data: bytes = b"",
        encoded: bytes = b"",
    ) -> None:
        self.term = term
        self.index = index
        self.type = type
        self.data = data
        self.encoded = encoded


@dataclass(slots=True, init=False)
class HardState:
    """State that must be saved before messages that depend on it are sent."""

    term: int
    vote: int
    commit: int

    def __init__(self, term: int = 0, vote: int = 0, commit: int = 0) -> None:
        self.term = term
        self.vote = vote
        self.commit = commit


@dataclass(slots=True, init=False)
class SoftState:
    """Volatile state that is never persisted: the current leader and this member's role."""

    leader: int
    role: Role

    def __init__(self, leader: int = 0, role: Role = Role.FOLLOWER) -> None:
        self.leader = leader
        self.role = role


@dataclass(slots=True)
class ConfState:
    """Cluster configuration, with IDs in ascending order."""

    voters: list[int] = field(default_factory=list)
    learners: list[int] = field(default_factory=list)


@dataclass(slots=True)
class Snapshot:
    """Snapshot of the state up to `index`. Raft does not read `data`, which belongs to the server."""

    index: int
    term: int
    conf_state: ConfState
    data: bytes = b""


@dataclass(slots=True, init=False)
class Message:
    """Message between members. Each type uses some of the fields; the others keep their defaults."""

    type: MessageType
    to: int
    from_: int
    term: int
    log_term: int
    index: int
    entries: Sequence[Entry]
    commit: int
    vote: int
    snapshot: Snapshot | None
    reject: bool
    reject_hint: int
    context: bytes

    def __init__(
        self,
        type: MessageType,
        to: int = 0,
        from_: int = 0,
        term: int = 0,
        log_term: int = 0,
        index: int = 0,
        entries: Sequence[Entry] = (),
        commit: int = 0,
        vote: int = 0,
        snapshot: Snapshot | None = None,
        reject: bool = False,
        reject_hint: int = 0,
        context: bytes = b"",
    ) -> None:
        self.type = type
        self.to = to
        self.from_ = from_
        self.term = term
        self.log_term = log_term
        self.index = index
        self.entries = entries
        self.commit = commit
        self.vote = vote
        self.snapshot = snapshot
        self.reject = reject
        self.reject_hint = reject_hint
        self.context = context


@dataclass(slots=True)
class ConfChange:
    """A change to a single member, which is the only kind of change that etcd proposes."""

    type: ConfChangeType = ConfChangeType.ADD_NODE
    node_id: int = 0
    context: bytes = b""
    id: int = 0


@dataclass(slots=True, init=False)
class ReadState:
    """Confirmed read: the request with this `context` may be served once `index` is applied."""

    index: int
    context: bytes

    def __init__(self, index: int, context: bytes) -> None:
        self.index = index
        self.context = context


@dataclass(slots=True, init=False)
class Ready:
    """Output of `RawNode`. The caller processes it in this order:

    1. Save `snapshot`, then `entries`, then `hard_state`. Fsync if `must_sync`.
    2. Send `messages`. A leader may send them while it saves, because its own copy of the entries counts only
       after `advance`. Other members must save first, because their messages acknowledge what was saved.
    3. Apply `committed_entries` in order, and serve the reads in `read_states`.
    4. Call `RawNode.advance(ready)`.

    `entries` replace all saved entries at their index and above.
    """

    soft_state: SoftState | None
    hard_state: HardState | None
    entries: list[Entry]
    snapshot: Snapshot | None
    committed_entries: list[Entry]
    messages: list[Message]
    read_states: list[ReadState]
    must_sync: bool

    def __init__(
        self,
        soft_state: SoftState | None = None,
        hard_state: HardState | None = None,
        entries: list[Entry] | None = None,
        snapshot: Snapshot | None = None,
        committed_entries: list[Entry] | None = None,
        messages: list[Message] | None = None,
        read_states: list[ReadState] | None = None,
        must_sync: bool = False,
    ) -> None:
        self.soft_state = soft_state
        self.hard_state = hard_state
        self.entries = [] if entries is None else entries
        self.snapshot = snapshot
        self.committed_entries = [] if committed_entries is None else committed_entries
        self.messages = [] if messages is None else messages
        self.read_states = [] if read_states is None else read_states
        self.must_sync = must_sync
