"""The helper process of `Namespace`, which keeps the namespace alive and forwards connections into it.

The process inherits a listening socket from the host's network. Until its standard input is closed, it
proxies each connection to the same address inside the namespace. This file runs as a standalone script, so it
imports only the standard library.
"""

import contextlib
import socket
import sys
import threading

BUFFER_BYTES = 65_536


def serve(listener: socket.socket) -> None:
    """Accept connections and forward each one in its own thread."""
    while True:
        client, _ = listener.accept()
        threading.Thread(target=forward, args=(client, listener.getsockname()), daemon=True).start()


def forward(client: socket.socket, address: tuple[str, int]) -> None:
    """Proxy between a client and the server at `address` until either side closes the connection."""
    with client:
        try:
            server = socket.create_connection(address)
        except OSError:
            return
        with server:
            responses = threading.Thread(target=copy, args=(server, client), daemon=True)
            responses.start()
            copy(client, server)
            responses.join()


def copy(source: socket.socket, target: socket.socket) -> None:
    """Copy bytes until EOF or an error, then shut down both sockets."""
    with contextlib.suppress(OSError):
        while data := source.recv(BUFFER_BYTES):
            target.sendall(data)
    for end in (source, target):
        with contextlib.suppress(OSError):
            end.shutdown(socket.SHUT_RDWR)


if __name__ == "__main__":
    threading.Thread(target=serve, args=(socket.socket(fileno=int(sys.argv[1])),), daemon=True).start()
    sys.stdout.write("ready\n")
    sys.stdout.flush()
    sys.stdin.read()
