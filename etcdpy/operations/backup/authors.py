"""Finds the user, the member and the time of each revision while a log is replayed.

An entry names its user. The top 16 bits of its request id are the low bits of the id of the member that
proposed it. Times come from the marks, because the time in a request id is when that member started.
"""

from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Any, Final

from etcdpy.foundation.durations import NANOSECONDS
from etcdpy.proto.entry_ids import request_id
from etcdpy.state.auth.store import ROOT
lazy from etcdpy.operations.backup.format import Mark, Period
lazy from etcdpy.raft.messages import Entry
lazy from etcdpy.server.member.state import State

# The marks of a grant and of its revocation may come from two members, whose clocks and delays differ.
EXPIRY_MARGIN_S: Final = 10
_MEMBER_SHIFT: Final = 48
_MEMBER_MASK: Final = 0xFFFF


@dataclass(frozen=True, slots=True)
class Author:
    """The origin of one revision.

    Attributes:
        user: empty if authentication was off.
        member: the name of the member that received the request; empty if it cannot be identified.
        time_ns: the revision existed by this time.
        is_approximate: the time may be much too late, or a clock was wrong.
        is_revocation: the request revoked a lease.
        may_be_expiry: the revocation looks like the one that a leader proposes for an expired lease.
    """

    user: str
    member: str
    time_ns: int
    is_approximate: bool
    is_revocation: bool
    may_be_expiry: bool


class Authors:
    """Follows one replay. Call `describe` if the author is needed, and then `record`, for each request.

    Attributes:
        marks: the marks of the segment that is being applied.
    """

    def __init__(self, state: State, uncertain_times: Sequence[Period]) -> None:
        self.marks: Sequence[Mark] = ()
        self._state = state
        self._uncertain_times = uncertain_times
        self._earliest_expiries_ns: dict[int, int] = {}  # of the leases that were granted during the replay

    def describe(self, entry: Entry, kind: str, request: Any, user: str) -> Author:
        """Return the author of a request that has just been applied."""
        time_ns, is_approximate = self._time_of(entry)
        is_revocation = kind == "lease_revoke"
        # Leaders of etcd and etcdpy revoke an expired lease as root, or without a user if auth is off.
        may_be_expiry = (
            is_revocation
            and user in ("", ROOT)
            and (is_approximate or time_ns >= self._earliest_expiries_ns.get(request.ID, 0))
        )
        return Author(user, self._member_of(entry), time_ns, is_approximate, is_revocation, may_be_expiry)

    def record(self, entry: Entry, kind: str, request: Any) -> None:
        """Track the earliest time at which each lease can expire."""
        if kind == "lease_revoke":
            self._earliest_expiries_ns.pop(request.ID, None)
        elif kind == "lease_grant":
            time_ns, is_approximate = self._time_of(entry)
            if not is_approximate:
                ttl_s = request.TTL - EXPIRY_MARGIN_S
                self._earliest_expiries_ns[request.ID] = time_ns + ttl_s * NANOSECONDS

    def _time_of(self, entry: Entry) -> tuple[int, bool]:
        mark = self.marks[bisect_left(self.marks, entry.index, key=attrgetter("index"))]
        is_uncertain = any(period.has(mark.time_ns) for period in self._uncertain_times)
        return mark.time_ns, mark.is_approximate or is_uncertain

    def _member_of(self, entry: Entry) -> str:
        number = request_id(entry.data)
        members = self._state.membership.members
        found = [
            member for member in members if number and member.id & _MEMBER_MASK == number >> _MEMBER_SHIFT
        ]
        return (found[0].name or f"{found[0].id:x}") if len(found) == 1 else ""
