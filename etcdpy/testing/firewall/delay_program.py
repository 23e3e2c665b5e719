"""The helper process of `PacketDelay`, which accepts each packet in a netfilter queue after a delay.

The kernel holds the packets and sends only their ids over a netlink socket, so large packets cost no more
than small ones. This file runs as a standalone script, so it imports only the standard library.
"""

import collections
import os
import select
import socket
import struct
import sys
import time
from typing import Final

QUEUE_PACKETS_MAX: Final = 10_000
MESSAGE_BYTES_MAX: Final = 65_536

# Constants from linux/netlink.h and linux/netfilter/nfnetlink_queue.h.
_NETLINK_NETFILTER: Final = 12
_SOL_NETLINK = 270
_NO_BUFFER_ERRORS = 5
_REQUEST = 1
_ACKNOWLEDGE = 4
_PACKET = 0x300
_VERDICT = 0x301
_CONFIGURE = 0x302
_PACKET_HEADER: Final = 1
_VERDICT_HEADER: Final = 2
_COMMAND = 1
_CONTENT = 2
_LENGTH_MAX = 3
_FLAG_MASK = 4
_FLAGS = 5
_BIND: Final = struct.pack(">BxH", 1, 0)
_NO_CONTENT: Final = struct.pack(">IB", 0, 1)
_UNDIVIDED: Final = struct.pack(">I", 4)  # keep large packets in one piece
_ACCEPT: Final = 1


class PacketQueue:
    """A netfilter queue in the current network namespace, bound to the first unused queue number."""

    def __init__(self) -> None:
        self.socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER)
        self.socket.bind((0, 0))
        # The kernel drops packets when the socket buffer is full. Do not report that as an error.
        self.socket.setsockopt(_SOL_NETLINK, _NO_BUFFER_ERRORS, 1)
        self.number = next(number for number in range(2**16) if self._bind(number))
        self._configure(self.number, _attribute(_CONTENT, _NO_CONTENT))
        self._configure(self.number, _attribute(_LENGTH_MAX, struct.pack(">I", QUEUE_PACKETS_MAX)))
        self._configure(self.number, _attribute(_FLAG_MASK, _UNDIVIDED) + _attribute(_FLAGS, _UNDIVIDED))

    def receive(self) -> bytes:
        """Read one netlink message. Return the packet's id, or empty bytes if it is not a packet."""
        message = self.socket.recv(MESSAGE_BYTES_MAX)
        size, kind = struct.unpack_from("=IH", message)
        offset = 20
        while kind == _PACKET and offset < size:
            length, attribute = struct.unpack_from("=HH", message, offset)
            if attribute == _PACKET_HEADER:
                return message[offset + 4 : offset + 8]
            offset += (length + 3) // 4 * 4
        return b""

    def accept(self, packet: bytes) -> None:
        """Let a queued packet continue to its destination."""
        self._send(_VERDICT, self.number, _attribute(_VERDICT_HEADER, struct.pack(">I", _ACCEPT) + packet))

    def _bind(self, number: int) -> bool:
        """Try to bind to a queue number. Return False if it is in use."""
        try:
            self._configure(number, _attribute(_COMMAND, _BIND))
        except PermissionError:
            return False
        return True

    def _configure(self, number: int, attributes: bytes) -> None:
        """Change settings of a queue. Raises OSError."""
        self._send(_CONFIGURE, number, attributes, _REQUEST | _ACKNOWLEDGE)
        (error,) = struct.unpack_from("=i", self.socket.recv(MESSAGE_BYTES_MAX), 16)
        if error:
            raise OSError(-error, os.strerror(-error))

    def _send(self, kind: int, number: int, attributes: bytes, flags: int = _REQUEST) -> None:
        header = struct.pack("=IHHII", 20 + len(attributes), kind, flags, 0, 0)
        self.socket.send(header + struct.pack(">BBH", 0, 0, number) + attributes)


def _attribute(kind: int, value: bytes) -> bytes:
    return struct.pack("=HH", 4 + len(value), kind) + value + bytes(-len(value) % 4)


def main(seconds: float) -> None:
    """Delay packets until standard input is closed."""
    queue = PacketQueue()
    sys.stdout.write(f"{queue.number}\n")
    sys.stdout.flush()
    held: collections.deque[tuple[float, bytes]] = collections.deque()
    while True:
        pause = max(0.0, held[0][0] - time.monotonic()) if held else None
        readable, _, _ = select.select([queue.socket, sys.stdin], [], [], pause)
        if sys.stdin in readable:
            return
        if readable and (packet := queue.receive()):
            held.append((time.monotonic() + seconds, packet))
        while held and held[0][0] <= time.monotonic():
            queue.accept(held.popleft()[1])


if __name__ == "__main__":
    main(float(sys.argv[1]))
