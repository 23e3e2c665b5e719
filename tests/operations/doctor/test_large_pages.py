"""The limit on the pages that `doctor` reads."""

import socket
from contextlib import suppress

import pytest

from etcdpy.client.settings import Endpoint
from etcdpy.foundation import threads
from etcdpy.operations.doctor.metrics import parse_metrics
from etcdpy.operations.doctor.sockets import PAGE_BYTES_MAX, Dialer

pytestmark = pytest.mark.land

LINE = b'grpc_server_handling_seconds_bucket{grpc_method="Range",grpc_type="unary",le="0.005"} 12345\n'


def fetch(size):
    body = LINE * (size // len(LINE)) + b'etcd_server_id{server_id="a1"} 1\n'
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def respond():
            with listener.accept()[0] as connection, suppress(ConnectionError):
                connection.recv(4096)
                connection.sendall(b"HTTP/1.0 200 OK\r\n\r\n" + body)

        responding = threads.start(respond)
        try:
            return Dialer(Endpoint.parse(f"127.0.0.1:{listener.getsockname()[1]}"), None, 30).get(
                "/metrics", 30
            )
        finally:
            responding.result(30)


def test_four_times_the_largest_metrics_are_read_to_their_end():
    assert parse_metrics(fetch(4 << 20).text).member_id == 0xA1


def test_a_larger_page_than_the_limit_is_refused():
    with pytest.raises(ConnectionError, match="larger than 8 MiB"):
        fetch(PAGE_BYTES_MAX + (1 << 20))
