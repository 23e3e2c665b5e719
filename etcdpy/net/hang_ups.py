"""Asks the kernel how long a connection's data has waited, and whether its client has given up.

The kernel accepts connections and data while the server does not read: before its start, and during a
pause. The event loop then delivers each old request as if it were new, and the end of its connection only
afterwards. By then the request would have been acted on.

The kernel's ages can be far too high. A service mesh may splice sockets, so that data bypasses TCP. All data
then seems as old as its connection. So an age counts only up to the delay that this process has seen itself.
"""

from collections.abc import Callable
from typing import Final
lazy from asyncio import BaseTransport

from etcdpy.foundation.systems.sockets import Reception, reception_of

# Asking costs a few system calls, so a busy connection does it only this often. Shorter waits can be missed.
CHECK_INTERVAL_S: Final = 0.25
# The kernel's clock is coarse, and no deadline may end early.
CLOCK_MARGIN_S: Final = 0.02
# TCP cannot tell a client that has disconnected from one that has only finished sending, as `nc -N` does. The
# latter closes its side within `PROMPT_CLOSE_S` of its request, which is then served for `HALF_CLOSED_S`.
PROMPT_CLOSE_S: Final = 0.1
HALF_CLOSED_S: Final = 1.0
# A larger request may not fit into the kernel's buffer. Its end then arrives only once the server reads.
BUFFERED_BYTES_MAX: Final = 32 * 1024
# Data that has waited for a suspended connection is read soon after it resumes. Later data has not waited.
CATCH_UP_S_MAX: Final = 1.0


class ReadDelay:
    """The longest time for which this process can have left a connection's data unread.

    Args:
        recent_pause_s: returns the length of a pause of the process that has just ended, or 0.
    """

    __slots__ = ("_recent_pause_s", "_resumed_at", "_suspended_s")

    def __init__(self, recent_pause_s: Callable[[], float] = float) -> None:
        self._recent_pause_s = recent_pause_s
        self._suspended_s = 0.0
        self._resumed_at = 0.0

    def accept(self, transport: BaseTransport, now: float) -> None:
        """Count the time in the listener's backlog, where a connection waits during a start."""
        self.resume(reception(transport).data_age_s, now)

    def resume(self, suspended_s: float, now: float) -> None:
        """Count a time in which the connection was deliberately not read."""
        self._suspended_s += suspended_s
        self._resumed_at = now

    def take_s(self, now: float) -> float:
        """Return the delay of the data that has just been read. A suspension delays only one read."""
        suspended_s = self._suspended_s if now < self._resumed_at + CATCH_UP_S_MAX else 0.0
        self._suspended_s = 0.0
        return max(suspended_s, self._recent_pause_s())


def reception(transport: BaseTransport | None) -> Reception:
    """Return what the kernel has received on a connection. Nothing is known if it cannot be asked."""
    connection = None if transport is None else transport.get_extra_info("socket")
    try:
        return Reception() if connection is None else reception_of(connection)
    except OSError:  # the socket is closed, or there is no file descriptor for uvloop's copy of it
        return Reception()


def waited_s(received: Reception, age_s_max: float) -> float:
    """Return how long ago, at least, the client sent everything that has been read."""
    return max(0.0, min(received.data_age_s, age_s_max) - CLOCK_MARGIN_S)


def has_given_up(transport: BaseTransport, age_s_max: float, request_bytes: int = 0) -> bool:
    """Return whether a client that may half-close its connection no longer waits for a response.

    Args:
        age_s_max: the time since the request was read, plus its `ReadDelay`.
    """
    if transport.is_closing():
        return True
    received = reception(transport)
    if received.is_closed or not received.has_ended:
        return received.is_closed
    data_age_s = min(received.data_age_s, age_s_max)
    silence_s = min(received.silence_s, age_s_max)
    if silence_s < data_age_s:
        # A pipelined request has been answered since. A closed socket would have reset the connection.
        return silence_s > HALF_CLOSED_S
    age_s = data_age_s if request_bytes <= BUFFERED_BYTES_MAX else silence_s
    return age_s > HALF_CLOSED_S or data_age_s - received.packet_age_s > PROMPT_CLOSE_S
