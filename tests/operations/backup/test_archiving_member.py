"""Real members with `--backup-url`: their settings, threads, snapshots and stop."""

import asyncio
import shutil
import subprocess
import sys
import threading
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from etcdpy import embed
from etcdpy.commands.cli import run_command
from etcdpy.config.settings import Config
from etcdpy.config.sources import load
from etcdpy.config.value_types import ConfigError
from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.archiver import bases, service
from etcdpy.operations.backup.archiver.backlog import Backlog
from etcdpy.operations.backup.catalog import Catalog
from etcdpy.operations.backup.directory_store import DirectoryStore
from etcdpy.operations.backup.encryption import Identities
from etcdpy.operations.backup.store import open_store
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.storage import bolt
from etcdpy.storage.backend.volume import Volume
from tests.operations.backup.drill import put_through_elections
from tests.support.backups import generate_identity
from tests.support.client import Client
from tests.support.forking import ForkingCluster
from tests.support.scrape import scrape
from tests.support.waiting import eventually, wait_until

pytestmark = pytest.mark.land

SECRET = b"a value that nobody may read"


@pytest.fixture(autouse=True)
def patient_stop(monkeypatch):
    """The tests expect the last upload of a member that stops, also on a slow machine."""
    monkeypatch.setattr(service, "STOP_S", 60.0)


@asynccontextmanager
async def running(tmp_path, *, joins_jobs=True, **settings):
    settings = {"backup_url": f"file://{tmp_path}/archive", "backup_interval_s": 0.1, **settings}
    (tmp_path / "archive").mkdir(exist_ok=True)
    config = replace(Config.for_test(tmp_path / "data"), unsafe_no_fsync=True, bcrypt_cost=4, **settings)
    async with embed.member(config) as server:
        with Client(server.client_urls[0].removeprefix("http://")) as client:
            yield server, client
    if joins_jobs:
        join_jobs()


def join_jobs():
    """A member does not wait for the jobs of its archiver, which may still change the archive."""
    for thread in threading.enumerate():
        if thread.name == "backup":
            thread.join()


async def put(client, key=b"key", value=b"value"):
    return (await asyncio.to_thread(client.put, key, value)).header.revision


def timeline_at(tmp_path, *identities):
    archive = Archive(open_store(f"file://{tmp_path}/archive"), identities=Identities(identities))
    return Catalog(archive).choose_timeline()


def stored_bytes(tmp_path):
    return b"".join(path.read_bytes() for path in (tmp_path / "archive").rglob("*") if path.is_file())


def unpacked_bytes(timeline):
    pieces = []
    for base in timeline.bases:
        timeline.archive.read_base(base, pieces.append)
        pieces.append(timeline.archive.read_v2(base))
    for index in timeline.segments:
        pieces += [entry.data for entry in timeline.archive.read_segment(timeline.id, index)[1]]
    return b"".join(pieces)


def test_all_revisions_are_archived_across_stops(tmp_path):
    async def run():
        for _ in range(2):
            async with running(tmp_path, backup_interval_s=3600.0) as (_, client):
                for _ in range(3):
                    revision = await put(client)
        return revision

    revision = asyncio.run(run())
    timeline = timeline_at(tmp_path)
    (span,) = timeline.spans()
    assert span.last.revision == revision == 7
    with (tmp_path / "snapshot").open("wb") as file:
        timeline.archive.read_base(timeline.bases[0], file.write)
    bolt.check_digest(tmp_path / "snapshot")


def test_nothing_is_stored_in_plain_text_with_a_recipient(tmp_path):
    identity, recipient = generate_identity()

    async def run():
        async with running(tmp_path, backup_url="") as (_, client):
            await put(client, b"in the base", SECRET)
        async with running(tmp_path, backup_recipient=(recipient,)) as (server, client):
            await wait_until(lambda: server.backup.archiver.unarchived_age_s == 0)
            await put(client, b"in the log", SECRET)

    asyncio.run(run())
    timeline = timeline_at(tmp_path, identity)
    assert unpacked_bytes(timeline).count(SECRET) == 2
    assert SECRET not in stored_bytes(tmp_path)
    # Compression alone might hide the value.
    bodies = [timeline.archive.check_segment(timeline.id, index)[1] for index in timeline.segments]
    bodies += [timeline.archive.store.read(base.name_of(base.snapshot)) for base in timeline.bases]
    assert all(body.startswith(b"age-encryption.org/v1\n") for body in bodies)


def test_a_member_without_a_recipient_does_not_continue_an_encrypted_archive(tmp_path):
    identity, recipient = generate_identity()

    async def run():
        async with running(tmp_path, backup_recipient=(recipient,)) as (server, client):
            await wait_until(lambda: server.backup.archiver.unarchived_age_s == 0)
        before = stored_bytes(tmp_path)
        async with running(tmp_path) as (server, client):
            await put(client, b"key", SECRET)
            archiver = server.backup.archiver
            await wait_until(lambda: archiver.report.failures or archiver.unarchived_age_s == 0)
        assert stored_bytes(tmp_path) == before
        async with running(tmp_path, backup_recipient=(recipient,)) as (server, client):
            await wait_until(lambda: server.backup.archiver.unarchived_age_s == 0)

    asyncio.run(run())
    assert SECRET in unpacked_bytes(timeline_at(tmp_path, identity))


@pytest.mark.release
@pytest.mark.parametrize("kind", ["simple", "jwt"])
def test_the_archive_has_no_tokens(tmp_path, kind):
    (tmp_path / "key").write_bytes(bytes(range(65, 129)))
    auth_token = "simple" if kind == "simple" else f"jwt,sign-method=HS256,priv-key={tmp_path}/key"
    tokens = []

    def enable_auth(client):
        client.call(pb.AuthUserAddRequest(name="root", password="the password"))
        client.call(pb.AuthUserGrantRoleRequest(user="root", role="root"))
        client.call(pb.AuthEnableRequest())

    async def run():
        # The second start makes another base, because the minimum TTL of leases is another.
        for election_timeout_ms in (100, 700):
            settings = {"auth_token": auth_token, "election_timeout_ms": election_timeout_ms}
            async with running(tmp_path, **settings) as (server, client):
                if not tokens:
                    await asyncio.to_thread(enable_auth, client)
                tokens.append((await asyncio.to_thread(client.log_in, "root", "the password")).token)
                await put(client, value=SECRET)
                await wait_until(lambda: server.backup.archiver.unarchived_age_s == 0)
                await wait_until(lambda: len(timeline_at(tmp_path).bases) == len(tokens))

    asyncio.run(run())
    content = unpacked_bytes(timeline_at(tmp_path)) + stored_bytes(tmp_path)
    assert SECRET in content
    words = [word.encode() for token in tokens for word in token.split(".") if len(word) > 10]
    assert len(words) >= len(tokens)
    assert not [word for word in [*words, b"the password"] if word in content]


def test_a_hanging_store_delays_neither_writes_nor_the_stop(tmp_path, monkeypatch):
    released = threading.Event()
    monkeypatch.setattr(service, "STOP_S", 0.05)
    monkeypatch.setattr(DirectoryStore, "folders", lambda _: released.wait() and [])

    async def run():
        async with running(tmp_path, joins_jobs=False, refuse_empty_bootstrap=False) as (server, client):
            assert [await put(client) for _ in range(3)] == [2, 3, 4]
            assert server.backup.archiver.unarchived_age_s > 0
        assert not [one for one in asyncio.all_tasks() if "Archiver" in one.get_coro().__qualname__]

    try:
        asyncio.run(run())
    finally:
        released.set()
        join_jobs()
    assert not list(tmp_path.glob("archive/*"))


def test_a_base_that_is_cancelled_before_its_first_piece_opens_no_file(tmp_path, monkeypatch):
    is_writing, is_closed = threading.Event(), threading.Event()
    write, close = bases._Upload.write, bases._Upload.close
    monkeypatch.setattr(service, "STOP_S", 0.0)
    monkeypatch.setattr(bases._Upload, "close", lambda upload: (close(upload), is_closed.set()))
    monkeypatch.setattr(
        bases._Upload, "write", lambda *both: (is_writing.set(), is_closed.wait(), write(*both))
    )

    async def run():
        async with running(tmp_path):
            await wait_until(is_writing.is_set)

    asyncio.run(run())
    assert not list(tmp_path.glob("archive/*/base/*"))


@pytest.mark.parametrize("method", ["note_applied", "tick", "next_segment"])
def test_a_bug_in_the_archiver_ends_only_the_backup(tmp_path, monkeypatch, method):
    async def run():
        async with running(tmp_path) as (server, client):
            archiver = server.backup.archiver
            await wait_until(lambda: archiver.unarchived_age_s == 0)
            monkeypatch.setattr(Backlog, method, lambda _: 1 / 0)
            await put(client)
            await wait_until(lambda: archiver.report.failures or server.failed.done())
            assert await put(client) == 3
            assert archiver.unarchived_age_s > 0

    asyncio.run(run())


def test_a_bug_in_reading_a_base_ends_only_the_backup(tmp_path, monkeypatch):
    monkeypatch.setattr(bases, "STEP_BYTES", None)

    async def run():
        async with running(tmp_path) as (server, client):
            await wait_until(lambda: server.backup.archiver.report.failures or server.failed.done())
            assert await put(client) == 2

    asyncio.run(run())


def test_an_archive_does_not_fill_the_data_volume(tmp_path, monkeypatch):
    available = [1 << 40]
    monkeypatch.setattr(service, "volume_of", lambda _: Volume(1, 1 << 40, available[0]))

    async def run():
        async with running(tmp_path) as (server, client):
            archiver = server.backup.archiver
            await wait_until(lambda: archiver.unarchived_age_s == 0)
            available[0], before = 1 << 30, stored_bytes(tmp_path)
            revision = await put(client)
            await wait_until(lambda: archiver.report.failures)
            assert stored_bytes(tmp_path) == before
            available[0] = 2 << 30
            await wait_until(lambda: archiver.unarchived_age_s == 0)
            assert timeline_at(tmp_path).choose().revision == revision

    asyncio.run(run())


@pytest.mark.release
def test_three_members_write_one_timeline_and_take_over(tmp_path):
    flags = [f"--backup-url=file://{tmp_path}/archive", "--backup-interval=200ms"]
    with ForkingCluster(tmp_path / "cluster", flags=flags) as cluster:

        def running_values(name):
            return [scrape(one.endpoint).value(name) for one in cluster.members if one.is_running]

        def put_and_wait():
            revision = put_through_elections(cluster, b"key")
            eventually(lambda: min(running_values("etcdpy_backup_archived_revision")) >= revision)
            return revision

        put_and_wait()
        uploaders = running_values("etcdpy_backup_uploader")
        cluster.kill(cluster.members[uploaders.index(max(uploaders))])
        revision = put_and_wait()
        assert set(running_values("etcdpy_backup_gaps_total")) == {0}
    (span,) = timeline_at(tmp_path).spans()
    assert span.last.revision >= revision


@pytest.mark.release
def test_a_member_without_the_flag_does_not_import_the_package():
    code = (
        "import sys, etcdpy.commands.cli, etcdpy.embed; sys.exit('etcdpy.operations.backup' in sys.modules)"
    )
    subprocess.run([sys.executable, "-c", code], check=True)


def test_recipients_add_up_and_the_retention_takes_days(tmp_path):
    config = load(["--backup-recipient=a,b", "--backup-recipient", "c", "--backup-retention=1d12h"], {}, [])
    assert (config.backup_recipient, config.backup_retention_s) == (("a", "b", "c"), 36 * 3600)
    for recipients in ("a,b", "[a, b]"):
        (tmp_path / "etcd.yml").write_text(f"backup-recipient: {recipients}\nbackup-retention: 30d\n")
        config = load([f"--config-file={tmp_path}/etcd.yml"], {}, [])
        assert (config.backup_recipient, config.backup_retention_s) == (("a", "b"), 30 * 24 * 3600)


@pytest.mark.parametrize(
    ("flag", "line"),
    [
        ("--backup-url=ftp://host/backup", "error: --backup-url: the backup URL must be file:///"),
        (
            "--backup-url=s3://user:hidden@bucket",
            "error: --backup-url: the backup URL must not contain a user",
        ),
        ("--backup-url=file:///dev/null/archive", "error: --backup-url: /dev/null is not a directory"),
        ("--backup-url=file://{data}/archive", "warning: the backup is in the data directory"),
        ("--backup-url=s3://bucket?endpoint=http://127.0.0.1:1", "warning: the backup is not encrypted"),
        ("--backup-url=file://{data}-archive", "warning: the backup, and a new cluster, would wait"),
        ("--backup-url=", "warning: no backup is made"),
        ("--backup-recipient=age1wrong", "error: --backup-recipient: "),
        ("--backup-recipient=", "error: --backup-recipient is empty"),
        ("--backup-interval=1ms", "error: --backup-interval must be at least 100ms"),
        ("--backup-retention=0", "error: --backup-retention must be >0"),
    ],
)
def test_the_settings_are_checked(tmp_path, capsys, monkeypatch, flag, line):
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.setenv(name, "dummy")
    flags = [
        f"--data-dir={tmp_path}/data",
        f"--backup-url=file://{tmp_path}/archive",
        "--backup-retention=1d",
    ]
    status = run_command(["--check-config", *flags, flag.format(data=tmp_path / "data")])
    report = capsys.readouterr().err
    assert line in report
    assert "hidden" not in report
    assert bool(status) == line.startswith("error")
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("name", "value", "shown"),
    [
        (
            "url",
            "az://a/b?endpoint=http://h:1&sv=1&sig=hidden",
            "az://a/b?endpoint=http://h:1&sv=***&sig=***",
        ),
        ("url", "s3://a?secret_access_key=hid,den&region=eu", "s3://a?secret_access_key=***&region=eu"),
        ("recipient", "age1public,AGE-SECRET-KEY-1HIDDEN", "age1public,***"),
    ],
)
def test_a_secret_in_a_setting_is_not_logged(name, value, shown):
    messages = []
    load([], {f"ETCD_BACKUP_{name.upper()}": value}, messages)
    assert f"'{shown}'" in str(messages)


def test_a_member_with_a_wrong_recipient_does_not_start(tmp_path):
    async def run():
        async with running(tmp_path, backup_recipient=("age1wrong",)):
            pass

    with pytest.raises(ConfigError, match="--backup-recipient"):
        asyncio.run(run())
    assert not (tmp_path / "data").exists()


@pytest.mark.release
@pytest.mark.parametrize("cause", ["copy", "force"])
def test_another_history_gets_another_timeline(tmp_path, cause):
    """A copied data directory has the same ids and indexes as its original."""

    async def write(value, **settings):
        async with running(tmp_path, **settings) as (server, client):
            await put(client, value=value)
            await wait_until(lambda: server.backup.archiver.unarchived_age_s == 0)

    asyncio.run(write(b"first"))
    shutil.copytree(tmp_path / "data", tmp_path / "copy", copy_function=copy_start)
    asyncio.run(write(b"original"))
    settings = {"data_dir": tmp_path / "copy"} if cause == "copy" else {"force_new_cluster": True}
    for _ in range(2):
        asyncio.run(write(b"other history", **settings))
    first, second = Catalog(Archive(open_store(f"file://{tmp_path}/archive"))).timelines
    assert b"other history" not in unpacked_bytes(first)
    assert (first.choose().revision, second.choose().revision) == (3, 4 if cause == "copy" else 5)
    assert second.timeline.parent == first.id


def copy_start(source, target):
    """Copy a file without the zeros at the end of a write-ahead log."""
    with open(source, "rb") as file:
        Path(target).write_bytes(file.read(1 << 20 if source.endswith(".wal") else -1))
