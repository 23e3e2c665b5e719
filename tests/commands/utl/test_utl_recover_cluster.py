"""`etcdpyutl recover-cluster`, as the script for Compose calls it."""

import re
import shlex

import pytest

from etcdpy.client import Client
from tests.commands.utl.lost_cluster import cluster_of, lost  # noqa: F401 - a fixture
from tests.commands.utl.outages import stored_keys
from tests.commands.utl.salvaging import DATABASE, copy
from tests.operations.doctor.conftest import ctl, own_stage  # noqa: F401 - fixtures
from tests.operations.doctor.stage import PATIENT
from tests.support.backups import generate_identity
from tests.support.console import PASSWORD, enable_auth

pytestmark = pytest.mark.release

# ruff: noqa: F811
MEMBERS = ("m1", "m2", "m3")


def fill_volumes(utl, *volumes):
    for member, data in zip(MEMBERS, volumes, strict=True):
        copy(data, utl.directory / member) if data else (utl.directory / member).mkdir()


def restore(utl, *flags):
    member = ("--data-dir=m1", "--name=m1", "--initial-advertise-peer-urls=http://127.0.0.1:1")
    script = ("--script=restore", f"--resume-command={shlex.join(['restore', *flags])}")
    return utl.run("recover-cluster", *MEMBERS, *member, "--skip-peer-check", *script, *flags)


def printed_commands(text):
    return [shlex.split(flags) for flags in re.findall(r": restore (--.*)", text)]


@pytest.mark.parametrize("source", ["best", "archive", "snapshot", "chosen archive", "without two"])
def test_the_flags_select_the_source_and_one_line_goes_back(utl, lost, monkeypatch, source):
    flags, keys = {
        "best": (["--recover"], lost.keys),
        "archive": ([], lost.archived_keys),
        "snapshot": ([f"--snapshot={lost.snapshot}"], lost.early_keys),
        "chosen archive": (["--recover", "--choose=archive"], lost.archived_keys),
        "without two": (["--recover", "--without=m2", "--without=archive"], lost.early_keys),
    }[source]
    monkeypatch.setenv("ETCD_BACKUP_URL", lost.archive)
    fill_volumes(utl, *lost.volumes[:2], None)
    done = restore(utl, *flags)
    assert done.code == 0, done.errors
    assert stored_keys(utl.directory / "m1" / DATABASE) == keys
    assert str(lost.snapshot) not in done.output
    (way_back,) = printed_commands(done.output)
    assert restore(utl, *way_back).code == 0
    assert [cluster_of(utl.directory / member) for member in MEMBERS] == [lost.cluster, lost.cluster, None]


@pytest.mark.parametrize(
    ("flags", "url", "cause"),
    [
        (["--revision=999"], None, "999"),
        (["--snapshot=missing.db"], None, "missing.db"),
        (["--recover", "--without=m4"], None, "must name a member"),
        (["--recover", "--choose=m4"], None, "must be one of the sources"),
        (["--go-back=previous", "--recover"], None, "cannot be combined"),
        (["--without=m2"], None, "needs --recover"),
        (["--without=archive"], None, "it is left out"),
        ([], "none", "ETCD_BACKUP_URL is not set"),
        ([], "unreadable://archive", "the backup URL must be"),
    ],
)
def test_a_failure_without_a_remedy_gets_no_other_one(utl, lost, monkeypatch, flags, url, cause):
    monkeypatch.setenv("ETCD_BACKUP_URL", url or lost.archive)
    fill_volumes(utl, *lost.volumes)
    done = restore(utl, *flags)
    assert done.code != 0
    assert cause in done.errors
    assert done.errors.endswith("Nothing was deleted.\n")
    assert not list(utl.directory.glob("m?/member.before*"))


@pytest.mark.parametrize("failure", ["archive", "key", "login"])
def test_a_failure_names_only_its_own_remedy(utl, own_stage, monkeypatch, tmp_path, failure):
    url = (tmp_path / "archive").as_uri()
    server = own_stage.server(f"--backup-url={url}", f"--backup-recipient={generate_identity()[1]}")
    with Client(server.endpoint, timeout=30) as client:
        client.put("key", "key")
        enable_auth(client)
    with Client(server.endpoint, user="root", password=PASSWORD, timeout=30) as client:
        client.auth_disable()
    assert own_stage.ctl("backup", "now", f"--endpoints={server.endpoint}", *PATIENT)[0] == 0
    server.stop()
    fill_volumes(utl, None, server.data_directory, None)
    monkeypatch.setenv("ETCD_BACKUP_URL", {"archive": "unreadable://archive", "key": url}.get(failure, ""))
    if failure == "login":
        monkeypatch.setenv("ETCD_ROOT_PASSWORD", PASSWORD)

    refused = restore(utl, "--recover")
    (remedy,) = printed_commands(refused.errors)
    assert failure in refused.errors.splitlines()[-1]
    done = restore(utl, *remedy)
    assert done.code == 0, done.errors
    assert stored_keys(utl.directory / "m1" / DATABASE) == {b"key"}
