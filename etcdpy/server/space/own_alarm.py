"""Raises the NOSPACE alarm of this member, and remembers why it is active.

A member may clear only an alarm that it has raised itself, but in etcd's buckets an alarm that was set
by hand looks the same. So the member puts the cause into the request id of its own proposals, in place of the
high bits of the time. It recognises them whenever it applies them, also after a crash, and stores the cause
in the same batch, in a bucket that no other member sees. After a snapshot from the leader the cause is
unknown: the alarm may have been cleared and set by hand in between.
"""

from __future__ import annotations

from enum import IntEnum
from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError

from etcdpy.backend import Bucket
from etcdpy.proto.raft_internal_pb2 import InternalRaftRequest
from etcdpy.proto.rpc_pb2 import AlarmRequest
from etcdpy.server.apply.alarms import NOSPACE
from etcdpy.server.apply.requests import encode_request

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.server.member import Member
    from etcdpy.server.proposals import Done, Result

CAUSE_KEY = b"no_space_cause"
# The bits of a request id below the cause. As a time (see `RequestIds`), such an id is on 1 January 1970.
LOW_BITS = 32


class Cause(IntEnum):
    """Why the alarm is active. The numbers are stored. Of several causes, the highest one counts."""

    NONE = 0
    QUOTA = 1
    VOLUME = 2
    OPERATOR = 3


class OwnAlarm:
    """The NOSPACE alarm with the id of this member.

    Attributes:
        is_raising: whether it is proposed and not applied yet.
    """

    def __init__(self, member: Member) -> None:
        self._member = member
        self._id_prefix = (member.member_id & 0xFFFF) << 16
        self._callbacks: list[Callable[[], None]] = []
        self.is_raising = False

    @property
    def cause(self) -> Cause:
        """NONE if the alarm is not active. An alarm of unknown origin is the operator's."""
        member = self._member
        if (NOSPACE, member.member_id) not in member.state.alarms.active:
            return Cause.NONE
        return self._stored_cause() or Cause.OPERATOR

    def raise_for_quota(self, done: Callable[[], None] | None = None) -> None:
        """Propose the alarm, which stops all writes of the cluster. Call `done` when that has ended."""
        if done is not None:
            self._callbacks.append(done)
        self._raise(Cause.QUOTA)

    def raise_for_volume(self) -> None:
        self._raise(Cause.VOLUME)

    def clear(self, done: Done) -> None:
        """Propose the end of the alarm."""
        self._member.propose_internal("alarm", self._request(AlarmRequest.DEACTIVATE), done)

    def applied(self, request: AlarmRequest, entry: bytes) -> None:
        """Record the cause, after an entry with any request about alarms has been applied."""
        if request.memberID != self._member.member_id or request.alarm != NOSPACE:
            return
        backend = self._member.state.backend
        if request.action == AlarmRequest.ACTIVATE:
            cause = max(self._stored_cause(), self._cause_of(entry))
            backend.put(Bucket.IDENTITY, CAUSE_KEY, bytes((cause,)))
        elif request.action == AlarmRequest.DEACTIVATE:
            backend.delete(Bucket.IDENTITY, CAUSE_KEY)

    def _raise(self, cause: Cause) -> None:
        if self.is_raising:
            return
        self.is_raising = True
        root, request = self._member.state.auth.root, self._request(AlarmRequest.ACTIVATE).SerializeToString()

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

    def _stored_cause(self) -> Cause:
        stored = self._member.state.backend.get(Bucket.IDENTITY, CAUSE_KEY)
        return Cause(min(int.from_bytes(stored or b""), Cause.OPERATOR))

    def _cause_of(self, entry: bytes) -> Cause:
        try:
            request_id = InternalRaftRequest.FromString(entry).header.ID
        except DecodeError:
            return Cause.OPERATOR
        number = (request_id >> LOW_BITS) - self._id_prefix
        return Cause(number) if number in (Cause.QUOTA, Cause.VOLUME) else Cause.OPERATOR
