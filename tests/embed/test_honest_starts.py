"""The starts that come closest to a refused one, and have to pass."""

from dataclasses import replace

import pytest

from etcdpy import embed
from etcdpy.client import AsyncClient
from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.archiver.survey import find_data
from etcdpy.operations.backup.store import open_store
from etcdpy.operations.fencing.files import SetAside, write_set_aside
from etcdpy.operations.fencing.first_start import check_set_aside
from etcdpy.operations.fencing.records import History, LogTail
from etcdpy.operations.join.joiner import _check_not_open
from etcdpy.server.startup.bootstrap import layout
from etcdpy.state.cluster.bootstrap import BootstrapError
from etcdpy.state.cluster.urls import Url
from tests.operations.join.members import Members
from tests.support.inprocess import run
from tests.support.waiting import eventually, wait_until

pytestmark = pytest.mark.land

JOIN = (Url("http://127.0.0.1:1"),)


@pytest.fixture
def config(tmp_path):
    return replace(Config.for_test(tmp_path / "data"), unsafe_no_fsync=True)


def write(config):
    """Start a member, and return the revision of a put."""
    revisions = []

    async def put():
        async with embed.member(replace(config)) as server, AsyncClient(server.client_urls) as client:
            revisions.append((await client.put("key", "value")).header.revision)

    run(put())
    return revisions[0]


def create(directory, *names):
    for name in names:
        (directory / name).mkdir(parents=True)


def test_a_new_volume_may_have_other_files(config):
    create(config.data_dir, "lost+found", "restored", "proxy-settings", "../data.old/member")
    assert write(config) == 2


def test_the_leftovers_of_a_restore_do_not_stop_a_member_with_data(config):
    write(config)
    create(config.data_dir, "etcdpyutl.tmp", "recovered/member", "member.before-1")
    assert write(config) == 3


def test_a_single_member_may_keep_the_force_flag(config):
    write(config)
    assert [write(replace(config, force_new_cluster=True)) for _ in range(2)] == [3, 4]


def test_a_member_that_was_set_aside_may_join_in_either_way(config):
    config.data_dir.mkdir()
    write_set_aside(layout(config), SetAside(LogTail(History(0)), "member.before-0"))
    with pytest.raises(BootstrapError):
        check_set_aside(config, Logger.silent())
    check_set_aside(replace(config, join=JOIN), Logger.silent())
    check_set_aside(replace(config, initial_cluster_state="existing"), Logger.silent())


def test_founders_with_a_join_password_need_only_a_root_password(config):
    founder = replace(config, join=JOIN, join_password="secret")
    with pytest.raises(BootstrapError, match="no authentication"):
        _check_not_open(founder, "")
    _check_not_open(founder, "secret")
    _check_not_open(replace(founder, join_password=""), "")


def test_a_cluster_may_start_empty_beside_the_archive_of_an_unused_one(config, tmp_path):
    create(tmp_path, "archive/lost+found")
    config = replace(config, backup_url=f"{tmp_path}/archive", backup_interval_s=0.1)

    async def stay_unused():
        async with embed.member(replace(config, data_dir=tmp_path / "unused")):
            await wait_until(lambda: any(tmp_path.glob("archive/*/base/*.json")))

    run(stay_unused())
    assert write(config) == 2


def test_the_last_founder_may_start_when_the_archive_has_data(tmp_path):
    backup = (f"--backup-url={tmp_path}/archive", "--backup-interval=100ms", "--unsafe-no-fsync")
    with Members(tmp_path, 3, *backup) as members:
        *early, late = members.members
        for member in early:
            members.run(member, members.initial(*members.members))
        members.ready(*early)
        with members.connect(*early, timeout=30) as client:
            client.put("key", "value")
        eventually(lambda: find_data(Archive(open_store(f"{tmp_path}/archive"))))
        members.run(late, members.initial(*members.members))
        members.ready(late)
