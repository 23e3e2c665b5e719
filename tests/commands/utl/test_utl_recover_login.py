"""A recovery in place does not open a cluster that had a login, unless `--without-login` accepts that."""

import json
import shutil

import pytest

from deploy.restore.recover import Stop
from etcdpy.operations.recover.description import _checksum
from etcdpy.proto import rpc_pb2 as pb
from tests.commands.utl import salvaging
from tests.commands.utl.conftest import Utl
from tests.commands.utl.outages import describe, digest_of_files
from tests.commands.utl.salvaging import accounts, append, apply, copy, request
from tests.deploy.fake_namespace import FakeNamespace

pytestmark = pytest.mark.land

IN_PLACE = ("--data-dir=data", "--in-place", "--skip-peer-check")
MEMBER = ("--name=new", "--initial-advertise-peer-urls=http://127.0.0.1:1")
REFUSAL = "has, pass --without-login"


@pytest.fixture(scope="module")
def originals(tmp_path_factory):
    """One member at several times, and the snapshot `old.db` from before its login."""
    directory = tmp_path_factory.mktemp("login")
    member = directory / "member"
    salvaging.serve(member, snapshot=directory / "old.db")
    copy(member, directory / "open")
    append(member, accounts())
    copy(member, directory / "unflushed")
    salvaging.serve(member)
    copy(member, directory / "flushed")
    apply(member, [request("auth_disable", pb.AuthDisableRequest())])
    copy(member, directory / "disabled")
    Utl(directory).run_ok("export", "--from=flushed", "--data-dir=etcd")
    return directory


@pytest.fixture
def use(originals, utl, monkeypatch):
    """Return a function that copies one of the originals."""
    monkeypatch.delenv("ETCD_ROOT_PASSWORD", raising=False)
    shutil.copy(originals / "old.db", utl.directory)
    return lambda original, name="data": copy(originals / original, utl.directory / name)


def refusal(utl, *words):
    def files():
        return {
            path: digest for path, digest in digest_of_files(utl.directory).items() if path.name != "lock"
        }

    before = files()
    done = utl.run(*words)
    assert (done.code, files()) == (1, before)
    return done.errors


@pytest.mark.parametrize("replaced", ["flushed", "unflushed", "etcd", "set aside"])
def test_data_from_before_the_login_needs_the_flag(utl, use, replaced):
    data = use(replaced.replace("set aside", "flushed"))
    if replaced == "set aside":
        utl.run_ok("recover", "--data-dir=data", "--set-aside")
    for flags in ([], ["--dry-run"]):
        assert REFUSAL in refusal(utl, "recover", "old.db", *IN_PLACE, *flags)
    assert "authentication is off" in utl.run_ok("recover", "old.db", *IN_PLACE, "--without-login")
    assert not salvaging.serve(data).is_auth_enabled


def test_the_login_of_another_member_counts(utl, use):
    use("open")
    other = use("flushed", "other")
    assert REFUSAL in refusal(utl, "recover", "data", *IN_PLACE, "--other-member=other")
    shutil.rmtree(utl.directory / "data")
    described = describe(utl, other, "other.json")
    words = ("old.db", described, "--choose=old.db", "--new-disk", *MEMBER)
    assert REFUSAL in refusal(utl, "recover", *words, *IN_PLACE, f"--other-member={described}")


def test_a_root_password_suffices_only_if_it_will_enable_the_login(utl, use, monkeypatch):
    use("flushed")
    use("disabled", "disabled")
    utl.run_ok("recover", "disabled", "--data-dir=foreign")
    monkeypatch.setenv("ETCD_ROOT_PASSWORD_FILE", "missing.txt")
    assert "missing.txt" in refusal(utl, "recover", "old.db", *IN_PLACE)
    monkeypatch.delenv("ETCD_ROOT_PASSWORD_FILE")
    monkeypatch.setenv("ETCD_ROOT_PASSWORD", "secret")
    assert "`auth disable` has turned it off" in refusal(utl, "recover", "foreign", *IN_PLACE)
    utl.run_ok("recover", "old.db", *IN_PLACE)


@pytest.mark.parametrize(
    ("replaced", "source"), [("flushed", "disabled"), ("disabled", "open"), ("flushed", "unflushed")]
)
def test_a_recovery_that_loses_no_login_is_not_refused(utl, use, replaced, source):
    use(replaced)
    use(source, "source")
    utl.run_ok("recover", "source", *IN_PLACE)


def test_a_description_of_the_previous_release_is_read(utl, use):
    path = utl.directory / describe(utl, use("flushed", "other"), "other.json")
    content = json.loads(path.read_text())["description"]
    del content["checksum"], content["data"]["facts"]["has_login"]
    path.write_text(json.dumps({"description": content | {"checksum": _checksum(content)}}))
    assert "other.json: intact directory (described)" in utl.run_ok("recover", path.name, "--dry-run")
    words = ("old.db", path.name, "--choose=old.db", "--new-disk", *MEMBER, f"--other-member={path.name}")
    assert REFUSAL in refusal(utl, "recover", *words, *IN_PLACE)


def test_another_member_that_is_no_description_is_refused(utl, use):
    use("open")
    (utl.directory / "other.json").write_text("Error: the member is running")
    assert "other.json is cut short" in refusal(
        utl, "recover", "data", *IN_PLACE, "--other-member=other.json"
    )


def test_recover_cluster_prints_the_command_that_accepts_the_loss(utl, use):
    use("flushed")
    words = ("recover-cluster", "data", "--data-dir=data", "--snapshot=old.db", "--script=restore")
    assert refusal(utl, *words).endswith("run: restore --without-login\n")
    utl.run_ok(*words, "--without-login", "--skip-peer-check")


def test_the_script_for_kubernetes_refuses_before_it_moves_any_volume(originals, tmp_path, capsys):
    space = FakeNamespace(tmp_path, originals / "flushed", originals / "flushed")
    snapshot = f"--snapshot={originals / 'old.db'}"
    with pytest.raises(Stop, match="built nothing"):
        space.recover(snapshot)
    assert REFUSAL in capsys.readouterr().out
    assert not list(tmp_path.rglob("member.before-*"))
    space.recover(snapshot, "--without-login")
    assert len(list(tmp_path.rglob("member.before-*"))) == 2
