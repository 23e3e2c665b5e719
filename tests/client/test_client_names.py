"""The public names of `etcdpy.client`: the same for Python and for type checkers, imported on first use."""

import ast
import subprocess
import sys
from pathlib import Path

import pytest

from etcdpy import client

pytestmark = pytest.mark.land


def loaded_by(code: str) -> set[str]:
    """Return the modules that a new interpreter has loaded after running this code."""
    program = f"{code}\nimport sys\nprint(*sys.modules)"
    command = [sys.executable, "-c", program]
    return set(subprocess.run(command, capture_output=True, text=True, check=True, timeout=30).stdout.split())


def names_for_type_checkers() -> dict[str, str]:
    tree = ast.parse(Path(client.__file__).read_text())
    return {
        name.asname: node.module
        for node in ast.walk(tree)
        if isinstance(node, ast.ImportFrom) and node.module is not None
        for name in node.names
        if name.asname is not None
    }


def test_type_checkers_see_the_same_names() -> None:
    seen = names_for_type_checkers()
    assert set(seen) == set(client.__all__)
    for name, module in seen.items():
        found = getattr(client, name)
        assert found is getattr(sys.modules[module], name)
        assert getattr(client, name) is found


def test_dir_lists_every_name() -> None:
    assert set(client.__all__) <= set(dir(client))


def test_unknown_name_raises_attribute_error() -> None:
    with pytest.raises(AttributeError, match=r"module 'etcdpy\.client' has no attribute 'Cleint'"):
        client.Cleint  # noqa: B018
    with pytest.raises(ImportError, match="cannot import name 'Cleint'"):
        from etcdpy.client import Cleint  # noqa: F401


@pytest.mark.release
def test_importing_the_package_loads_no_heavy_modules() -> None:
    heavy = {"grpc", "google.protobuf", "etcdpy.proto.rpc_pb2", "etcdpy.client.client"}
    assert not loaded_by("import etcdpy.client") & heavy
    assert loaded_by("from etcdpy.client import *") >= heavy


@pytest.mark.release
def test_importing_an_exception_does_not_load_the_client() -> None:
    loaded = loaded_by("from etcdpy.client import EtcdError")
    assert "etcdpy.client.errors" in loaded
    assert not loaded & {"etcdpy.client.client", "etcdpy.proto.rpc_pb2"}


@pytest.mark.release
def test_etcdpyctl_loads_only_the_modules_it_needs() -> None:
    arguments = ["get", "k", "--endpoints=127.0.0.1:1", "--command-timeout=0.1s"]
    code = f"from etcdpy.commands.ctl.main import main; main({arguments})"
    loaded = loaded_by(code)
    assert "etcdpy.client.transport.sync_transport" in loaded
    assert not loaded & {
        f"etcdpy.client.{name}"
        for name in ("client", "op", "recipes", "lease", "watch", "transport.async_transport")
    }
