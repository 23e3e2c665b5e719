"""Reports what a member does by itself to keep its space: one log line and one count for each action."""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.logs.logger import Logger


class Action(Enum):
    """The name in lower case is the label of the metric, the value is the message in the log."""

    DEFRAGMENT = "starting automatic defragmentation"
    COMPACT = "compacted the history to stay within the quota"
    CLEAR_ALARM = "cleared this member's NOSPACE alarm"
    RAISE_ALARM = "volume is full; raising alarm"


class Actions:
    """The actions of one member since its start."""

    def __init__(self, log: Logger) -> None:
        self._log = log
        self.counts = dict.fromkeys(Action, 0)
        self.on_action: Callable[[Action], None] = lambda action: None

    def record(self, action: Action, reason: str, **fields: object) -> None:
        self.counts[action] += 1
        self.on_action(action)
        write = self._log.warn if action is Action.RAISE_ALARM else self._log.info
        write(action.value, reason=reason, **fields)
