"""The marker for tests that use more loopback addresses than 127.0.0.1, which is all that macOS has."""

import socket

import pytest

from etcdpy.net.http1.listening import is_local

needs_more_addresses = pytest.mark.skipif(
    not all(is_local(socket.AF_INET, (f"127.0.0.{number}", 0)) for number in range(2, 10)),
    reason="this system lacks the addresses 127.0.0.2 to 127.0.0.9",
)
