"""Limits of the client port that depend on the process's file descriptors and on flags."""

import resource

import pytest

from etcdpy.api.rpc.port import listeners
from etcdpy.config.settings import Config
from etcdpy.foundation.systems.limits import raise_descriptor_limit
from etcdpy.server.process.descriptors import client_connections_max, peer_connections_max

pytestmark = pytest.mark.land


class FakeDescriptorLimit:
    """Replaces the process's limit of open files."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, soft: int, hard: int) -> None:
        self.limits = (soft, hard)
        monkeypatch.setattr(resource, "getrlimit", lambda which: self.limits)
        monkeypatch.setattr(resource, "setrlimit", self.set)

    def set(self, which: int, limits: tuple[int, int]) -> None:
        assert which == resource.RLIMIT_NOFILE
        self.limits = limits


@pytest.mark.parametrize(
    ("soft", "connections"),
    [(1024, 874), (100, 1), (1_000_000, 995_754), (resource.RLIM_INFINITY, (1 << 20) - 4096)],
)
def test_connections_are_limited_by_descriptors(
    monkeypatch: pytest.MonkeyPatch, soft: int, connections: int
) -> None:
    FakeDescriptorLimit(monkeypatch, soft, soft)
    assert client_connections_max() == connections
    assert not 1024 <= soft <= 1_000_000 or client_connections_max() + peer_connections_max() == soft - 50


def test_soft_limit_is_raised_to_the_hard_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    descriptors = FakeDescriptorLimit(monkeypatch, 1024, 4096)
    raise_descriptor_limit()
    assert descriptors.limits == (4096, 4096)
    assert (client_connections_max(), peer_connections_max()) == (3178, 868)


def test_message_limit_is_the_request_limit_plus_the_overhead_of_grpc() -> None:
    limits = listeners.port_limits(Config(max_request_bytes=1000))
    assert limits.receive_bytes_max == 1000 + 512 * 1024
