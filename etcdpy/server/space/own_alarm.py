"""Raises this member's NOSPACE alarm and records its cause.

A member may only clear an alarm that it raised itself, but etcd's alarm bucket does not record whether a
member or an operator set the alarm. The member therefore encodes the cause in the request ID of its own
proposals, in place of the high bits of the timestamp. Whenever it applies such an entry, including after a
crash, it stores the cause in the same batch, in a bucket that is not replicated. After a snapshot from the
leader, the cause is unknown, because an operator may have cleared the alarm and set it again in the meantime.
A repair keeps the log, which shows whether that has happened.
"""

from collections.abc import Callable
from enum import IntEnum

from google.protobuf.message import DecodeError

from etcdpy.proto.raft_internal_pb2 import InternalRaftRequest
from etcdpy.proto.rpc_pb2 import AlarmRequest
from etcdpy.server.apply.alarms import NOSPACE
from etcdpy.server.apply.requests import decode_entry, encode_request
from etcdpy.storage.backend import READ_ERRORS, Bucket
lazy from etcdpy.server.interfaces.proposals import Done, Result
lazy from etcdpy.server.member.member import Member

CAUSE_KEY = b"no_space_cause"
# The cause is stored above this many low bits of the request ID. If such an ID is read as a timestamp (see
# `RequestIds`), it falls on 1 January 1970.
LOW_BITS = 32
# The cause survives a repair that skips at most this many entries. They are searched in one step.
SKIPPED_ENTRIES_MAX = 1024
_UNREADABLE: tuple[type[Exception], ...] = (DecodeError, *READ_ERRORS)


class AlarmCause(IntEnum):
    """Why the alarm is active. The values are persisted. If there are several causes, the highest wins."""

    NONE = 0
    QUOTA = 1
    VOLUME = 2
    OPERATOR = 3


class OwnAlarm:
    """The NOSPACE alarm that carries this member's ID.

    Attributes:
        is_raising: whether the alarm has been proposed but not yet applied.
    """

    def __init__(self, member: Member) -> None:
        self._member = member
        self._id_prefix = (member.member_id & 0xFFFF) << 16
        self._callbacks: list[Callable[[], None]] = []
        self.is_raising = False

    @property
    def cause(self) -> AlarmCause:
        """The cause of the alarm: NONE if it is not active, and OPERATOR if its origin is unknown."""
        member = self._member
        if (NOSPACE, member.member_id) not in member.state.alarms.active:
            return AlarmCause.NONE
        return self._stored_cause() or AlarmCause.OPERATOR

    def raise_for_quota(self, done: Callable[[], None] | None = None) -> None:
        """Propose the alarm, which blocks writes cluster-wide. Call `done` when the proposal completes."""
        if done is not None:
            self._callbacks.append(done)
        self._raise(AlarmCause.QUOTA)

    def raise_for_volume(self) -> None:
        self._raise(AlarmCause.VOLUME)

    def clear(self, done: Done) -> None:
        """Propose deactivating the alarm."""
        self._member.propose_internal("alarm", self._request(AlarmRequest.DEACTIVATE), done)

    def applied(self, request: AlarmRequest, entry: bytes) -> None:
        """Update the stored cause. Called after every applied alarm request."""
        if request.memberID != self._member.member_id or request.alarm != NOSPACE:
            return
        backend = self._member.state.backend
        if request.action == AlarmRequest.ACTIVATE:
            cause = max(self._stored_cause(), self._cause_of(entry))
            backend.put(Bucket.IDENTITY, CAUSE_KEY, bytes((cause,)))
        elif request.action == AlarmRequest.DEACTIVATE:
            backend.delete(Bucket.IDENTITY, CAUSE_KEY)

    def cause_at(self, index: int) -> AlarmCause:
        """Return the cause for the database that repairs this one and ends at `index`, or NONE if unknown."""
        member = self._member
        node = self._member.node
        first = max(member.applied_index, member.state.backend.consistent_index) + 1
        is_intact = all(finding.is_record for finding in member.state.damage.findings)
        if not is_intact or first < node.first_index or index - first >= SKIPPED_ENTRIES_MAX:
            return AlarmCause.NONE
        try:
            cause = self.cause
            for entry in node.entries(first, index) if cause and first <= index else ():
                decoded = decode_entry(entry.data) if entry.data and not entry.type else None
                if decoded is not None and decoded[0] == "alarm" and decoded[1].memberID == member.member_id:
                    return AlarmCause.NONE
        except _UNREADABLE:
            return AlarmCause.NONE
        return cause

    def restore(self, cause: AlarmCause) -> None:
        """Store the result of `cause_at` in the new database."""
        if cause:
            self._member.state.backend.put(Bucket.IDENTITY, CAUSE_KEY, bytes((cause,)))

    def _raise(self, cause: AlarmCause) -> None:
        if self.is_raising:
            return
        self.is_raising = True
        root = self._member.state.auth.root
        request = self._request(AlarmRequest.ACTIVATE).SerializeToString()

        def encode(request_id: int) -> bytes:
            own_id = (self._id_prefix + cause) << LOW_BITS | request_id % (1 << LOW_BITS)
            return encode_request("alarm", request, own_id, root.username, root.revision)

        self._member.propose_entry(encode, self._raised)

    def _raised(self, _: Result) -> None:
        self.is_raising = False
        callbacks, self._callbacks = self._callbacks, []
        for done in callbacks:
            done()

    def _request(self, action: AlarmRequest.AlarmAction) -> AlarmRequest:
        return AlarmRequest(action=action, memberID=self._member.member_id, alarm=NOSPACE)

    def _stored_cause(self) -> AlarmCause:
        stored = self._member.state.backend.get(Bucket.IDENTITY, CAUSE_KEY)
        return AlarmCause(min(int.from_bytes(stored or b""), AlarmCause.OPERATOR))

    def _cause_of(self, entry: bytes) -> AlarmCause:
        try:
            request_id = InternalRaftRequest.FromString(entry).header.ID
        except DecodeError:
            return AlarmCause.OPERATOR
        number = (request_id >> LOW_BITS) - self._id_prefix
        return AlarmCause(number) if number in (AlarmCause.QUOTA, AlarmCause.VOLUME) else AlarmCause.OPERATOR
