"""`deploy/compose/restore.sh` with directories for volumes. tests/docker runs it on a real engine."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from etcdpy.client import Client
from etcdpy.commands.utl.backup_file import open_backup
from etcdpy.commands.utl.data_directory import resolve_layout
from etcdpy.operations.backup.encryption import generate_identity
from etcdpy.server.startup.unfinished_recovery import unfinished_recovery
from etcdpy.storage.backend import Bucket
from tests.commands.utl.salvaging import append, copy, put
from tests.deploy.manifests import DEPLOY
from tests.operations.doctor.conftest import ctl, own_stage  # noqa: F401 - fixtures
from tests.operations.doctor.stage import PATIENT
from tests.support.console import PASSWORD, enable_auth

pytestmark = pytest.mark.cluster
MEMBERS = ("m1", "m2", "m3")
SNAPSHOT = "--snapshot=backup.db"
# Stands in for Compose. `run` runs the command in the directory of the member, unless it has FAILING_STEP.
DOCKER = """#!/bin/sh
case $2 in
    config) printf '  ETCD_NAME: %s\\n  source: volume\\n  target: /var/lib/etcd\\n' m1 m2 m3 ;;
    ps) [ -z "${STARTS_DURING_TRIAL:-}" ] || [ ! -e m1/member.restored ] || echo container-id ;;
    down) rm -r m1 m2 m3 ;;
    run)
        case $* in *"${FAILING_STEP:-no step}"*) exit 1 ;; esac
        until [ -d "$1" ]; do
            [ "$1" != --env ] || export "$2"
            shift
        done
        cd "$1" && shift && exec "$@"
        ;;
esac
"""


@pytest.fixture
def project(tmp_path):
    project = tmp_path / "project"
    for member in MEMBERS:
        (project / member / "member").mkdir(parents=True)
        (project / member / "member/old").touch()
    (project / "docker").write_text(DOCKER)
    (project / "docker").chmod(0o755)
    script = (DEPLOY / "compose/restore.sh").read_text()
    script = script.replace("/opt/etcdpy/bin/", "").replace("/mnt/", f"{project}/")
    (project / "restore.sh").write_text(script)
    return project


def write_archive(stage, project, *flags, has_login=False):
    """Write an archive and `backup.db`. The archive is in the volume of m1, which a member allows."""
    url = (project / "m1/archive").as_uri()
    server = stage.server(f"--backup-url={url}", "--backup-interval=100ms", *flags)
    with Client(server.endpoint, timeout=30) as client:
        client.put("key", "value")
        if has_login:
            enable_auth(client)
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
        "ETCD_INITIAL_ADVERTISE_PEER_URLS": "http://127.0.0.1:2380",
    }
    command = ["sh", "restore.sh", source, *flags]
    environment = os.environ | variables
    return subprocess.run(command, cwd=project, env=environment, capture_output=True, text=True, check=False)


def listing(project):
    return [sorted(os.listdir(project / member)) for member in MEMBERS]


def test_restore_keeps_the_old_data_and_all_other_files(own_stage, project):  # noqa: F811
    write_archive(own_stage, project)
    before = listing(project)
    assert "nothing was deleted" in restore(project, "--revision=999").stderr
    assert "has no authentication" in restore(project, ETCD_ROOT_PASSWORD_FILE="secret").stderr
    assert listing(project) == before

    for earlier in ([], ["member.before.1"], ["member.before.1", "member.before.2"]):
        done = restore(project, "--without-login", ETCD_ROOT_PASSWORD_FILE="secret")
        assert done.returncode == 0, done.stderr
        assert listing(project) == [
            ["archive", "member", "member.before", *earlier],
            *[["member.before"]] * 2,
        ]
        assert (project / "m1/member/snap/db").exists()
        assert (project / "m1" / (earlier or ["member.before"])[0] / "old").exists()
        assert (project / "m2/member.before/old").exists()


def test_snapshot_without_authentication_does_not_open_the_secure_cluster(own_stage, project):  # noqa: F811
    write_archive(own_stage, project)
    before = listing(project)
    assert "missing.db, and nothing was deleted" in restore(project, source="--snapshot=missing.db").stderr
    refused = restore(project, source=SNAPSHOT, ETCD_ROOT_PASSWORD_FILE="secret")
    assert "has no authentication" in refused.stderr
    assert listing(project) == before

    done = restore(project, source=SNAPSHOT)
    assert done.returncode == 0, done.stderr
    assert listing(project) == [["archive", "member", "member.before"], *[["member.before"]] * 2]


def test_secure_cluster_accepts_data_with_authentication(own_stage, project):  # noqa: F811
    write_archive(own_stage, project, has_login=True)
    for source in ("--timeline=latest", SNAPSHOT):
        done = restore(project, source=source, ETCD_ROOT_PASSWORD_FILE="secret")
        assert done.returncode == 0, done.stderr


@pytest.mark.slow
def test_recovery_takes_the_newest_volume_also_after_an_interruption(own_stage, project):  # noqa: F811
    server = write_archive(own_stage, project)
    for member in ("m2", "m3"):
        shutil.rmtree(project / member)
        copy(server.data_directory, project / member)
    append(project / "m2", [put(b"newest", b"write")])
    before = listing(project)
    for flags, chosen in (
        ([SNAPSHOT], "m2/member"),
        (["--without=m2", "--without=archive"], "m3/member: it is the only source"),
        ([f"--choose={project}/m3/member"], "m3/member"),
    ):
        refused = restore(project, *flags, source="--recover", ETCD_ROOT_PASSWORD_FILE="secret")
        assert f"The choice is {project}/{chosen}" in refused.stdout, refused.stderr
        assert "has no authentication" in refused.stderr
        assert listing(project) == before

    (project / "m1/member.restored").mkdir()
    (project / "m2/member").rename(project / "m2/member.before")
    done = restore(project, source="--recover")
    assert f"The choice is {project}/m2/member.before" in done.stdout, done.stderr
    assert listing(project) == [["archive", "member", "member.before"], *[["member.before"]] * 2]


def member_ids(data_dir, bucket):
    with open_backup(data_dir / "member/snap/db") as contents:
        return {key for key, _ in contents.items(bucket)}


@pytest.mark.slow
@pytest.mark.parametrize("flags", [["--timeline=latest"], [SNAPSHOT], ["--recover", "--without=m2"]])
def test_second_restore_exceeds_and_fences_the_data_of_any_volume(flags, own_stage, project):  # noqa: F811
    write_archive(own_stage, project)
    assert restore(project, source=SNAPSHOT).returncode == 0
    (project / "m1/member").rename(project / "m2/member")
    (old_id,) = member_ids(project / "m2", Bucket.MEMBERS)

    done = restore(project, *flags[1:], source=flags[0])
    assert done.returncode == 0, done.stderr
    assert int(re.search(r"new cluster, at revision (\d+)", done.stdout)[1]) > 2_000_000_000
    assert old_id in member_ids(project / "m1", Bucket.MEMBERS_REMOVED)


@pytest.mark.slow
def test_interrupted_restore_keeps_the_empty_members_from_bootstrapping(own_stage, project):  # noqa: F811
    write_archive(own_stage, project)
    layout = resolve_layout(str(project / "m1"), "")
    assert "stopped halfway" in restore(project, FAILING_STEP="mv member.restored member").stderr
    assert unfinished_recovery(layout)
    assert "an earlier run stopped halfway" in restore(project, "--revision=999").stderr
    assert "an earlier run stopped halfway" in restore(project, source="--snapshot=missing.db").stderr
    assert restore(project).returncode == 0
    assert not unfinished_recovery(layout)

    # This is the state if only the removal of the marker did not happen.
    (project / "m1/recovery-in-progress.building").touch()
    assert "an earlier run stopped halfway" in restore(project, "--revision=999").stderr
    assert restore(project).returncode == 0
    assert not unfinished_recovery(layout)


@pytest.mark.slow
def test_member_that_starts_during_the_trial_keeps_its_data(own_stage, project):  # noqa: F811
    write_archive(own_stage, project)
    before = listing(project)
    assert "the cluster is running" in restore(project, STARTS_DURING_TRIAL="yes").stderr
    assert listing(project) == before


@pytest.mark.slow
def test_volume_that_is_ahead_of_the_archive_is_named(own_stage, project):  # noqa: F811
    server = write_archive(own_stage, project)
    for member in ("m2", "m3"):
        shutil.rmtree(project / member)
        copy(server.data_directory, project / member)
    append(project / "m2", [put(b"newest", b"write")])
    done = restore(project)
    assert re.findall(r"(m\d)-member may be ahead", done.stdout + done.stderr) == ["m2"]


@pytest.mark.slow
@pytest.mark.parametrize("is_encrypted", [False, True])
def test_snapshot_exceeds_the_revisions_of_the_archive(is_encrypted, own_stage, project):  # noqa: F811
    def restore_without_volumes(*flags):
        for data in list(project.glob("m?/member*")):
            shutil.rmtree(data)
        done = restore(project, *flags, source=SNAPSHOT)
        assert done.returncode == 0, done.stderr
        return int(re.search(r"new cluster, at revision (\d+)", done.stdout)[1]), done.stderr

    flags = [f"--backup-recipient={generate_identity()[1]}"] if is_encrypted else []
    write_archive_beyond_snapshot(own_stage, project, *flags)

    assert restore_without_volumes()[0] == 1_000_000_003
    revision, warnings = restore_without_volumes("--without=archive")
    assert revision == 1_000_000_002
    assert "the archive is left out" in warnings
    for path in list(project.glob("m1/archive/*/*/[0-9]*")):
        path.unlink()
    assert restore_without_volumes()[0] == 1_000_000_002
    shutil.rmtree(project / "m1/archive")
    assert "archive is empty" in restore_without_volumes()[1]
    refused = restore(project, source=SNAPSHOT, ETCD_BACKUP_URL="unreadable://archive")
    assert "pass --without=archive" in refused.stderr
    assert "such as 10000000000" in refused.stderr
    assert "pass --without=archive" in restore(project, source="--recover").stderr


@pytest.mark.slow
def test_keys_can_be_given_together_with_a_snapshot(own_stage, project):  # noqa: F811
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


@pytest.mark.slow
def test_volume_can_be_chosen_without_the_key_of_the_archive(own_stage, project):  # noqa: F811
    write_archive_beyond_snapshot(own_stage, project, f"--backup-recipient={generate_identity()[1]}")
    assert restore(project, "--without=archive", source=SNAPSHOT).returncode == 0
    assert "--choose a volume" in restore(project, source="--recover").stderr
    done = restore(project, f"--choose={project}/m1/member", source="--recover")
    assert done.returncode == 0, done.stderr
