"""The record of a run: what clients sent and received. Times are seconds of the monotonic clock."""

from dataclasses import dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from pathlib import Path

LEASE_PREFIX = "lease/"


class Change(NamedTuple):
    """A watch event, or the state of a key that a response reports. A deletion has the value None."""

    revision: int
    key: str
    value: str | None
    version: int


class Outcome(StrEnum):
    OK = "ok"
    FAILED = "failed"
    """The client was told that the request had no effect."""
    UNKNOWN = "unknown"


@dataclass(slots=True)
class Operation:
    """One call of a client.

    Attributes:
        writes: pairs of key and value; None deletes the key. Empty for a read.
        expected: if not None, the writes happen only if this is the `mod_revision` of `key`.
        revision: of the response's header.
        seen: the state of `key` before the operation, according to the response; None if it did not exist.
    """

    client: str
    kind: str
    key: str
    writes: tuple[tuple[str, str | None], ...] = ()
    expected: int | None = None
    start: float = 0.0
    end: float = 0.0
    outcome: Outcome = Outcome.UNKNOWN
    revision: int = 0
    seen: Change | None = None
    error: str = ""


class Promise(NamedTuple):
    """A confirmed grant or renewal. `term` is that of the response's header."""

    lease: int
    sent_at: float
    ttl: int
    term: int


class LeaseEnd(NamedTuple):
    """A client has learnt that a lease is gone. `term` is that of a refused renewal; 0 for a deleted key."""

    lease: int
    seen_at: float
    term: int = 0


@dataclass
class History:
    """Everything that the checkers need.

    Attributes:
        watches: the events that each watcher has received. All watch every key from the first revision.
        resumed_watches: how often a watch was continued on a new stream.
        log: all changes, as a new watch without faults reports them after the run.
        contents, hashes: the keys and the result of HashKV of each member after the run.
        etcd_terms: the terms in which a member of etcd was the leader.
        etcd_revocations: the leases that a member of etcd revoked after it had lost the leadership.
        faults: the start time and description of each fault.
    """

    operations: list[Operation] = field(default_factory=list)
    watches: dict[str, list[Change]] = field(default_factory=dict)
    resumed_watches: int = 0
    promises: list[Promise] = field(default_factory=list)
    lease_ends: list[LeaseEnd] = field(default_factory=list)
    log: list[Change] = field(default_factory=list)
    contents: dict[str, list[Change]] = field(default_factory=dict)
    hashes: dict[str, int] = field(default_factory=dict)
    etcd_terms: list[int] = field(default_factory=list)
    etcd_revocations: list[int] = field(default_factory=list)
    faults: list[tuple[float, str]] = field(default_factory=list)

    def save(self, path: Path) -> None:
        """Write one line for each record, so that `grep` finds everything about a key or a lease."""
        with path.open("w") as file:
            for name, value in vars(self).items():
                for part, records in value.items() if isinstance(value, dict) else [("", value)]:
                    for record in records if isinstance(records, list) else [records]:
                        file.write(f"{name} {part} {record!r}\n")
