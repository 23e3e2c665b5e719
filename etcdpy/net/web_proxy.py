"""The proxy that `HTTPS_PROXY` and `NO_PROXY` select, and connections through it (RFC 9110, 9.3.6).

As in Go's gRPC library, the variable also applies to endpoints without TLS, and never to loopback.
"""

import os
import re
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import quote, unquote, urlsplit
lazy import base64
lazy import ipaddress
lazy import socket

from etcdpy.foundation.addresses import join_host_port
from etcdpy.foundation.text_input import is_quoted, split_list
lazy from etcdpy.net.dialing import dial_blocking

HEAD_BYTES_MAX: Final = 16 * 1024
_ALWAYS_DIRECT: Final = ("localhost", "127.0.0.0/8", "::1")
_STATUS: Final = re.compile(rb"HTTP/1\.\d (\d{3})")


class BadProxy(ValueError):
    """`HTTPS_PROXY` is invalid. The message omits its value, which may have a password."""


@dataclass(frozen=True, slots=True)
class WebProxy:
    """An HTTP proxy. `login` is `user:password`, or empty."""

    host: str
    port: int
    login: str = field(repr=False)

    @classmethod
    def from_environment(cls) -> WebProxy | None:
        """Return the proxy in `HTTPS_PROXY`, if that is set. Raises BadProxy."""
        text = _variable("HTTPS_PROXY")
        if not text:
            return None
        for name in ("HTTPS_PROXY", "NO_PROXY"):
            if is_quoted(_variable(name)):
                raise BadProxy(f"the value of {name} has quotes around it; remove them")
        with suppress(ValueError):
            url = urlsplit(text if "://" in text else f"http://{text}")
            login = unquote(f"{url.username}:{url.password or ''}") if url.username else ""
            # grpcio cannot parse a login with an @, even an escaped one, and would connect directly.
            if url.scheme == "http" and url.hostname and "@" not in login and url.path in ("", "/"):
                return cls(url.hostname, url.port or 80, login)
        raise BadProxy("HTTPS_PROXY must be http://[USER:PASSWORD@]HOST:PORT, with no @ in USER or PASSWORD")

    @property
    def url(self) -> str:
        """The URL for grpcio, including the password."""
        login = f"{quote(self.login, safe=':')}@" if self.login else ""
        return f"http://{login}{join_host_port(self.host, self.port)}"

    def connect(self, host: str, port: int, timeout_s: float) -> socket.socket:
        """Return a connection to a server behind the proxy. Blocks. Raises OSError."""
        try:
            with ExitStack() as stack:
                connection = stack.enter_context(dial_blocking(self.host, self.port, timeout_s))
                self._request(connection, join_host_port(host, port))
                stack.pop_all()
        except (OSError, UnicodeError) as error:
            raise ConnectionError(f"proxy {join_host_port(self.host, self.port)}: {error}") from error
        return connection

    def _request(self, connection: socket.socket, target: str) -> None:
        request = f"CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n"
        if self.login:
            request += f"Proxy-Authorization: Basic {base64.b64encode(self.login.encode()).decode()}\r\n"
        connection.sendall(f"{request}\r\n".encode())
        head = b""
        while not head.endswith((b"\n\r\n", b"\n\n")):
            byte = connection.recv(1)  # the bytes after the head are the server's
            if not byte or len(head) >= HEAD_BYTES_MAX:
                raise ConnectionError("no HTTP response")
            head += byte
        status = _STATUS.match(head)
        if status is None or not status[1].startswith(b"2"):
            raise ConnectionError(f"HTTP status {status[1].decode()}" if status else "no HTTP response")


def has_proxy(host: str, port: int) -> bool:
    """Return whether `HTTPS_PROXY` is set and applies to a server. A Unix socket has no `host`."""
    exceptions = (*_ALWAYS_DIRECT, *split_list(_variable("NO_PROXY").lower()))
    is_direct = not host or any(_matches(exception, host, port) for exception in exceptions)
    return bool(_variable("HTTPS_PROXY")) and not is_direct


def _matches(exception: str, host: str, port: int) -> bool:
    """Match an item of `NO_PROXY`: `*`, a network, or an address or a domain with an optional port."""
    with suppress(ValueError):
        return ipaddress.ip_address(host) in ipaddress.ip_network(exception, strict=False)
    name = exception.removesuffix(f":{port}").strip("[]")
    return name in ("*", host) or host.endswith("." + name.lstrip("*."))


def _variable(name: str) -> str:
    return (os.environ.get(name) or os.environ.get(name.lower(), "")).strip()
