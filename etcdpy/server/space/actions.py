"""Logs and counts automatic maintenance actions, such as a defragmentation.

The counts are exported as `etcdpy_maintenance_actions_total`.
"""

from collections.abc import Callable
from enum import Enum

lazy from etcdpy.config.logs.logger import Logger


class Action(Enum):
    """A maintenance action. The lowercase name is the metric label, and the value is the log message."""

    DEFRAGMENT = "starting automatic defragmentation"
    COMPACT = "compacted the history to stay within the quota"
    CLEAR_ALARM = "cleared this member's NOSPACE alarm"
    RAISE_ALARM = "volume is full; raising alarm"


class Actions:
    """The maintenance actions that a member has taken since it started.

    Args:
        on_action: a callback for each action. The simulator uses it to count actions.

    Attributes:
        counts: how often each action was taken.
    """

    def __init__(self, log: Logger, on_action: Callable[[Action], None] | None) -> None:
        self._log = log
        self.counts = dict.fromkeys(Action, 0)
        self._on_action = on_action

    def record(self, action: Action, reason: str, **fields: object) -> None:
        """Count an action and log it with its reason and any extra fields."""
        self.counts[action] += 1
        if self._on_action is not None:
            self._on_action(action)
        write = self._log.warn if action is Action.RAISE_ALARM else self._log.info
        write(action.value, reason=reason, **fields)
