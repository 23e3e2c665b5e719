"""Logs and counts the maintenance that a member starts without an operator, such as a defragmentation.

The counts are the metric `etcdpy_maintenance_actions_total`.
"""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.logs.logger import Logger


class Action(Enum):
    """A kind of maintenance. Its name in lower case labels the metric; its value is the log message."""

    DEFRAGMENT = "starting automatic defragmentation"
    COMPACT = "compacted the history to stay within the quota"
    CLEAR_ALARM = "cleared this member's NOSPACE alarm"
    RAISE_ALARM = "volume is full; raising alarm"


class Actions:
    """The actions of one member since its start.

    Attributes:
        counts: how often each action was taken.
        on_action: called with each action. The simulator counts them with it.
    """

    def __init__(self, log: Logger) -> None:
        self._log = log
        self.counts = dict.fromkeys(Action, 0)
        self.on_action: Callable[[Action], None] = lambda action: None

    def record(self, action: Action, reason: str, **fields: object) -> None:
        """Count an action, and log it with its reason and further fields."""
        self.counts[action] += 1
        self.on_action(action)
        write = self._log.warn if action is Action.RAISE_ALARM else self._log.info
        write(action.value, reason=reason, **fields)
