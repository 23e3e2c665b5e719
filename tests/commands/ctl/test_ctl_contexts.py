"""`--context`, and connection variables that would send a command to another cluster."""

import io
import json
import os
import sys
from unittest import mock

import pytest

from etcdpy.client import Client
from etcdpy.commands.ctl.changes import steps
from tests.commands.ctl.undoing import UndoScene
from tests.support.console import PASSWORD, enable_auth
from tests.support.server import Server

pytestmark = pytest.mark.land


CLOSED = "127.0.0.1:1"
TIMEOUTS = "ETCDCTL_DIAL_TIMEOUT=30s\nETCDCTL_COMMAND_TIMEOUT=30s\n"


class ContextScene(UndoScene):
    def run(self, *arguments, code=0):
        with mock.patch.dict(os.environ):  # the command loads its context into the environment
            return super().run(*arguments, code=code)


@pytest.fixture(scope="module")
def served(candidate, tmp_path_factory):
    with Server(candidate, tmp_path_factory.mktemp("contexts"), ["--bcrypt-cost=4"]) as server:
        with Client(server.endpoint, timeout=30) as client:
            enable_auth(client)
        with Client(server.endpoint, user="root", password=PASSWORD, timeout=30) as client:
            yield server.endpoint, client


@pytest.fixture
def scene(served, tmp_path, capfd, monkeypatch):
    """A scene with the context `prod`, in a shell whose variables are those of another cluster."""
    scene = ContextScene(*served, tmp_path, capfd, monkeypatch)
    scene.context = tmp_path / "etcdpy" / "prod.env"
    scene.context.parent.mkdir()
    scene.login = f"ETCDCTL_USER=root\nexport ETCDCTL_PASSWORD='{PASSWORD}'\n{TIMEOUTS}"
    scene.context.write_text(f"# production\nETCDCTL_ENDPOINTS={scene.endpoint}\nOTHER=1\n{scene.login}")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    for name, text in {"ENDPOINTS": CLOSED, "CACERT": "other.pem", "AUTH_JWT_TOKEN": "other"}.items():
        monkeypatch.setenv(f"ETCDCTL_{name}", text)
    return scene


@pytest.mark.release
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_context_replaces_all_connection_settings_and_no_others(scene, monkeypatch, encoding):
    scene.context.write_text(scene.context.read_text(), encoding, newline="\r\n")
    monkeypatch.setenv("ETCDCTL_WRITE_OUT", "json")
    assert "header" in json.loads(scene.run("--context=prod", "put", f"{scene.prefix}a", "1"))
    assert (scene.keys, scene.errors) == ({"a": "1"}, "")


def test_the_child_of_a_command_gets_the_context(scene):
    show = "import os; print(os.environ['ETCDCTL_ENDPOINTS'], 'ETCDCTL_CACERT' in os.environ)"
    output = scene.run("--context=prod", "lock", scene.prefix, "--", sys.executable, "-c", show)
    assert output.split() == [scene.endpoint, "False"]


def test_a_flag_overrides_the_context(scene):
    scene.context.write_text(f"ETCDCTL_DISCOVERY_SRV=production.test\n{scene.login}")
    flags = ("--context=prod", f"--endpoints={scene.endpoint}")
    assert scene.run(*flags, "user", "list") == "alice\nroot\n"
    scene.run(*flags, f"--user=alice:{PASSWORD}", "user", "list", code=1)
    assert "permission denied" in scene.errors


def test_the_confirmation_and_the_printed_command_name_the_context(scene, monkeypatch):
    monkeypatch.setattr(steps, "has_terminal", lambda: True)
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(b"y\n")))
    scene.save(a="1")
    output = scene.run("--context", "prod", "apply", str(scene.file))
    assert f"Context: prod\nEndpoints: {scene.endpoint}\n" in output
    assert "Make these changes in prod? [y/N]" in scene.errors
    assert output.splitlines()[-1].startswith(f"  etcdpyctl --context=prod rollback {scene.prefix}a ")
    assert (scene.paste(output)["context"], scene.keys) == ("prod", {})


@pytest.mark.parametrize("name", ["", "../etcdpy/prod", "prod.env", "test"])
def test_an_unknown_context_is_refused(scene, name):
    scene.run(f"--context={name}", "get", "a", code=128)
    assert scene.errors.endswith("Contexts: prod\n")


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("", "the file is empty"),
        ("ETCDCTL_ENDPOINTS=\nETCDCTL_USER=root", "names no cluster"),
        (f"ETCDCTL_ENDPOINT={CLOSED}", "ETCDCTL_ENDPOINT is not a setting"),
        (f"ETCDCTL_ENDPOINTS={CLOSED}\netcdctl_cacert=ca.pem", "etcdctl_cacert is not a setting"),
        (f"ETCDCTL_ENDPOINTS={CLOSED}\nETCDCTL_CONTEXT=test", "ETCDCTL_CONTEXT is not a setting"),
        (f"ETCDCTL_ENDPOINTS={CLOSED}\nETCDCTL_ENDPOINTS=127.0.0.1:2", "line 2: duplicate"),
        (f"ETCDCTL_ENDPOINTS={CLOSED}\nETCDCTL_PASSWORD=top$secret", "line 2: other programs replace"),
        (f"ETCDCTL_ENDPOINTS={CLOSED}\nETCDCTL_DIAL_TIMEOUT=5", "ETCDCTL_DIAL_TIMEOUT: time: missing unit"),
    ],
)
def test_an_invalid_context_is_refused(scene, text, problem):
    scene.context.write_text(text)
    scene.run("--context=prod", "get", "a", code=3)
    assert scene.errors.startswith(f"Error: {scene.context}: ")
    assert problem in scene.errors
    assert "secret" not in scene.errors


def test_a_path_is_relative_to_the_folder_of_the_context(scene):
    scene.context.write_text(f"ETCDCTL_ENDPOINTS={CLOSED}\nETCDCTL_CACERT=ca.pem")
    scene.run("--context=prod", "get", "a", code=128)
    assert f"open {scene.context.with_name('ca.pem')}:" in scene.errors


@pytest.mark.parametrize(
    ("name", "text"),
    [("CONTEXT", "prod"), ("DIAL_TIMEOUT", "5"), ("PROXY_FROM_ENV", "yes"), ("MAX_RECV_BYTES", "1MB")],
)
def test_an_unusable_connection_variable_is_refused(scene, monkeypatch, name, text):
    monkeypatch.setenv(f"ETCDCTL_{name}", text)
    scene.run("get", "a", code=128)
    assert scene.errors.startswith("Error: ")
    assert f"ETCDCTL_{name}" in scene.errors


def test_a_domain_without_a_usable_record_does_not_select_the_default_cluster(scene, monkeypatch):
    monkeypatch.setattr("etcdpy.commands.ctl.client.find_urls", lambda *_: ())
    monkeypatch.delenv("ETCDCTL_ENDPOINTS")
    scene.run("--discovery-srv=production.test", "--insecure-discovery=false", "get", "a", code=1)
    assert "production.test has no SRV record for TLS" in scene.errors
