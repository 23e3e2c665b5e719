"""Reserves ports for servers that start later.

A port that was free a moment ago can be taken by an outgoing connection, by a listener on port 0, or by
another test that is searching for free ports. This module therefore picks ports outside the ephemeral range
and reserves each one.
"""

import contextlib
import random
import socket
from collections import deque
from collections.abc import Iterator, Sequence

from etcdpy.foundation.systems.processes import CAN_HOLD_TCP_PORT

# Below the ephemeral port range, which is 32768 to 60999 on Linux and starts at 49152 elsewhere.
# Browsers refuse to open the console on 10080.
PORTS = range(10081, 30000)
CAN_SHARE_PORTS = hasattr(socket, "SO_REUSEPORT")
# On Windows, TIME_WAIT does not prevent a bind. There, only this list and `keep_reserved` reserve a port.
_recent_ports: deque[int] = deque(maxlen=1000)


def free_ports(count: int) -> list[int]:
    """Return `count` distinct unused ports, and reserve them for a minute."""
    return [_reserved_port() for _ in range(count)]


@contextlib.contextmanager
def keep_reserved(ports: Sequence[int]) -> Iterator[Sequence[int]]:
    """Keep ports from `free_ports` reserved for the whole block, even while their server is stopped.

    The ports stay bound, so `free_ports` skips them. A server can still listen on them with SO_REUSEADDR.
    """
    # macOS neither accepts nor refuses a connection to a bound TCP port that does not listen, so clients of a
    # stopped server would hang. The UDP port with the same number marks the reservation instead.
    kind = socket.SOCK_STREAM if CAN_HOLD_TCP_PORT else socket.SOCK_DGRAM
    with contextlib.ExitStack() as stack:
        for port in ports:
            holder = stack.enter_context(socket.socket(type=kind))
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if CAN_SHARE_PORTS:
                holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            holder.bind(("127.0.0.1", port))
        yield ports


def _reserved_port() -> int:
    """Return a free port, reserved by leaving a closed connection on it in the TIME_WAIT state.

    Until TIME_WAIT expires, only sockets with SO_REUSEADDR can bind to the port. Servers set this option, but
    the search for a free port does not set it and therefore skips reserved ports.
    """
    while True:
        port = random.choice(PORTS)
        if port in _recent_ports:
            continue
        with socket.socket() as listener, socket.socket(type=socket.SOCK_DGRAM) as marker:
            try:
                listener.bind(("127.0.0.1", port))
                marker.bind(("127.0.0.1", port))
            except OSError:
                continue
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.listen()
            with socket.create_connection(("127.0.0.1", port)):
                listener.accept()[0].close()
        _recent_ports.append(port)
        return port
