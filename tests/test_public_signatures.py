"""Documentation tools, validators and mocks evaluate the public names and their annotations at run time."""

import inspect
from types import ModuleType

import pytest

from etcdpy import client, embed
from etcdpy.testing import cluster, firewall, namespaces, servers

pytestmark = pytest.mark.land


@pytest.mark.parametrize(
    ("module", "names"),
    [
        (client, client.__all__),
        (embed, ["member", "start", "run", "Server", "Logger", "Config"]),
        (cluster, ["Cluster", "ClusterMember"]),
        (firewall, firewall.__all__),
        (namespaces, ["Network"]),
        (servers, ["Etcd", "Servers"]),
    ],
)
def test_public_names_have_signatures(module: ModuleType, names: list[str]) -> None:
    members = dict(inspect.getmembers(module))  # this resolves each lazy import
    public = [members[name] for name in names]
    methods = [
        method
        for owner in filter(inspect.isclass, public)
        for name, method in inspect.getmembers(owner)
        if name == "__init__" or not name.startswith("_")
    ]
    signatures = [inspect.signature(found) for found in public + methods if inspect.isfunction(found)]
    assert signatures
