"""Ports for servers that start later.

The system can give a port that was free a moment ago to another process: to a connection, to a listener at
port 0, or to another test that looks for free ports. So these ports are outside the range from which the
system selects, and each one is reserved.
"""

from __future__ import annotations

import contextlib
import random
import socket
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

# Linux selects from 32768 to 60999, other systems from 49152 on.
PORTS = range(10000, 30000)


def free_ports(count: int) -> list[int]:
    """Return different ports that no process uses, and reserve them for a minute."""
    return [_reserved_port() for _ in range(count)]


@contextlib.contextmanager
def keep_reserved(ports: Sequence[int]) -> Iterator[Sequence[int]]:
    """Keep ports from `free_ports` reserved until the block ends, also while their server is stopped.

    `free_ports` skips a port that is bound. A server can still listen there: on Linux with SO_REUSEADDR, on
    other systems with SO_REUSEPORT.
    """
    with contextlib.ExitStack() as stack:
        for port in ports:
            holder = stack.enter_context(socket.socket())
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            holder.bind(("127.0.0.1", port))
        yield ports


def _reserved_port() -> int:
    """Return a port with a closed connection.

    Until that has expired, only sockets with SO_REUSEADDR can listen there. Servers set this option. The
    search for a free port does not, so it finds no reserved port.
    """
    while True:
        port = random.choice(PORTS)
        with socket.socket() as listener:
            try:
                listener.bind(("127.0.0.1", port))
            except OSError:
                continue
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.listen()
            with socket.create_connection(("127.0.0.1", port)):
                listener.accept()[0].close()
        return port
