"""Asks the kernel how long a connection's data has waited, and whether its client has given up.

The kernel accepts connections and data while the server does not read: before its start, and during a
pause. The event loop then delivers each old request as if it were new, and the end of its connection only
afterwards. By then the request would have been acted on.
"""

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


def reception(transport: BaseTransport | None) -> Reception:
    """Return what the kernel has received on a connection. Nothing is known if it cannot be asked."""
    connection = None if transport is None else transport.get_extra_info("socket")
    try:
        return Reception() if connection is None else reception_of(connection)
    except OSError:  # the socket is closed, or there is no file descriptor for uvloop's copy of it
        return Reception()


def waited_s(received: Reception) -> float:
    """Return how long ago, at least, the client sent everything that has been read."""
    return max(0.0, received.data_age_s - CLOCK_MARGIN_S)


def has_given_up(transport: BaseTransport, request_bytes: int = 0) -> bool:
    """Return whether a client that may half-close its connection no longer waits for a response."""
    if transport.is_closing():
        return True
    received = reception(transport)
    if received.is_closed or not received.has_ended:
        return received.is_closed
    if received.silence_s < received.data_age_s:
        # A pipelined request has been answered since. A closed socket would have reset the connection.
        return received.silence_s > HALF_CLOSED_S
    age_s = received.data_age_s if request_bytes <= BUFFERED_BYTES_MAX else received.silence_s
    return age_s > HALF_CLOSED_S or received.data_age_s - received.packet_age_s > PROMPT_CLOSE_S
