"""`lost-writes` after real recoveries. An earlier copy of a member's directory stands in for a replica."""

import base64
import json
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from etcdpy.client import EtcdError, prefix
from etcdpy.client.rpcs import UnaryRpc
from etcdpy.commands.ctl.main import run_command
from etcdpy.commands.utl.main import main as etcdpyutl
from etcdpy.proto.rpc_pb2 import SnapshotRequest, SnapshotResponse
from tests.operations.fencing.hosts import PATIENT, Site, wait_for_archive
from tests.operations.join.members import PASSWORD
from tests.support.waiting import eventually

pytestmark = pytest.mark.land

LISTS = ("create", "change", "delete", "created", "changed", "deleted", "modified", "uncertain", "leased")
SHARED = ("kept", "changed", "deleted", "rewritten", "removed", "expired")
SKIPS = ("--skip-modified", "--skip-accounts")


class Failover(Site):
    """A site whose first member is recovered."""

    def __init__(self, directory, *flags, size=1, **settings):
        super().__init__(directory, size, *flags, **settings)
        self.member = self.members[0]
        self.more = []  # further arguments of `recover`

    def client(self):
        return self.connect(self.member, timeout=60)

    def copy(self, name):
        """Copy the member's directory, while it is stopped."""
        self.stop_member(self.member)
        shutil.copytree(self.data(self.member), self.directory / name)
        self.serve(self.member)
        return self.directory / name

    def fail_over(self, replica, name, recoveries=1):
        """Cut the power, keep the member's data under this name, and recover the replica in its place."""
        self.kill_all()
        self.data(self.member).rename(self.directory / name)
        shutil.copytree(replica, self.data(self.member))
        for _ in range(recoveries):
            self.recover(self.member, self.data(self.member), *self.more)
        self.serve(self.member)
        return self.directory / name

    def ctl(self, capfd, *words, code=0):
        flags = [f"--endpoints={self.url(self.member)}", "--command-timeout=60s", "--dial-timeout=60s"]
        if tls := self._settings.get("tls"):
            flags += [f"--cacert={tls.ca}", f"--cert={tls.cert}", f"--key={tls.key}"]
            flags.append(f"--user=root:{PASSWORD}")
        capfd.readouterr()
        found = run_command([*flags, "lost-writes", *map(str, words)])
        output = capfd.readouterr()
        assert found == code, output
        return output

    def report(self, capfd, *words, code=0):
        report = json.loads(self.ctl(capfd, *words, "-wjson", code=code).out)
        lists = {name: " ".join(map(text, report[name])) for name in LISTS if report[name]}
        return report | {"keys": lists}

    def state(self):
        with self.client() as client:
            response = client.get(prefix(""))
            return response.header.revision, {pair.key.decode(): pair.value.decode() for pair in response.kvs}


def text(encoded):
    return base64.b64decode(encoded).decode()


def files_of(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def lose_writes(site, *, compacts=False, recoveries=1):
    """Return the directory of an old member, with lost writes of each kind."""
    site.serve(site.member)
    with site.client() as client:
        for key in SHARED:
            client.put(key, "shared")
    replica = site.copy("replica")
    with site.client() as client:
        for key in ("changed", "changed", "rewritten", "removed", "created", "short-lived", "temporary"):
            client.put(key, "lost")
        client.delete("deleted")
        client.delete("temporary")
        with client.lease(600) as lease:
            client.put("expired", "lost", lease=lease)
        client.user_add("alice", "secret")
        if compacts:
            client.compact(client.get("any").header.revision)
    old = site.fail_over(replica, "old", recoveries)
    with site.client() as client:
        client.put("rewritten", "new")
        client.delete("removed")
        client.put("short-lived", "new")
        client.delete("short-lived")
    return old


@pytest.fixture(scope="module")
def failed_over(tmp_path_factory):
    with Failover(tmp_path_factory.mktemp("lost")) as site:
        yield site, lose_writes(site, recoveries=2)  # as an operator does after an interruption


def test_the_writes_are_listed_and_replayed_once(failed_over, capfd):
    site, old = failed_over
    files = files_of(old)
    before = site.state()
    report = site.report(capfd, old)
    written = ["changed", "changed", "rewritten", "removed", "created", "short-lived", "temporary"]
    assert [text(write["key"]) for write in report["writes"]] == [*written, "deleted", "temporary"]
    assert report["accounts"] == ["auth_user_add alice"]
    skipped = {"modified": "removed rewritten short-lived", "leased": "expired"}
    assert report["keys"] == {"create": "created", "change": "changed", "delete": "deleted", **skipped}
    assert "put       created = lost (revision 12)\n" in site.ctl(capfd, old, "--values").out

    refusal = site.ctl(capfd, old, "--replay", "--yes", code=1).err
    assert all(flag in refusal for flag in SKIPS)
    assert "no terminal" in site.ctl(capfd, old, "--replay", *SKIPS, code=128).err
    assert site.state() == before

    site.ctl(capfd, old, "--replay", "--yes", *SKIPS)
    after = site.state()
    lost = {"changed": "lost", "created": "lost"}
    assert after[1] == {"kept": "shared", "expired": "shared", "rewritten": "new", **lost}
    again = site.report(capfd, old, "--replay", "--yes", *SKIPS)
    assert again["keys"] == {"created": "created", "changed": "changed", "deleted": "deleted", **skipped}
    assert site.state() == after

    with site.client() as client:
        client.compact(client.delete("created").header.revision)
    after = site.state()
    assert "--skip-uncertain" in site.ctl(capfd, old, "--replay", "--yes", *SKIPS, code=1).err
    keys = site.report(capfd, old, "--replay", "--yes", "--skip-uncertain", *SKIPS)["keys"]
    assert (keys["modified"], keys["uncertain"]) == ("removed rewritten", "created short-lived")
    assert site.state() == after
    site.ctl(capfd, old, "--replay", "--yes", "--create-uncertain", *SKIPS)
    assert site.state()[1].keys() - after[1].keys() == {"created", "short-lived"}
    assert files_of(old) == files


def test_a_running_member_has_its_old_data_read(failed_over, capfd):
    site, _ = failed_over
    output = site.ctl(capfd, site.data(site.member)).out
    assert "0 lost writes in " in output
    assert "member.before-" in output


def test_other_directories_are_refused(failed_over, capfd, tmp_path):
    site, old = failed_over
    drill = tmp_path / "drill"
    flags = (f"--data-dir={drill}", "--name=drill", "--initial-advertise-peer-urls=http://127.0.0.1:1")
    assert etcdpyutl(["recover", str(old), *flags]) == 0
    own = tmp_path / "own"
    shutil.copytree(site.data(site.member) / "member", own / "member")
    for directory in (drill, own, tmp_path / "missing"):
        assert "has no data of a cluster that" in site.ctl(capfd, directory, code=1).err


def test_damage_is_an_error(failed_over, capfd, tmp_path):
    site, old = failed_over
    for name, pattern in (("database", "snap/db"), ("log", "wal/*.wal")):
        (path,) = (shutil.copytree(old, tmp_path / name) / "member").glob(pattern)
        path.write_bytes(path.read_bytes().replace(b"shared", b"broken"))
        assert "try the data of another old member" in site.ctl(capfd, tmp_path / name, code=1).err


def test_the_data_of_etcd_is_named_as_such(failed_over, capfd, monkeypatch):
    site, old = failed_over
    monkeypatch.setattr("etcdpy.storage.bolt.is_database", lambda _head: True)
    assert "etcd has written" in site.ctl(capfd, old, code=1).err


def test_an_endpoint_without_the_call_is_named(failed_over, capfd, monkeypatch):
    site, old = failed_over
    unknown = UnaryRpc("/etcdpy.Recovery/Unknown", SnapshotRequest, SnapshotResponse)
    monkeypatch.setattr("etcdpy.tools.lost_writes.DESCRIBE", unknown)
    assert "runs etcd or an earlier etcdpy" in site.ctl(capfd, old, code=1).err


@pytest.mark.release
def test_a_separate_log_must_be_named(failed_over, capfd, tmp_path):
    site, old = failed_over
    data = shutil.copytree(old, tmp_path / "data")
    log = (data / "member/wal").rename(tmp_path / "log")
    assert "--wal-dir" in site.ctl(capfd, data, code=1).err
    for name in (data, data / "member"):
        assert len(site.report(capfd, name, f"--wal-dir={log}")["writes"]) == 9


def test_a_point_in_time_recovery_is_not_redone(tmp_path, capfd):
    url = (tmp_path / "archive").as_uri()
    (tmp_path / "archive").mkdir()
    with Failover(tmp_path, f"--backup-url={url}", "--backup-interval=100ms") as site:
        site.serve(site.member)
        assert "reports no `recover --in-place`" in site.ctl(capfd, site.data(site.member), code=1).err
        wait_for_archive(url, 1)
        site.write(site.member, "key", 3)
        wait_for_archive(url, 4)
        site.kill_all()
        site.recover(site.member, url, "--revision=2")
        site.serve(site.member)
        assert "meant to undo" in site.ctl(capfd, site.data(site.member), "--replay", "--yes", code=1).err


@pytest.mark.release
def test_the_archive_is_ahead_of_the_replica(tmp_path, capfd):
    archive = tmp_path / "archive"
    archive.mkdir()
    with Failover(tmp_path, f"--backup-url={archive.as_uri()}", "--backup-interval=100ms") as site:
        site.begin()
        replica = site.copy("replica")
        site.write(site.member, "archived", 2)
        wait_for_archive(archive.as_uri(), 4)
        site.stop_member(site.member)
        site.serve(site.member, flags=["--backup-url="])
        site.write(site.member, "lost", 2)
        site.more = [archive.as_uri()]
        report = site.report(capfd, site.fail_over(replica, "old"))
        assert (len(report["writes"]), report["keys"]) == (2, {"create": "lost/0 lost/1"})


@pytest.mark.release
def test_the_old_member_has_compacted(tmp_path, capfd):
    with Failover(tmp_path) as site:
        report = site.report(capfd, lose_writes(site, compacts=True))
        assert {"create": "created", "change": "changed"}.items() <= report["keys"].items()
        assert "deleted" in report["keys"]["delete"].split()
        assert ("deleted", 0) in [(text(write["key"]), write["revision"]) for write in report["writes"]]
        assert any("has compacted" in note for note in report["notes"])


@pytest.mark.release
@pytest.mark.parametrize("bump", [[], ["--bump-revision=1"]], ids=["default", "small"])
def test_a_second_failover(tmp_path, capfd, bump):
    with Failover(tmp_path) as site:
        site.more = bump
        first = lose_writes(site)
        replica = site.copy("second-replica")
        site.write(site.member, "later", 2)
        second = site.fail_over(replica, "second")
        assert site.report(capfd, second)["keys"] == {"create": "later/0 later/1"}
        assert "recovered again" in site.ctl(capfd, first, code=1).err
        assert not site.report(capfd, tmp_path / "replica")["writes"]


@pytest.mark.release
def test_a_fenced_member_with_tls_a_login_and_unacknowledged_writes(tmp_path, capfd):
    with Failover(tmp_path, "--snapshot-count=1000", size=3, is_secure=True) as site:
        site.begin()
        site.stop_member(site.member)
        _, *old = site.members
        with site.connect(old[0], timeout=60) as client, ThreadPoolExecutor(32) as pool:
            eventually(lambda: client.get("has a leader") is not None, 60)
            list(pool.map(lambda number: client.put(f"lost/{number}", ""), range(5100)))
            leader_id = client.status().leader
        ids = site.voters(old[0])
        leader, follower = sorted(old, key=lambda member: ids[member.name] != leader_id)
        with site.connect(leader, timeout=1) as client:
            client.get("logs in")
            site.kill(follower)
            with pytest.raises(EtcdError):
                client.put("unanswered", "")
        site.kill_all()
        site.recover(site.member)
        site.serve(site.member)
        site.boot(leader, command=PATIENT)
        site.check_fenced(leader)
        assert "stop the member first" in site.ctl(capfd, site.data(leader), code=1).err
        site.stop_member(leader)
        site.rejoin(leader, site.member)
        report = site.report(capfd, site.data(leader), "--replay", "--yes")
        assert (len(report["writes"]), site.count(site.member, "lost")) == (5101, 5100)
        assert (text(report["writes"][-1]["key"]), report["writes"][-1]["is_committed"]) == (
            "unanswered",
            False,
        )
        assert report["writes"][0]["is_committed"]
