"""The commands that `etcdpyctl` suggests name their cluster, and have no password."""

import pytest

from etcdpy.commands.commandline.parser import parse
from etcdpy.commands.ctl.client import apply_environment
from etcdpy.commands.ctl.commands import ROOT
from etcdpy.commands.ctl.printed_commands import ctl_command
from etcdpy.foundation.systems.shells import SHELL

pytestmark = pytest.mark.land


@pytest.fixture
def printed(monkeypatch):
    def build(flags, variables, *words, **more):
        for name, value in variables.items():
            monkeypatch.setenv(f"ETCDCTL_{name}", value)
        return ctl_command(apply_environment(parse(ROOT, ["ls", *flags]).options), *words, **more)

    return build


def line(variables, *words):
    named = {f"ETCDCTL_{name}": value for name, value in variables.items()}
    return SHELL.with_variables(named, SHELL.command(["etcdpyctl", *words]))


@pytest.mark.parametrize(
    ("flags", "variables", "printed_flags", "printed_variables"),
    [
        ([], {}, ["--endpoints=127.0.0.1:2379"], {}),
        ([], {"ENDPOINTS": ""}, [], {"ENDPOINTS": "127.0.0.1:2379"}),
        ([], {"ENDPOINTS": "[::1]:1,b:2", "USER": "a:pw"}, [], {"ENDPOINTS": "[::1]:1,b:2"}),
        ([], {"DISCOVERY_SRV": "a.test"}, [], {"DISCOVERY_SRV": "a.test"}),
        (
            ["--endpoints=a:1"],
            {"CACERT": "my ca", "PASSWORD": "pw"},
            ["--endpoints=a:1"],
            {"CACERT": "my ca"},
        ),
        (
            ["-d", "a.test", "--user=a:pw", "--auth-jwt-token=t"],
            {},
            ["--discovery-srv=a.test", "--user=a"],
            {},
        ),
    ],
)
def test_each_setting_keeps_its_form(printed, flags, variables, printed_flags, printed_variables):
    expected = line(printed_variables, *printed_flags, "get", "$(a) b")
    assert printed(flags, variables, "get", "$(a) b") == expected


def test_other_endpoints_replace_each_way_to_choose_them(printed):
    assert printed(["--endpoints=a:1"], {}, "ls", endpoints=["b:2"]) == line({}, "--endpoints=b:2", "ls")
    found = printed([], {"DISCOVERY_SRV": "a.test", "ENDPOINTS": "a:1"}, "ls", endpoints=["b:2"])
    assert found == line({"ENDPOINTS": "b:2", "DISCOVERY_SRV": ""}, "ls")
