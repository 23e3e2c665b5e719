"""Alarms, which report a problem with a member. They are replicated through Raft and stored in the backend.

In the alarm bucket, the key is the serialized `AlarmMember` and the value is empty.
"""

from typing import TYPE_CHECKING, Final

from etcdpy.proto.rpc_pb2 import AlarmMember, AlarmType
from etcdpy.storage.backend import Bucket

if TYPE_CHECKING:
    from etcdpy.storage.backend import Backend

NOSPACE: Final = AlarmType.NOSPACE
CORRUPT: Final = AlarmType.CORRUPT


def name_of(alarm: int) -> str:
    """Return the name of an alarm type, or its number if the type is unknown to this release.

    Clients cannot raise an unknown alarm, but a snapshot may contain one.
    """
    return AlarmType.Name(alarm) if alarm in AlarmType.values() else str(alarm)


class Alarms:
    """The alarms of all members. `active` is a set of (alarm type, member ID) pairs."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self.active: set[tuple[AlarmType, int]] = set()
        for key, _ in backend.items(Bucket.ALARM):
            alarm = AlarmMember.FromString(key)
            self.active.add((alarm.alarm, alarm.memberID))

    def activate(self, member_id: int, alarm: AlarmType) -> AlarmMember:
        """Set an alarm, if it is not set already."""
        entry = AlarmMember(memberID=member_id, alarm=alarm)
        if (alarm, member_id) not in self.active:
            self.active.add((alarm, member_id))
            self._backend.put(Bucket.ALARM, entry.SerializeToString(deterministic=True), b"")
        return entry

    def deactivate(self, member_id: int, alarm: AlarmType) -> AlarmMember | None:
        """Clear an alarm and return it, or None if it was not set."""
        if (alarm, member_id) not in self.active:
            return None
        self.active.remove((alarm, member_id))
        entry = AlarmMember(memberID=member_id, alarm=alarm)
        self._backend.delete(Bucket.ALARM, entry.SerializeToString(deterministic=True))
        return entry

    def list(self, alarm: AlarmType = AlarmType.NONE) -> list[AlarmMember]:
        """Return the alarms of one type, or all alarms if the type is NONE."""
        return [
            AlarmMember(memberID=member_id, alarm=kind)
            for kind, member_id in sorted(self.active)
            if alarm in (AlarmType.NONE, kind)
        ]

    def is_active(self, alarm: AlarmType) -> bool:
        """Whether any member has this alarm."""
        return any(kind == alarm for kind, _ in self.active)
