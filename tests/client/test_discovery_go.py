"""A Go program on etcd's client resolves a service that Python has registered, and the reverse."""

import json
import subprocess

import pytest

from etcdpy.client import Instance
from tests.support.programs import built_naming_program
from tests.support.waiting import eventually

pytestmark = pytest.mark.release


def test_go_and_python_find_each_other(either_server):
    command = [built_naming_program(), either_server.endpoint, "shop/web", "go:1"]
    with (
        either_server.client(timeout=30) as client,
        client.discover("shop/web") as service,
        client.register("shop/web", "early:1", metadata={"zone": "é"}),
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as go,
    ):
        printed = map(json.loads, go.stdout)
        assert next(printed) == ["early:1", "go:1"]
        with client.register("shop/web", "[::1]:2", name="late"):
            assert next(printed) == ["[::1]:2", "early:1", "go:1"]
        assert next(printed) == ["early:1", "go:1"]
        go.stdin.write(b"list\n")
        assert next(printed)["shop/web/early:1"] == {"Addr": "early:1", "Metadata": {"zone": "é"}}

        eventually(lambda: service.addresses == ["early:1", "go:1"])
        assert service["shop/web/go:1"] == Instance("go:1", {"language": "<Go>", "weight": 2})
        go.stdin.close()
        assert go.wait(30) == 0
        eventually(lambda: service.addresses == ["early:1"])
