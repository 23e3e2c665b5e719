"""`deploy/compose/restore.sh` with directories for volumes. tests/docker runs it on a real engine."""

import itertools
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from etcdpy.client import Client
from etcdpy.operations.offline.backup_file import open_backup
from etcdpy.operations.offline.revision_bump import REVISION_MARGIN
from etcdpy.storage.backend import Bucket
from tests.commands.utl.conftest import utl  # noqa: F401 - a fixture
from tests.commands.utl.lost_cluster import assert_one_cluster_at_most, cluster_of, lost  # noqa: F401 - a fixture
from tests.commands.utl.outages import stored_keys
from tests.commands.utl.salvaging import DATABASE, append, copy, put, replace_in
from tests.deploy.interrupting import INTERRUPTER
from tests.deploy.manifests import DEPLOY
from tests.operations.doctor.conftest import ctl, own_stage  # noqa: F401 - fixtures
from tests.operations.doctor.stage import PATIENT
from tests.support.backups import generate_identity, sample_snapshot
from tests.support.console import PASSWORD, enable_auth

pytestmark = pytest.mark.release

# ruff: noqa: F811
MEMBERS = ("m1", "m2", "m3")
SNAPSHOT = "--snapshot=backup.db"
# Stands in for Compose. `run` runs the command in the directory of the member.
DOCKER = """#!/bin/sh
case $2 in
    config) if [ "${3:-}" ]; then cat config.json; else echo "      ETCDPY_MEMBERS: m1,m2,m3"; fi ;;
    exec) [ "$4" = "${RUNNING:-}" ] ;;
    run)
        until [ -d "$1" ]; do
            [ "$1" != certificates ] || exit 0
            shift
        done
        if [ "${4:-}" = etcdpy.commands.container_clone ]; then
            [ "$1" != "${FOREIGN:-}" ] && echo id >"$1/.clone"
            exit
        fi
        cd "$1" && shift && exec "$@"
        ;;
esac
"""


@pytest.fixture
def project(tmp_path):
    project = tmp_path / "project"
    services = {"certificates": {}}
    for member in MEMBERS:
        (project / member).mkdir(parents=True)
        volume = {"source": f"{member}-data", "target": "/var/lib/etcd"}
        services[member] = {"volumes": [volume]}
    (project / "config.json").write_text(json.dumps({"services": services}))
    (project / "docker").write_text(DOCKER)
    (project / "docker").chmod(0o755)
    script = (DEPLOY / "compose/restore.sh").read_text()
    script = script.replace("/opt/etcdpy/bin/", "").replace("/mnt/", f"{project}/")
    (project / "restore.sh").write_text(script)
    shutil.copy(DEPLOY / "compose/members.sh", project)
    return project


def fill_volumes(project, *volumes):
    for member, data in zip(MEMBERS, volumes, strict=True):
        shutil.rmtree(project / member)
        copy(data, project / member) if data else (project / member).mkdir()


def clusters(project):
    return [cluster_of(project / member) for member in MEMBERS]


def write_archive(stage, project, *flags, has_login=False, had_login=False):
    """Write an archive and `backup.db`. The archive is in the volume of m1, which a member allows."""
    url = (project / "m1/archive").as_uri()
    server = stage.server(f"--backup-url={url}", "--backup-interval=100ms", *flags)
    with Client(server.endpoint, timeout=30) as client:
        client.put("key", "value")
        if has_login or had_login:
            enable_auth(client)
    if had_login:
        with Client(server.endpoint, user="root", password=PASSWORD, timeout=30) as client:
            client.auth_disable()
    login = [f"--user=root:{PASSWORD}"] if has_login else []
    assert stage.ctl("backup", "now", f"--endpoints={server.endpoint}", *PATIENT, *login)[0] == 0
    snapshot = str(project / "backup.db")
    assert stage.ctl("snapshot", "save", snapshot, f"--endpoints={server.endpoint}", *login)[0] == 0
    server.stop()
    return server


def write_archive_beyond_snapshot(stage, project, *flags):
    server = write_archive(stage, project, *flags)
    server.start()
    with Client(server.endpoint, timeout=30) as client:
        client.put("after", "the snapshot")
    assert stage.ctl("backup", "now", f"--endpoints={server.endpoint}", *PATIENT)[0] == 0
    server.stop()


def restore(project, *flags, source="--timeline=latest", **variables):
    variables.setdefault("ETCD_BACKUP_URL", (project / "m1/archive").as_uri())
    variables |= {
        "PATH": os.pathsep.join([str(project), str(Path(sys.executable).parent), os.environ["PATH"]]),
    }
    command = ["sh", "restore.sh", source, *flags]
    environment = os.environ | variables
    return subprocess.run(
        command, cwd=project, env=environment, capture_output=True, text=True, start_new_session=True
    )


def listing(project):
    return [sorted(path.name for path in project.glob(f"{member}/[ams]*")) for member in MEMBERS]


@pytest.mark.parametrize("source", ["volumes", "revision", "snapshot"])
def test_each_restore_can_be_undone(project, lost, source):
    flag, keys = {
        "volumes": ("--recover", lost.keys),
        "revision": (f"--revision={lost.early_revision}", lost.early_keys),
        "snapshot": (f"--snapshot={lost.snapshot}", lost.early_keys),
    }[source]
    fill_volumes(project, *lost.volumes)
    done = restore(project, source=flag, ETCD_BACKUP_URL=lost.archive)
    assert done.returncode == 0, done.stderr
    assert "sh restore.sh --go-back" in done.stdout
    assert stored_keys(project / "m1" / DATABASE) == keys
    assert clusters(project)[1:] == [None, None]
    assert_one_cluster_at_most(project / member for member in MEMBERS)

    done = restore(project, source="--go-back")
    assert done.returncode == 0, done.stderr
    assert clusters(project) == [lost.cluster] * 3


def test_volume_of_another_clone_is_left_alone(project, lost):
    fill_volumes(project, *lost.volumes)
    assert restore(project, source="--recover", ETCD_BACKUP_URL=lost.archive, FOREIGN="m3").returncode == 1
    assert clusters(project) == [lost.cluster] * 3


def follow(project, done, text, **variables):
    """Run the first printed command that contains a text."""
    commands = re.findall(r"sh restore\.sh (--.*)", done.stdout)
    assert not re.search(rf"etcdpyutl|{project}/m", done.stdout)
    source, *flags = shlex.split(next(command for command in commands if text in command))
    return restore(project, *flags, source=source, **variables)


@pytest.mark.parametrize("is_repeated", [False, True])
def test_the_printed_commands_undo_a_wrong_restore_after_two_lost_volumes(project, lost, is_repeated):
    variables = {"ETCD_BACKUP_URL": lost.archive}
    fill_volumes(project, None, None, lost.volumes[2])
    done = restore(project, source=f"--snapshot={lost.snapshot}", **variables)
    if is_repeated:
        done = restore(project, "--choose=m1", source="--recover", **variables)
    done = follow(project, done, f"--go-back={lost.cluster:x}", **variables)
    assert clusters(project) == [None, None, lost.cluster]
    done = follow(project, done, "--recover", **variables)
    assert done.returncode == 1
    done = follow(project, done, re.search("Recommended: (.*)", done.stdout)[1], **variables)
    assert done.returncode == 0, done.stderr
    assert stored_keys(project / "m1" / DATABASE) == lost.keys


def test_data_that_the_script_of_0_7_0_has_set_aside_can_be_gone_back_to(project, lost):
    fill_volumes(project, *lost.volumes)
    assert restore(project, ETCD_BACKUP_URL=lost.archive).returncode == 0
    for member in MEMBERS:
        (kept,) = project.glob(f"{member}/member.before-*")
        kept.rename(kept.with_name("member.before"))
        (project / member / "set-aside").unlink(missing_ok=True)
    done = restore(project, source="--go-back")
    assert done.returncode == 0, done.stderr
    assert clusters(project) == [lost.cluster] * 3


def test_refusals_change_nothing(project, lost):
    fill_volumes(project, *lost.volumes)
    before = listing(project)
    for flag, variables, reason in (
        ("--revision=999", {}, "Nothing was deleted"),
        ("--snapshot=missing.db", {}, "missing.db, and nothing was deleted"),
        ("--recover", {"RUNNING": "m1"}, "the cluster is running"),
        ("--go-back=abc", {}, "no member has data of cluster abc"),
    ):
        done = restore(project, source=flag, ETCD_BACKUP_URL=lost.archive, **variables)
        assert done.returncode == 1
        assert reason in done.stderr
        assert listing(project) == before
    done = restore(project, ETCD_BACKUP_URL=lost.archive, ETCD_ROOT_PASSWORD="secret")
    assert done.returncode == 0, done.stderr  # the password will enable authentication


def test_data_with_disabled_authentication_does_not_open_a_cluster_unasked(own_stage, project):
    write_archive(own_stage, project, had_login=True)
    before = listing(project)
    refused = restore(project, source=SNAPSHOT, ETCD_ROOT_PASSWORD="secret")
    assert "`auth disable` has turned it off" in refused.stderr
    assert f"sh restore.sh {SNAPSHOT} --without-login" in refused.stderr
    assert listing(project) == before
    done = restore(project, "--without-login", source=SNAPSHOT, ETCD_ROOT_PASSWORD="secret")
    assert done.returncode == 0, done.stderr


def test_a_salvage_that_loses_a_key_needs_the_printed_choice(project, utl):
    (utl.directory / "file").write_bytes(sample_snapshot())
    utl.run_ok("snapshot", "restore", "file", "--data-dir=data")
    replace_in(utl.directory / "data" / DATABASE, b"value 299", b"VALUE 299")
    fill_volumes(project, None, utl.directory / "data", None)
    before = listing(project)
    done = restore(project, source="--recover", ETCD_BACKUP_URL="none")
    assert (done.returncode, "gives up key" in done.stdout, listing(project)) == (1, True, before)
    assert follow(project, done, "--choose=m2", ETCD_BACKUP_URL="none").returncode == 0


def test_a_volume_with_its_data_in_another_place_is_not_taken_for_empty(project, lost):
    fill_volumes(project, lost.volumes[0], None, None)
    copy(lost.volumes[1], project / "m2/elsewhere")
    done = restore(project, source="--recover", ETCD_BACKUP_URL=lost.archive)
    assert (done.returncode, "m2 is not a member's data directory" in done.stderr) == (1, True)
    assert restore(project, "--new-disk", source="--recover", ETCD_BACKUP_URL=lost.archive).returncode == 0


def interrupt(project, lost, flag, step, signal_number):
    (project / "hook").mkdir(exist_ok=True)
    (project / "hook/sitecustomize.py").write_text(INTERRUPTER)
    variables = {"PYTHONPATH": str(project / "hook"), "AT": str(step), "SIGNAL": str(signal_number.value)}
    return restore(project, source=flag, ETCD_BACKUP_URL=lost.archive, **variables)


def test_after_ctrl_c_the_script_and_the_members_name_the_same_command(project, lost):
    for step in itertools.count(3, 3):
        fill_volumes(project, *lost.volumes)
        done = interrupt(project, lost, "--recover", step, signal.SIGINT)
        assert "Run: sh restore.sh --recover" in done.stderr
        if (project / "m2/set-aside").exists():
            break
    assert (project / "m2/resume-command").read_text() == "sh restore.sh --recover"


@pytest.mark.timeout(900)
@pytest.mark.parametrize("flag", ["--recover", "--timeline=latest", "--go-back"])
def test_script_that_is_killed_at_any_step_can_be_repeated(project, lost, flag):
    for step in itertools.count(1):
        fill_volumes(project, *lost.volumes)
        if flag == "--go-back":
            assert restore(project, ETCD_BACKUP_URL=lost.archive).returncode == 0
        if interrupt(project, lost, flag, step, signal.SIGKILL).returncode == 0:
            break
        assert_one_cluster_at_most(project / member for member in MEMBERS)
        done = restore(project, source=flag, ETCD_BACKUP_URL=lost.archive)
        assert done.returncode == 0, done.stderr
        if flag != "--go-back":
            keys = lost.keys if flag == "--recover" else lost.archived_keys
            assert stored_keys(project / "m1" / DATABASE) == keys
            assert restore(project, source="--go-back").returncode == 0
        assert clusters(project) == [lost.cluster] * 3
    assert step > 10


def test_cluster_with_a_login_accepts_data_with_authentication(own_stage, project):
    write_archive(own_stage, project, has_login=True)
    for source in ("--timeline=latest", SNAPSHOT):
        done = restore(project, source=source, ETCD_ROOT_PASSWORD_FILE="secret")
        assert done.returncode == 0, done.stderr


def test_recovery_takes_the_newest_volume(own_stage, project):
    server = write_archive(own_stage, project, had_login=True)  # so that each attempt is refused
    for member in ("m2", "m3"):
        shutil.rmtree(project / member)
        copy(server.data_directory, project / member)
    append(project / "m2", [put(b"newest", b"write")])
    before = listing(project)
    for flags, chosen in (
        ([SNAPSHOT], "m2:"),
        (["--without=m2", "--without=archive"], "m3: it is the only source"),
        (["--choose=m3"], "m3: --choose"),
    ):
        refused = restore(project, *flags, source="--recover", ETCD_ROOT_PASSWORD_FILE="secret")
        assert f"The choice is {chosen}" in refused.stdout, refused.stderr
        assert "authentication" in refused.stderr
        assert listing(project) == before


def member_ids(data_dir, bucket):
    with open_backup(data_dir / "member/snap/db") as contents:
        return {key for key, _ in contents.items(bucket)}


@pytest.mark.parametrize("flags", [["--timeline=latest"], [SNAPSHOT], ["--recover", "--without=m2"]])
def test_second_restore_exceeds_and_fences_the_data_of_any_volume(flags, own_stage, project):
    write_archive(own_stage, project)
    assert restore(project, source=SNAPSHOT).returncode == 0
    shutil.rmtree(project / "m2")
    (project / "m2").mkdir()
    (project / "m1/member").rename(project / "m2/member")
    (old_id,) = member_ids(project / "m2", Bucket.MEMBERS)

    done = restore(project, *flags[1:], source=flags[0])
    assert done.returncode == 0, done.stderr
    assert int(re.search(r"new cluster, at revision (\d+)", done.stdout)[1]) > 2 * REVISION_MARGIN
    assert old_id in member_ids(project / "m1", Bucket.MEMBERS_REMOVED)


def test_volume_that_is_ahead_of_the_archive_is_named(own_stage, project):
    server = write_archive(own_stage, project)
    for member in ("m2", "m3"):
        shutil.rmtree(project / member)
        copy(server.data_directory, project / member)
    append(project / "m2", [put(b"newest", b"write")])
    done = restore(project)
    assert re.findall(r"(m\d) may be ahead", done.stdout + done.stderr) == ["m2"]


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_snapshot_exceeds_the_revisions_of_the_archive(is_encrypted, own_stage, project):
    def restore_without_volumes(*flags):
        for data in list(project.glob("m?/member*")):
            shutil.rmtree(data)
        done = restore(project, *flags, source=SNAPSHOT)
        assert done.returncode == 0, done.stderr
        return int(re.search(r"new cluster, at revision (\d+)", done.stdout)[1]), done.stdout + done.stderr

    flags = [f"--backup-recipient={generate_identity()[1]}"] if is_encrypted else []
    write_archive_beyond_snapshot(own_stage, project, *flags)

    bump = "--bump-revision=1000000000"
    assert restore_without_volumes(bump)[0] == 1_000_000_003
    revision, warnings = restore_without_volumes("--without=archive")
    assert revision >= REVISION_MARGIN
    assert "the archive is left out" in warnings
    for path in list(project.glob("m1/archive/*/*/[0-9]*")):
        path.unlink()
    assert restore_without_volumes(bump)[0] == 1_000_000_002
    shutil.rmtree(project / "m1/archive")
    assert "archive is empty" in restore_without_volumes()[1]
    refused = restore(project, source=SNAPSHOT, ETCD_BACKUP_URL="unreadable://archive")
    assert f"sh restore.sh {SNAPSHOT} --without=archive" in refused.stderr
    assert "--recover --without=archive" in restore(project, source="--recover").stderr


def test_keys_can_be_given_together_with_a_snapshot(own_stage, project):
    identity, recipient = generate_identity()
    (project / "key").write_text(identity, newline="\r\n")
    (project / "other-key").write_text(generate_identity()[0])
    write_archive_beyond_snapshot(own_stage, project, f"--backup-recipient={recipient}")

    for flags, writes in (
        (["--recover", SNAPSHOT], 2),
        (["--timeline=latest"], 2),
        ([SNAPSHOT], 1),
        ([SNAPSHOT, "--without=archive"], 1),
    ):
        for data in list(project.glob("m?/member*")):
            shutil.rmtree(data)
        done = restore(project, "--identity=other-key", "--identity=key", *flags[1:], source=flags[0])
        assert done.returncode == 0, done.stderr
        assert "may not be fenced" not in done.stdout + done.stderr
        with open_backup(project / "m1/member/snap/db") as contents:
            assert sum(bool(record) for _, record in contents.items(Bucket.KEY)) == writes


def test_volume_can_be_chosen_without_the_key_of_the_archive(own_stage, project):
    write_archive_beyond_snapshot(own_stage, project, f"--backup-recipient={generate_identity()[1]}")
    assert restore(project, "--without=archive", source=SNAPSHOT).returncode == 0
    assert "--recover --without=archive" in restore(project, source="--recover").stderr
    done = restore(project, "--choose=m1", source="--recover")
    assert done.returncode == 0, done.stderr
