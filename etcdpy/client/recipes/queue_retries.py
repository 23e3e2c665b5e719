"""Failed items of a work queue: the delay before the next delivery, and dead letters."""

import json
import traceback
from dataclasses import dataclass
from typing import Final

from etcdpy.client.arguments import checked_interval

# Upper limit of the exponential retry delay. Thousands of delayed items slow down each `get`.
DELAY_S_MAX: Final = 3600.0
# The longest TTL that a server grants.
_RETRY_DELAY_S_MAX: Final = 9_000_000_000
_ERROR_CHARACTERS_MAX: Final = 500


@dataclass(frozen=True, slots=True)
class RetryPolicy:
    """The validated `retry_delay` and `max_deliveries` of a queue. Raises TypeError or ValueError."""

    retry_delay: float = 0
    max_deliveries: int | None = None

    def __post_init__(self) -> None:
        seconds = checked_interval(self.retry_delay, "retry_delay")
        limit = self.max_deliveries
        if type(self.retry_delay) is bool or not 0 <= seconds <= _RETRY_DELAY_S_MAX:
            raise ValueError(f"`retry_delay` is a number of seconds from 0 to 9e9, not {self.retry_delay}")
        if limit is not None and (type(limit) is bool or not hasattr(limit, "__index__")):
            raise TypeError(f"`max_deliveries` is a whole number or None, not {limit!r}")
        if limit is not None and limit < 1:
            raise ValueError(f"`max_deliveries` is at least 1, or None for no limit, not {limit}")

    def is_exhausted(self, deliveries: int) -> bool:
        """Return whether this number of deliveries has reached `max_deliveries`."""
        return self.max_deliveries is not None and deliveries >= self.max_deliveries

    def delay_s(self, deliveries: int) -> float:
        """Return the retry delay in seconds after this number of failed deliveries."""
        first = float(self.retry_delay)
        return min(first * 2.0 ** min(deliveries - 1, 64), max(first, DELAY_S_MAX))


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """A queue item that was still not done after its last allowed delivery.

    Attributes:
        id, value: the id and the value of the item.
        deliveries: the number of times that the item was taken.
        error: the text of the exception that ended the item's last `with` block. Empty if there was none, for
            example because the worker died.
    """

    id: str
    value: bytes
    deliveries: int
    error: str


def describe_error(error: BaseException | None) -> str:
    """Return the text for `DeadLetter.error`."""
    lines = [] if error is None else traceback.format_exception_only(error)
    return "".join(lines).strip()[:_ERROR_CHARACTERS_MAX]


def encode_dead_letter(value: bytes, deliveries: int, error: str) -> bytes:
    """Return the stored form: one line of JSON, then the item's value."""
    return json.dumps({"deliveries": deliveries, "error": error}).encode() + b"\n" + value


def decode_dead_letter(id: bytes, stored: bytes) -> DeadLetter:
    """Parse a stored dead letter. Data without a valid JSON header is treated as the item's value."""
    line, _, value = stored.partition(b"\n")
    try:
        fields = json.loads(line)
        return DeadLetter(id.decode(), value, int(fields["deliveries"]), str(fields["error"]))
    except ValueError, TypeError, KeyError:
        return DeadLetter(id.decode(), stored, 0, "")
