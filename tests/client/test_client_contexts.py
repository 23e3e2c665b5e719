"""`Client.from_context` reads the files of `etcdpyctl --context`."""

import os

import pytest

from etcdpy.client import AsyncClient, Client, contexts
from etcdpy.client.etcdctl_settings import variable_name
from etcdpy.commands.ctl import flags

pytestmark = pytest.mark.land

ENDPOINT = "ETCDCTL_ENDPOINTS=127.0.0.1:1\n"


@pytest.fixture
def file(tmp_path, monkeypatch):
    """The file of the context `prod`, in a shell whose variables are those of another cluster."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    for name, text in {"ENDPOINTS": "127.0.0.1:2", "CACERT": "other.pem", "AUTH_JWT_TOKEN": "other"}.items():
        monkeypatch.setenv(f"ETCDCTL_{name}", text)
    (tmp_path / "etcdpy").mkdir()
    return tmp_path / "etcdpy" / "prod.env"


def test_context_leads_to_its_cluster_and_leaves_the_environment_alone(file, shared_server):
    file.write_text(f"ETCDCTL_ENDPOINTS={shared_server.endpoint}\n", "utf-16", newline="\r\n")
    before = dict(os.environ)
    with Client.from_context("prod", timeout=30) as client:
        assert client.put("k", "v").header.revision > 1
    assert os.environ == before


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_arguments_override_the_file(file, kind):
    login = "ETCDCTL_USER=root\nexport ETCDCTL_PASSWORD=' pä$s'\n"
    file.write_text(f"{ENDPOINT}{login}ETCDCTL_DIAL_TIMEOUT=7s\nETCDCTL_COMMAND_TIMEOUT=8s\nOTHER=1", "utf-8")
    found = kind.from_context("prod", timeout=3)._caller.settings
    assert (found.user, found.password(), found.token, found.tls) == ("root", " pä$s", None, None)
    assert (found.dial_timeout, found.timeout) == (7, 3)


def test_paths_are_relative_to_the_file(file):
    file.write_text(f"{ENDPOINT}ETCDCTL_CACERT=ca.pem")
    with pytest.raises(FileNotFoundError) as raised:
        Client.from_context("prod")
    assert str(file.with_name("ca.pem")) in str(raised.value)


@pytest.mark.parametrize("name", ["stage", "", "../etcdpy/prod"])
def test_unknown_name_lists_the_contexts(file, name):
    file.write_text(ENDPOINT)
    with pytest.raises(ValueError, match=r"Contexts: prod$"):
        Client.from_context(name)


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("ETCDCTL_USER=root:secret", "names no cluster"),
        (f"{ENDPOINT}ETCDCTL_CACRT=ca.pem", "ETCDCTL_CACRT is not a setting"),
        (ENDPOINT * 2, "line 2: duplicate"),
        (f"{ENDPOINT}ETCDCTL_PASSWORD=top$secret", "line 2: other programs replace"),
        (f"{ENDPOINT}ETCDCTL_DIAL_TIMEOUT=5", "ETCDCTL_DIAL_TIMEOUT: time: missing unit"),
        (f"{ENDPOINT}ETCDCTL_USER=root", "has no password"),
    ],
)
def test_invalid_file_is_named(file, text, problem):
    file.write_text(text)
    with pytest.raises(ValueError, match=problem) as raised:
        Client.from_context("prod")
    assert str(raised.value).startswith(f"{file}: ")
    assert "secret" not in str(raised.value)


def test_context_can_have_each_variable_of_etcdpyctl():
    names = {variable_name(flag.name) for flag in flags.GLOBAL if flag is not flags.CONTEXT}
    assert contexts.FLAG_NAMES.keys() == {*names, *flags.OTHER_VARIABLES}
