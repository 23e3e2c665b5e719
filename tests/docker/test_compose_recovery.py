"""The backup and `restore.sh` of the Compose cluster, with a real Docker engine."""

import itertools
import json
import re
from typing import TYPE_CHECKING

import pytest

from tests.deploy.interrupting import INTERRUPTER
from tests.docker.clone import AS_ROOT, ETCDPYCTL, PORTS, RECOVER, START, STOP, TURN_ON_BACKUP, WITH_CA, Clone
from tests.docker.engine import missing_requirement
from tests.operations.backup import drill
from tests.support.backups import generate_identity
from tests.support.tiers import needs
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Callable

STOP_AND_RECOVER = f"{STOP} && {RECOVER}"
GO_BACK = STOP_AND_RECOVER.replace("--recover", "--go-back")
DRILL = STOP_AND_RECOVER.replace("--recover", "--timeline=latest")
RESTORE = STOP_AND_RECOVER.replace("--recover", "--snapshot=backup.db")
URL = "http://127.0.0.1:2379"

# The timeout includes making the images.
pytestmark = [pytest.mark.release, pytest.mark.timeout(1200), needs(missing_requirement)]


def start_secure(project: Clone) -> None:
    project.set("ETCD_ROOT_PASSWORD=secret", "ETCDPY_TLS=true")
    project.run(START)
    project.login = f"{AS_ROOT}; {WITH_CA}"


def test_up_refuses_after_the_loss_of_all_volumes_and_its_command_restores_everything(project: Clone) -> None:
    project.set("ETCD_BACKUP_URL=file:///backup")
    start_secure(project)
    for arguments in ("user add alice:secret", "user grant-role alice root"):
        project.ctl(arguments)
    project.login = f"{WITH_CA} ETCDCTL_USER=alice ETCDCTL_PASSWORD=secret"
    send = project.start_application()
    send("load")
    project.put("kept")
    send("verify")
    revision = project.ctl("get kept")["header"]["revision"]
    drill.wait_until_archived((project.directory / "backup").as_uri(), revision)

    project.run("docker compose down --volumes")
    project.set("ETCD_ROOT_PASSWORD=newer-than-the-backup")
    assert project.attempt(START).returncode != 0
    printed = re.search(r"`(sh deploy/compose/restore[^`]+)`", project.run("docker compose logs --no-color"))
    project.run(printed[1])
    project.check_members()
    project.run("docker compose exec m2 etcdctl --user=root:newer-than-the-backup get kept")
    send("check")
    send("kept")


def test_cluster_is_recovered_from_one_volume_and_from_a_backup(project: Clone) -> None:
    project.run(START)
    project.put("kept")
    check_application = project.start_application()
    project.run(
        "docker compose exec m1 etcdctl snapshot save /tmp/backup.db; docker compose cp m1:/tmp/backup.db ."
    )
    # Without containers nothing protects the volume of m3, so this shows that the command leaves it alone.
    project.check_members()
    project.run("docker compose down; docker compose down --volumes m1 m2; docker compose up --detach")
    eventually(lambda: "has no quorum" in project.run("docker compose logs m2"))
    assert "The choice is m3:" in project.run(STOP_AND_RECOVER)
    project.check_members()
    check_application()

    project.run("head -c 9000 backup.db >truncated.db")
    project.put("newer")
    assert "is truncated" in project.attempt(RESTORE.replace("backup.db", "truncated.db")).stderr
    project.run("docker compose up --wait")
    project.check_members(2)

    # The snapshot predates the recovery, which has already used the default bump.
    project.run(RESTORE)
    project.check_members()
    check_application()


@pytest.mark.explore
def test_archive_is_restored_after_a_snapshot_and_to_ever_earlier_moments(project: Clone) -> None:
    put_and_archive = start_with_backup(project)
    first = put_and_archive("first")
    second = put_and_archive("second")
    project.run(f"{ETCDPYCTL} --endpoints={URL} snapshot save backup.db; {RESTORE}")
    put_and_archive("third")
    for flags, keys in (("", 3), (f"--revision={second}", 2), (f"--revision={first}", 1)):
        project.run(DRILL.replace("=latest", f"=latest {flags}"))
        project.check_members(keys)


@pytest.mark.explore
@pytest.mark.parametrize("kind", ["plain", "secure"])
def test_drill_restores_the_archive_twice(kind: str, project: Clone) -> None:
    """The archive of the cluster without a login is encrypted."""
    restore, failing = DRILL, DRILL.replace("=latest", "=latest --revision=999")
    if kind == "secure":
        start_secure(project)
    else:
        private, public = generate_identity()
        (project.directory / "key.txt").write_text(private)
        project.set(f"ETCD_BACKUP_RECIPIENT={public}")
        project.run(START)
        restore, failing = DRILL.replace("=latest", "=latest --identity=key.txt"), DRILL
    url = (project.directory / "backup/etcdpy").as_uri()
    project.run(TURN_ON_BACKUP)
    check_application = project.start_application()
    project.put("first")
    header = project.ctl("get first")["header"]
    drill.wait_until_archived(url, header["revision"])

    assert "the cluster is running" in project.attempt("sh deploy/compose/restore.sh").stderr
    assert "nothing was deleted" in project.attempt(failing).stderr.lower()
    project.run("docker compose up --wait")
    assert project.ctl("get first")["header"]["cluster_id"] == header["cluster_id"]

    project.run("docker compose exec m1 touch archive; docker compose exec m2 touch archive")
    for keys in (2, 3):
        project.put(f"key-{keys}")
        header = project.ctl("get first")["header"]
        drill.wait_until_archived(url, header["revision"])
        project.run(restore)
        project.check_members(keys)
        check_application()
        assert project.ctl("get first")["header"]["cluster_id"] != header["cluster_id"]
    for member in ("m1", "m2"):
        names = project.run(f"docker compose exec {member} ls").split()
        assert [name.partition("-2")[0] for name in names] == ["archive", "member", *["member.before"] * 2]


def start_with_backup(project: Clone) -> Callable[[str], int]:
    """Return a function that writes a key, waits until the archive has it, and returns its revision."""
    project.set("ETCD_BACKUP_URL=file:///backup")
    project.run(START)

    def put_and_archive(key: str) -> int:
        project.put(key)
        revision = project.ctl(f"get {key}")["header"]["revision"]
        drill.wait_until_archived((project.directory / "backup").as_uri(), revision)
        return revision

    return put_and_archive


@pytest.mark.explore
@pytest.mark.timeout(1200)
def test_each_recovery_can_be_undone_as_far_as_volumes_are_left(project: Clone) -> None:
    put_and_archive = start_with_backup(project)
    check_application = project.start_application()
    with project.writing() as writer:

        def check(keys: int) -> int:
            """Return the id of the cluster."""
            project.check_members(keys)
            check_application()
            writer.wait_for_write()
            writer.check()
            return project.ctl("get first")["header"]["cluster_id"]

        put_and_archive("first")
        put_and_archive("second")
        project.run("docker compose down; docker compose down --volumes m1 m2")
        project.run(STOP_AND_RECOVER)
        writer.kept_until[check(2)] = 0
        assert "too few members" in project.run("docker compose stop; sh deploy/compose/restore.sh --go-back")
        project.run(STOP_AND_RECOVER.replace("--recover", "--recover --choose=m3"))
        cluster = check(2)

        writer.kept_until[cluster] = put_and_archive("third")
        project.run("docker compose down --volumes")
        project.run(STOP_AND_RECOVER)
        check(3)
        assert "no member has data of an earlier cluster" in project.attempt(GO_BACK).stderr
        project.run("docker compose up --wait")
        cluster = check(3)

        writer.kept_until[cluster] = put_and_archive("fourth")
        put_and_archive("fifth")
        project.run(STOP_AND_RECOVER.replace("--recover", f"--revision={writer.kept_until[cluster]}"))
        writer.kept_until[check(4)] = 0
        del writer.kept_until[cluster]
        project.run(GO_BACK)
        project.check_members(5)


@pytest.mark.explore
@pytest.mark.parametrize("has_backup", [False, True])
def test_printed_commands_undo_a_wrong_restore_after_two_lost_volumes(
    project: Clone, has_backup: bool
) -> None:
    def follow(output: str, text: str) -> str:
        """Run the first printed command that contains a text, and return its output."""
        commands = re.findall(r"(?:sh deploy/compose/restore\.sh|docker compose) .*", output)
        assert "/mnt/" not in output
        done = project.attempt(next(command for command in commands if text in command))
        return done.stdout + done.stderr

    if has_backup:
        start_with_backup(project)
    else:
        project.run(START)
    project.put("first")
    project.run(f"{ETCDPYCTL} --endpoints={URL} snapshot save backup.db")
    with project.writing() as writer:
        project.put("second")
        writer.wait_for_write()
        original = project.ctl("get first")["header"]["cluster_id"]
        # m3 stops last, so that it has each acknowledged write.
        project.run("docker compose stop m1; docker compose stop m2; docker compose down")
        project.run("docker compose down --volumes m1 m2")
        output = project.run("sh deploy/compose/restore.sh --snapshot=backup.db")
        assert "m3 is ahead of the choice" in output or "m3 may be ahead of the choice" in output
        follow(output, "up --wait")
        project.check_members(1)
        writer.wait_for_write()
        writer.kept_until[project.ctl("get first")["header"]["cluster_id"]] = 0

        follow(follow(output, f"--go-back={original:x}"), "compose stop")
        output = follow(output, f"--go-back={original:x}")
        assert "The writes that only it has are left out" in output
        output = follow(output, "--recover")
        output = follow(output, re.search("Recommended: (.*)", output)[1])
        follow(output, "up --wait")
        project.check_members(2)


@pytest.mark.explore
@pytest.mark.timeout(4000)
def test_members_that_start_after_a_killed_restore_form_one_cluster_at_most(project: Clone) -> None:
    start_with_backup(project)("kept")
    (project.directory / "hook").mkdir()
    (project.directory / "hook/sitecustomize.py").write_text(INTERRUPTER.replace("/project/", "/mnt/"))
    for step in itertools.count(1):
        service = {
            "environment": {"PYTHONPATH": "/hook", "AT": str(step), "SIGNAL": "9"},
            "volumes": ["./hook:/hook"],
        }
        (project.directory / "hook.json").write_text(json.dumps({"services": {"m1": service}}))
        files = "COMPOSE_FILE=docker-compose.yml:hook.json"
        killed = project.attempt(f"docker compose kill; {files} sh deploy/compose/restore.sh --recover")
        if killed.returncode == 0:
            break
        project.run("docker compose up --detach; sleep 8")
        status = "endpoint status -w json --dial-timeout=1s --command-timeout=1s"
        answers = [
            project.attempt(f"{ETCDPYCTL} --endpoints=127.0.0.1:{port} {status}") for port in PORTS.values()
        ]
        assert len(set(re.findall(r'"cluster_id":(\d+)', "".join(done.stdout for done in answers)))) <= 1
        project.run(STOP_AND_RECOVER)
        project.check_members()
    assert step > 10


@pytest.mark.explore
def test_encrypted_archive_wins_over_an_older_snapshot_when_all_volumes_are_lost(project: Clone) -> None:
    """The key and the snapshot share the container's standard input."""
    private, public = generate_identity()
    (project.directory / "key.txt").write_text(private)
    project.set(f"ETCD_BACKUP_RECIPIENT={public}")
    project.run(START)
    project.run(TURN_ON_BACKUP)
    project.put("first")
    project.run(f"{ETCDPYCTL} --endpoints={URL} snapshot save backup.db")
    project.put("second")
    revision = project.ctl("get second")["header"]["revision"]
    drill.wait_until_archived((project.directory / "backup/etcdpy").as_uri(), revision)

    project.run("docker compose down --volumes")
    project.run(STOP_AND_RECOVER.replace("--recover", "--recover --snapshot=backup.db --identity=key.txt"))
    project.check_members(2)


def test_restore_does_not_open_a_cluster_unasked(project: Clone) -> None:
    start_secure(project)
    project.run(TURN_ON_BACKUP)
    eventually(lambda: project.run(f"{project.login}\n{ETCDPYCTL} auth disable"))
    project.login += "\nunset ETCDCTL_USER ETCDCTL_PASSWORD"
    project.put("open")
    url = (project.directory / "backup/etcdpy").as_uri()
    drill.wait_until_archived(url, project.ctl("get open")["header"]["revision"])

    refusal = project.attempt(DRILL).stderr
    assert "has no authentication" in refusal
    assert "nothing was deleted" in refusal.lower()
    project.run(DRILL.replace("=latest", "=latest --without-login"))
    project.check_members()
