"""Refuses the v2 writes that would grow the store during a NOSPACE alarm.

etcd applies v2 entries regardless of the alarm, so they can be refused only before they are proposed. Keys
may still be refreshed and overwritten, because clients such as Patroni keep their locks that way.
"""

from typing import Final

from etcdpy.api.v2.extension import store_of
from etcdpy.server.apply.alarms import NOSPACE
from etcdpy.server.interfaces.errors import NoSpace
from etcdpy.server.space.allowance import ALLOWED_BYTES
from etcdpy.state.cluster.member import go_json
lazy from etcdpy.api.v2.store import V2Store
lazy from etcdpy.proto.etcdserver_pb2 import Request
lazy from etcdpy.server.member.state import State

# A key with a value of this total length may always be overwritten: a history of such events takes 2 MiB.
SHORT_LENGTH_MAX: Final = 1024


class GrowthCheck:
    """Checks requests against this member's current store."""

    def __init__(self) -> None:
        self._history_before_alarm: int | None = None

    def check(self, state: State, request: Request) -> None:
        """Raise NoSpace if the alarm is active and the request would grow the store."""
        if not state.alarms.is_active(NOSPACE):
            self._history_before_alarm = None
        elif request.Method == "POST" or (request.Method == "PUT" and self._grows(store_of(state), request)):
            raise NoSpace

    def _grows(self, store: V2Store, request: Request) -> bool:
        old = store.value_of(request.Path)
        if old is None:
            needs_key = request.PrevExist or request.PrevIndex or request.PrevValue or request.Refresh
            creates = request.HasField("PrevExist") and not request.PrevExist
            return creates or not needs_key
        new = old if request.Refresh else request.Val
        if len(go_json(new)) > len(go_json(old)):
            return True
        # Each event in the history holds the old and the new value.
        if self._history_before_alarm is None:
            self._history_before_alarm = store.history.text_length
        added = store.history.text_length - self._history_before_alarm
        return len(request.Path) + len(new) > SHORT_LENGTH_MAX and added > ALLOWED_BYTES
