"""The members behind the gRPC proxy. The third tier also has etcdpy and etcd 50 ms away from the proxy."""

import pytest

from tests.commands.proxy.held_member import HeldMember
from tests.support.proxies import GrpcProxy
from tests.support.server import Server

ROUND_TRIP_S = 0.05


def near(kind, *marks):
    return pytest.param((kind, 0.0), id=kind, marks=marks)


def far(kind):
    return pytest.param((kind, ROUND_TRIP_S), id=f"far-{kind}", marks=pytest.mark.explore)


FAR = [far("candidate"), far("reference")]


def place_members(request, monkeypatch):
    kind, round_trip_s = request.param
    monkeypatch.setattr(GrpcProxy, "round_trip_s", round_trip_s)
    return request.getfixturevalue(kind)


@pytest.fixture(params=[near("candidate"), *FAR])
def member_kind(request, monkeypatch):
    """The kind of the members. This fixture also sets their distance from each `GrpcProxy` of the test."""
    return place_members(request, monkeypatch)


@pytest.fixture(params=[near("candidate"), near("reference", pytest.mark.release), *FAR])
def either_kind(request, monkeypatch):
    """Like `member_kind`, but also with etcd beside the proxy."""
    return place_members(request, monkeypatch)


@pytest.fixture
def server(member_kind, tmp_path):
    with Server(member_kind, tmp_path / "server", ("--bcrypt-cost=4",)) as running:
        yield running


@pytest.fixture
def proxy(candidate, server, tmp_path):
    with GrpcProxy(candidate, tmp_path / "proxy", [server.endpoint]) as running:
        yield running


@pytest.fixture
def member(either_kind, candidate, tmp_path):
    with HeldMember(either_kind, candidate, tmp_path) as held:
        yield held
