"""This member's proposals: their request IDs, their results, and the callbacks that wait for them.

The constructors are explicit because mypyc does not compile the ones that `dataclass` generates.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Protocol

from mypy_extensions import mypyc_attr

from etcdpy.foundation.collector import drop_tracebacks
from etcdpy.proto.wire.protobuf import CONTINUED_PAIRS, encode_varint


class Response(Protocol):
    """A protobuf message, or an object that is encoded like one."""

    def SerializeToString(self) -> bytes:  # noqa: N802  # as in protobuf
        ...


@mypyc_attr(allow_interpreted_subclasses=True)
@dataclass(slots=True, init=False)
class Result:
    """A response or an error, and the store's revision after the request was applied.

    The response header is unset; the member that responds to the client fills it in.
    """

    response: Response | None
    error: Exception | None
    revision: int

    def __init__(
        self,
        response: Response | None = None,
        error: Exception | None = None,
        revision: int = 0,
    ) -> None:
        self.response = response
        self.error = error
        self.revision = revision
        if error is not None:
            drop_tracebacks(error)


Done = Callable[[Result], None]


class Proposer(Protocol):
    """The client's request for which a proposal is made."""

    @property
    def is_abandoned(self) -> bool:
        """Whether the client no longer waits for the result."""

    @property
    def has_unread_input(self) -> bool:
        """Whether the server is behind in reading the request's connection."""


def ignore_result(result: Result) -> None:
    """The callback for a proposal whose result is not needed."""


def on_success(action: Callable[[], None], done: Done) -> Callable[[Exception | None], None]:
    """Return a callback that runs `action` on success, and passes any error to `done`."""
    return lambda error: action() if error is None else done(Result(error=error))


class RequestIds:
    """Generates request IDs (uint64) and lease IDs (positive int64) that are unique in the cluster.

    They stay unique across restarts. The layout is the same as in etcd: the low 16 bits of the member ID, 40
    bits of Unix milliseconds and an 8-bit counter. Each ID is the previous one plus one, so a burst of more
    than 256 requests in a millisecond borrows from later milliseconds instead of repeating an ID.
    """

    def __init__(self, member_id: int, unix_ms: int) -> None:
        self._prefix = (member_id & 0xFFFF) << 48
        self._suffix = (unix_ms & 0xFF_FFFF_FFFF) << 8
        # Cache for `next_encoded`: the suffix without its low 14 bits, and the varint bytes that encode the
        # ID's high bits.
        self._high_bits = -1
        self._encoded_high_bits = b""

    def next(self) -> int:
        self._suffix = (self._suffix + 1) & 0xFFFF_FFFF_FFFF
        return self._prefix | self._suffix

    def next_encoded(self) -> bytes:
        """Return `encode_varint(self.next())`, avoiding slow 64-bit arithmetic in most calls."""
        suffix = (self._suffix + 1) & 0xFFFF_FFFF_FFFF
        self._suffix = suffix
        if suffix >> 14 != self._high_bits:
            if not (self._prefix | suffix) >> 14:
                return encode_varint(suffix)
            self._high_bits = suffix >> 14
            self._encoded_high_bits = encode_varint((self._prefix | suffix) >> 14)
        return CONTINUED_PAIRS[suffix & 0x3FFF] + self._encoded_high_bits

    def next_lease_id(self) -> int:
        """Return the next ID with the sign bit cleared, because lease IDs are int64 and never negative."""
        return self.next() & 0x7FFF_FFFF_FFFF_FFFF


@dataclass(slots=True, eq=False, init=False)
class PendingProposal:
    """A proposal that is not applied yet. `term` is the term in which Raft accepted it, or 0."""

    data: bytes
    done: Done
    proposer: Proposer | None
    started_at: float
    term: int

    def __init__(self, data: bytes, done: Done, started_at: float, proposer: Proposer | None = None) -> None:
        self.data = data
        self.proposer = proposer
        self.done = done
        self.started_at = started_at
        self.term = 0


class PendingProposals:
    """Pending proposals, keyed by their entry data.

    The data contains the request ID, so it is unique. Raft returns the same bytes object that was proposed,
    so a lookup matches by identity without comparing bytes. All proposals have the same timeout, so they
    expire in the dict's insertion order.
    """

    def __init__(self, timeout_s: float) -> None:
        self.timeout_s = timeout_s
        self._by_data: dict[bytes, PendingProposal] = {}

    def __len__(self) -> int:
        return len(self._by_data)

    def __contains__(self, data: bytes) -> bool:
        return len(self._by_data) > 0 and data in self._by_data  # skip hashing if empty, as on followers

    @property
    def size_bytes(self) -> int:
        """Total size in bytes of the pending entries."""
        return sum(map(len, self._by_data))

    def add(self, proposal: PendingProposal) -> None:
        self._by_data[proposal.data] = proposal

    def take(self, data: bytes) -> PendingProposal | None:
        """Remove and return the proposal for an entry's data.

        Return None if another member proposed the entry or the proposal has timed out.
        """
        return self._by_data.pop(data, None) if len(self._by_data) > 0 else None

    def abandoned(self, datas: list[bytes]) -> list[bytes]:
        """Return the data of those of these proposals whose clients have given up."""
        found: list[bytes] = []
        for data in datas:
            proposal = self._by_data.get(data)
            if proposal is not None and proposal.proposer is not None and proposal.proposer.is_abandoned:
                found.append(data)
        return found

    def of_clients(self, datas: Iterable[bytes]) -> list[tuple[float, Proposer]]:
        """Return the start time and the proposer of those of these proposals that clients have made."""
        found = [self._by_data.get(data) for data in datas]
        return [
            (each.started_at, each.proposer)
            for each in found
            if each is not None and each.proposer is not None
        ]

    def set_term(self, datas: list[bytes], term: int) -> None:
        """Record the term in which Raft accepted these entries."""
        for data in datas:
            proposal = self._by_data.get(data)
            if proposal is not None:
                proposal.term = term

    def of_term(self, term: int) -> list[bytes]:
        """Return the data of the proposals that Raft accepted in this term."""
        return [proposal.data for proposal in self._by_data.values() if proposal.term == term]

    def expire(self, now: float, make_error: Callable[[PendingProposal], Exception]) -> None:
        """Fail the proposals that are older than the timeout."""
        while self._by_data:
            oldest = next(iter(self._by_data.values()))
            if now - oldest.started_at < self.timeout_s:
                return
            del self._by_data[oldest.data]
            oldest.done(Result(error=make_error(oldest)))

    def fail_all(self, error: Exception) -> None:
        proposals, self._by_data = self._by_data, {}
        for proposal in proposals.values():
            proposal.done(Result(error=error))
