"""Members without data start beside an archive that has data."""

import asyncio
import shlex
import shutil
from unittest.mock import Mock
from urllib.request import Request, urlopen

import pytest

from etcdpy.client.settings import Settings
from etcdpy.commands.utl.main import main as utl
from etcdpy.config.settings import Config
from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.archiver.survey import find_data, find_data_after
from etcdpy.operations.backup.store import open_store
from etcdpy.operations.doctor.gathering import gather
from etcdpy.operations.doctor.rules import judge
from etcdpy.operations.doctor.sources import Access
from etcdpy.operations.join import archive_check
from tests.operations.join.members import NO_DELAY, Members
from tests.support.waiting import eventually

pytestmark = pytest.mark.release


ALLOW = "--refuse-empty-bootstrap=false"
REFUSED = "refusing to bootstrap an empty cluster"
WARNING = "this cluster began without the data of its backup"
with_and_without_join = pytest.mark.parametrize("joins", [False, True])


@pytest.fixture
def members(tmp_path):
    backup = (f"--backup-url={tmp_path}/archive", "--backup-interval=100ms")
    with Members(tmp_path, 3, NO_DELAY, "--unsafe-no-fsync", *backup) as members:
        yield members


def archive_a_key(members, member):
    members.ready(member)
    with members.connect(member) as client:
        client.put("key", "value")
    archive = Archive(open_store(f"{members.directory}/archive"))
    eventually(
        lambda: (
            find_data_after(archive, 1, archive.timeline_ids())
            and list(members.directory.glob("archive/*/base/*.json"))
        )
    )


def findings(members, member):
    report = judge(gather(Access(Settings(endpoints=(members.url(member),), timeout=30, dial_timeout=30))))
    return {finding.code for finding in report.findings}


def alone(members, joins=False):
    member = members.members[0]
    return member, (members.initial(member), *([members.join(member)] if joins else []))


@with_and_without_join
def test_a_member_that_lost_its_volume_is_refused(members, joins):
    member, flags = alone(members, joins)
    members.run(member, *flags)
    archive_a_key(members, member)
    members.lose_data(member)
    members.run(member, *flags)
    assert members.ends_with(member, REFUSED) == 1
    error = members.log(member).partition(REFUSED)[2]
    assert error.index("--join") < error.index("etcdpyutl recover")
    assert ALLOW in error
    assert not members.has_data(member)

    assert utl(shlex.split(error.split("`")[1])[1:]) == 0
    members.run(member, *flags)
    members.ready(member)
    with members.connect(member) as client:
        assert client.get("key").kvs


@pytest.mark.parametrize("kind", ["user", "v2 key"])
def test_data_without_a_revision_counts_too(members, kind):
    member, flags = alone(members)
    members.run(member, *flags, "--enable-v2")
    members.wait_for(member, "uploaded a base snapshot")
    members.ready(member)
    if kind == "user":
        with members.connect(member) as client:
            client.user_add("root", "password")
    else:
        request = Request(f"{members.url(member)}/v2/keys/key", b"value=1", method="PUT")
        urlopen(request, timeout=30).close()
    eventually(lambda: find_data(Archive(open_store(f"{members.directory}/archive"))))
    members.lose_data(member)
    members.run(member, *flags)
    assert members.ends_with(member, REFUSED) == 1


def test_a_member_with_data_starts_while_the_archive_is_unreadable(members):
    member, flags = alone(members)
    members.run(member, *flags)
    archive_a_key(members, member)
    members.stop_member(member)
    shutil.rmtree(members.directory / "archive")
    (members.directory / "archive").write_text("not a directory")
    members.run(member, *flags)
    members.ready(member)


def test_a_store_that_does_not_respond_is_named_in_the_log(monkeypatch):
    monkeypatch.setattr(archive_check, "SLOW_S", 0)

    async def run():
        logged = asyncio.Event()
        log = Mock(**{"warn.side_effect": lambda *_, **__: logged.set()})

        async def read_archive():
            await asyncio.wait_for(logged.wait(), 30)
            return ""

        assert await archive_check.find_obstacle(Config(), log, read_archive) is None
        assert ALLOW in log.warn.call_args.kwargs["reason"]

    asyncio.run(run())


def test_a_damaged_timeline_counts_as_data(members):
    member, flags = alone(members)
    members.run(member, *flags)
    archive_a_key(members, member)
    members.lose_data(member)
    for path in members.directory.glob("archive/**/*"):
        if path.is_file():
            path.write_bytes(b"damaged")
    members.run(member, *flags)
    assert members.ends_with(member, REFUSED) == 1


def test_the_archive_of_an_unused_cluster_is_empty(members):
    member, flags = alone(members)
    for _ in range(2):
        members.run(member, *flags)
        members.wait_for(member, "uploaded a base snapshot")
        assert WARNING not in members.log(member)
        members.lose_data(member)


@with_and_without_join
def test_an_unreadable_archive_is_tried_again(members, joins):
    member, flags = alone(members, joins)
    (members.directory / "archive").write_text("not a directory")
    members.run(member, *flags)
    members.wait_for(member, "the backup cannot be read")
    assert ALLOW in members.log(member)
    assert not members.has_data(member)
    (members.directory / "archive").unlink()
    (members.directory / "archive").mkdir()
    members.ready(member)


@pytest.mark.parametrize("way", ["new", "existing", "join"])
def test_the_third_member_of_a_new_cluster_starts_late(members, way):
    *early, late = members.members
    flags = (members.initial(*members.members),)
    for member in early:
        members.run(member, *flags)
    archive_a_key(members, early[0])
    members.run(late, *flags, members.join(*early) if way == "join" else f"--initial-cluster-state={way}")
    members.ready(late)
    members.wait_for(late, "continuing a backup timeline")
    assert WARNING not in members.log(late)


def test_three_members_with_join_bootstrap_once(members):
    flags = (members.initial(*members.members), members.join(*members.members))
    for member in members.members:
        members.run(member, *flags)
    members.ready(*members.members)
    archive_a_key(members, members.members[0])
    members.lose_data(*members.members)
    for member in members.members:
        members.run(member, *flags)
    eventually(lambda: any(REFUSED in members.log(member) for member in members.members))
    assert not any(map(members.has_data, members.members))


def test_an_empty_cluster_is_reported_until_the_old_timeline_is_gone(members):
    member, flags = alone(members)
    members.run(member, *flags)
    archive_a_key(members, member)
    assert "empty-bootstrap" not in findings(members, member)
    members.lose_data(member)
    (old,) = members.directory.glob("archive/*/timeline.json")
    for _ in range(2):  # neither writes nor a restart hide it
        members.run(member, *flags, ALLOW)
        members.wait_for(member, WARNING)
        archive_a_key(members, member)
        assert "empty-bootstrap" in findings(members, member)
        members.stop_member(member)
    shutil.rmtree(old.parent)
    members.run(member, *flags)
    members.ready(member)
    members.wait_for(member, "continuing a backup timeline")
    assert "empty-bootstrap" not in findings(members, member)


def test_a_member_that_was_restored_from_an_older_snapshot_is_not_reported(members):
    member, flags = alone(members)
    members.run(member, *flags)
    members.ready(member)
    snapshot = members.directory / "snapshot.db"
    with members.connect(member) as client:
        snapshot.write_bytes(b"".join(client.snapshot()))
    archive_a_key(members, member)
    members.lose_data(member)
    identity = (f"--name={member.name}", f"--initial-advertise-peer-urls={member.peer_url}", *flags)
    data_dir = f"--data-dir={members.directory / member.name}"
    assert utl(["snapshot", "restore", str(snapshot), data_dir, *identity]) == 0
    members.run(member, *flags)
    members.wait_for(member, "uploaded a base snapshot")
    assert WARNING not in members.log(member)


@with_and_without_join
def test_a_member_whose_disks_are_both_unmounted_waits_also_after_a_restart(members, joins):
    member, flags = alone(members, joins)
    archive = members.directory / "archive"
    members.run(member, *flags)
    archive_a_key(members, member)
    members.lose_data(member)
    shutil.rmtree(archive)
    for _ in range(2):
        members.kill(member)
        members.run(member, *flags)
        members.wait_for(member, f"mkdir -p -m 700 {archive}")
        assert not archive.exists()
        assert not members.has_data(member)
    archive.mkdir()
    archive_a_key(members, member)
