"""The container image, and the commands of README and the manual for it, with a real Docker engine."""

from __future__ import annotations

import itertools
import json
import re
import subprocess
import tomllib
from typing import TYPE_CHECKING

import pytest
from packaging.utils import canonicalize_name

from etcdpy import __version__
from etcdpy.operations.backup.encryption import generate_identity
from tests.deploy.interrupting import INTERRUPTER
from tests.docker.clone import ETCDPYCTL, PORTS, Clone, blocks
from tests.docker.engine import ROOT, SLIM, docker, is_pure, missing_requirement, running_engine
from tests.operations.backup import drill
from tests.support.groups import needs
from tests.support.programs import reference_program
from tests.support.releases import PREVIOUS_RELEASE
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

README = (ROOT / "README.md").read_text()
BUILD, RUN = (re.search(rf"docker {verb}[^`&]+", README)[0].strip() for verb in ("build", "run"))
COMPOSE = re.search(r"`([^`\n]*docker compose[^`]+)`", README)[1]
(START,) = blocks("A plain cluster")
START_SECURE, USE_SECURE = blocks("A secure cluster")
(RENEW,) = blocks("Renew the certificates")
(UPDATE,) = blocks("Change settings")
(SEED,) = blocks("Seed default keys")
(UPGRADE,) = blocks("Upgrade")
DISCARD, REPAIR, REPAIR_BY_HAND = blocks("Replace a member")
(GROW,) = blocks("Add a member")
(TURN_ON_BACKUP,) = blocks("Back up")
(RECOVER,) = blocks("Disaster recovery")
GO_BACK = RECOVER.replace("--recover", "--go-back")
DRILL = RECOVER.replace("--recover", "--timeline=latest")
RESTORE = RECOVER.replace("--recover", "--snapshot=backup.db")
URL = "http://127.0.0.1:2379"
SECURE_URL = "https://127.0.0.1:2379"
HTTP_STATUS = "curl --silent --noproxy '*' --output /dev/null --write-out '%{http_code}'"
MEGABYTE = 1_000_000
WARNING = "PORTS_ARE_PUBLIC_UNLESS_ETCDPY_PUBLISH_IP_IS_SET"

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.timeout(1200),  # includes making the images
    needs(missing_requirement),
]


@pytest.fixture(scope="module")
def inside() -> Iterator[tuple[str, ...]]:
    with running_engine() as prefix:
        yield prefix


@pytest.fixture
def clone(inside: tuple[str, ...], tmp_path: Path) -> Clone:
    return Clone(tmp_path, inside)


@pytest.fixture(scope="module")
def image(inside: tuple[str, ...]) -> None:
    docker(*BUILD.split()[1:], "--build-arg=ETCDPY_PURE")


@pytest.fixture
def project(clone: Clone, monkeypatch: pytest.MonkeyPatch) -> Iterator[Clone]:
    """Yield a clone for Compose. At the end, its containers must be on loopback, and are removed."""
    if clone.attempt("docker compose version").returncode:
        pytest.skip("Docker's plugin compose is not installed")
    monkeypatch.setenv("COMPOSE_PROJECT_NAME", "tests")
    monkeypatch.delenv("ETCDPY_PUBLISH_IP", raising=False)
    with clone.applications:
        yield clone
    published = clone.published()
    clone.run("docker compose down --volumes --timeout=0")
    assert published <= {"127.0.0.1"}


def test_cluster_is_built_and_survives_the_loss_of_each_member(project: Clone) -> None:
    """One member is killed, one loses its network, one loses its volume; then all are removed and created."""
    project.attempt("docker image rm --no-prune etcdpy")
    project.run(COMPOSE)
    assert project.published() == {"127.0.0.1"}
    assert project.run(f"{HTTP_STATUS} {URL}/console/") == "404"
    rotation = json.loads(docker("inspect", "--format={{json .HostConfig.LogConfig.Config}}", "tests-m2-1"))
    assert rotation == {"max-size": "20m", "max-file": "5"}

    project.run("docker compose kill m1")
    project.put("without-m1", PORTS["m2"])
    project.run(REPAIR)

    docker("network", "disconnect", "tests_default", "tests-m2-1")
    project.put("without-m2")
    docker("network", "connect", "--alias=m2", "tests_default", "tests-m2-1")
    eventually(lambda: project.run(REPAIR) is not None)

    project.run("docker compose down --volumes m3; echo ETCD_JOIN_PASSWORD=unused >>.env")
    project.put("without-m3")
    healthy = project.starts()
    assert "stopped before m1, because m3 is not healthy" in project.attempt(UPDATE).stderr
    project.run(REPAIR)
    assert healthy.items() < project.starts().items()

    project.run("mv .env saved")
    refusal = project.attempt(UPDATE).stderr
    project.run("mv saved .env")
    assert "m1 is published on 127.0.0.1 only, and would be on all addresses" in refusal

    assert "has a plain cluster" in project.attempt(START_SECURE).stderr

    project.run(f"docker compose down; echo ETCD_ENABLE_CONSOLE=true >>.env; {START}")
    project.check_members(keys=3)
    assert project.run(f"{HTTP_STATUS} {URL}/console/") == "200"

    project.run(f"echo ETCD_ROOT_PASSWORD=secret >>.env; {UPDATE}")
    assert "user name is empty" in project.attempt(f"{ETCDPYCTL} get without-m1").stderr
    project.login = "export ETCDCTL_USER=root:secret"
    project.check_members(keys=3)


def test_secure_cluster_admits_only_its_clients_and_peers(project: Clone) -> None:
    start_secure(project)
    etcdctl = f"{reference_program('etcdctl')} --dial-timeout=20s --command-timeout=20s"
    eventually(lambda: project.run(f"{project.login}\n{etcdctl} put greeting hello") == "OK\n")

    anonymous = project.attempt(f"{etcdctl} --endpoints={SECURE_URL} --cacert=secure/ca.pem get greeting")
    assert "user name is empty" in anonymous.stderr
    assert project.attempt(f"{HTTP_STATUS} {URL}/version").stdout in ("000", "400")
    address = docker(
        "inspect", "--format={{.NetworkSettings.Networks.tests_default.IPAddress}}", "tests-m1-1"
    )
    peer_port = f"{HTTP_STATUS} --cacert secure/ca.pem --resolve m1:2380:{address} https://m1:2380/version"
    assert project.attempt(peer_port).stdout == "000"
    eventually(lambda: "rejected connection on peer endpoint" in project.run("docker compose logs m1"))
    assert project.attempt(f"{HTTP_STATUS} http://{address}:2381/health").stdout == "000"

    # A busy machine causes other findings, such as elections and slow disks.
    eventually(lambda: not any(code.startswith(("open-", "certificate-")) for code in findings(project)))

    assert project.run("docker compose exec m2 id -u") == "2379\n"
    mounts = json.loads(docker("inspect", "--format={{json .Mounts}}", "tests-m2-1"))
    shared = {one["Source"].removeprefix(str(project.directory)) for one in mounts if one["Type"] == "bind"}
    assert shared == {"/secure/m2", "/secure/root.password"}
    assert [one["Name"] for one in mounts if one["Type"] == "volume"] == ["tests_secure-m2"]

    # The members serve renewed certificates of the same CA without a restart.
    authority, running = project.run("cat secure/ca*.pem secure/root.password"), project.starts()
    by_name = (
        f"{HTTP_STATUS} --cacert secure/ca.pem --resolve etcd.test:2379:127.0.0.1 https://etcd.test:2379"
    )
    assert project.attempt(f"{by_name}/version").stdout == "000"
    project.run(f"echo ETCDPY_TLS_HOSTS=etcd.test >>.env; sh deploy/compose/secure.sh; {RENEW}")
    eventually(lambda: project.run(f"{by_name}/version") == "200")
    assert project.run("cat secure/ca*.pem secure/root.password") == authority
    assert project.starts() == running


def start_secure(project: Clone) -> None:
    project.run(START_SECURE)
    project.login = USE_SECURE.partition(" &&\netcdpyctl")[0]


def findings(project: Clone) -> set[str]:
    done = project.attempt(f"{project.login}\n{ETCDPYCTL} doctor -w json")
    return {finding["code"] for finding in json.loads(done.stdout)["findings"]}


def test_dotenv_reaches_the_members_and_erases_no_backup_setting(project: Clone) -> None:
    project.run("cp deploy/compose/backup.yml docker-compose.override.yml")
    project.run("echo ETCD_BACKUP_RETENTION=30d >backup.env; echo ETCD_AUTO_COMPACTION_RETENTION=1 >.env")
    for service in json.loads(project.run("docker compose config --format=json"))["services"].values():
        variables = service["environment"]
        assert variables["ETCD_AUTO_COMPACTION_RETENTION"] == "1"
        assert variables["ETCD_BACKUP_RETENTION"] == "30d"
        assert variables.get("ETCD_BACKUP_RECIPIENT") is None
        assert variables.get("ETCD_ROOT_PASSWORD") is None  # an empty one is an error


def test_ports_are_public_only_with_a_warning(project: Clone) -> None:
    for content in ("", "ETCDPY_PUBLISH_IP=\n"):
        (project.directory / ".env").write_text(content)
        done = project.attempt("docker compose config --format=json")
        assert WARNING in done.stderr
        assert "host_ip" not in done.stdout
    services = json.loads(done.stdout)["services"]
    assert [name for name, service in services.items() if "build" in service] == ["m1"]

    refusal = project.attempt("docker compose run --rm --no-TTY m1").stderr
    assert "ALLOW_NONE_AUTHENTICATION=yes" in refusal
    project.run("ALLOW_NONE_AUTHENTICATION=yes docker compose up --detach m1")
    assert project.published() == {"0.0.0.0"}
    project.run("docker compose down --timeout=0")


@pytest.mark.sized
@pytest.mark.usefixtures("image")
def test_readme_command_runs_a_member(clone: Clone) -> None:
    with subprocess.Popen(RUN.split(), stdout=subprocess.DEVNULL) as command:
        try:
            clone.put("a")
            assert clone.published() == {"127.0.0.1"}
        finally:
            command.terminate()
        assert command.wait() == 0


@pytest.mark.usefixtures("image")
def test_image_has_only_what_a_member_needs() -> None:
    sizes = [int(docker("image", "inspect", "--format={{.Size}}", image)) for image in ("etcdpy", SLIM)]
    assert sizes[0] - sizes[1] < 120 * MEGABYTE
    listing = docker("run", "--rm", "etcdpy", "sh", "-c", "ls /opt/etcdpy/lib/python3*/site-packages")
    assert {"etcdpy", "obstore", "pyrage"} <= set(listing.split())
    assert {"mypy", "pip", "pytest", "setuptools"}.isdisjoint(listing.split())


@pytest.mark.usefixtures("image")
def test_image_has_the_pinned_versions() -> None:
    listing = docker("run", "--rm", "etcdpy", "sh", "-c", "ls /opt/etcdpy/lib/python3*/site-packages")
    found = re.findall(r"(?m)^(.+)-(.+)\.dist-info$", listing)
    installed = {f"{canonicalize_name(name)}=={version}" for name, version in found}
    assert installed - set((ROOT / "pins.txt").read_text().split()) == {f"etcdpy-server=={__version__}"}


@pytest.mark.usefixtures("image")
def test_image_has_labels() -> None:
    labels = json.loads(docker("image", "inspect", "--format={{json .Config.Labels}}", "etcdpy"))
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    expected = {"version": __version__, "description": project["description"], "licenses": project["license"]}
    assert {name: labels[f"org.opencontainers.image.{name}"] for name in expected} == expected


@pytest.mark.sized
@pytest.mark.usefixtures("image")
def test_image_is_compiled_unless_it_is_built_pure() -> None:
    compiled = docker("run", "--rm", "etcdpy", "find", "/opt/etcdpy", "-name", "etcdpy__mypyc*")
    assert bool(compiled) != is_pure()


@pytest.mark.usefixtures("image")
def test_changed_source_keeps_the_layer_of_the_dependencies(clone: Clone) -> None:
    clone.run("echo >>etcdpy/embed.py; echo >>pyproject.toml")
    clone.run("docker build --build-arg=ETCDPY_PURE=1 --tag=changed .")
    base, before, after = (
        json.loads(docker("image", "inspect", "--format={{json .RootFS.Layers}}", image))
        for image in (SLIM, "etcdpy", "changed")
    )
    assert before[len(base)] == after[len(base)]
    assert before[len(base) + 1] != after[len(base) + 1]


@pytest.mark.parametrize(
    ("options", "arguments"),
    [
        (["--user=12345:54321"], []),
        (["--read-only"], ["etcd", "--name=other"]),
        (["--user=12345", "--read-only"], ["/usr/local/bin/etcd", "--name=other"]),
        (["--read-only", "--entrypoint=etcd"], []),
        # A static pod of Kubernetes replaces the entry point and has flags for all settings.
        (
            ["--entrypoint=etcd"],
            ["--data-dir=/var/lib/etcd", f"--listen-client-urls={URL}", f"--advertise-client-urls={URL}"],
        ),
        (["--volume={directory}:/var/lib/etcd"], []),
    ],
)
@pytest.mark.usefixtures("image")
def test_member_runs(options: list[str], arguments: list[str], tmp_path: Path) -> None:
    """A member starts with any user, a read-only file system, and a directory of root."""
    tmp_path.chmod(0o700)
    options = [option.format(directory=tmp_path) for option in options]
    container = docker(
        "run", "--detach", "--env=ALLOW_NONE_AUTHENTICATION=yes", *options, "etcdpy", *arguments
    )
    eventually(lambda: docker("exec", container, "etcdctl", "put", "a", "b") == "OK")
    docker("stop", container)
    assert docker("inspect", "--format={{.State.ExitCode}}", container) == "0"
    docker("rm", "--volumes", container)


@pytest.mark.slow
@pytest.mark.parametrize("state", ["running", "stop", "down"])
@pytest.mark.parametrize("kind", ["plain", "secure"])
def test_each_procedure_works_from_a_running_and_a_stopped_cluster(
    kind: str, state: str, project: Clone
) -> None:
    def run_from_state(commands: str) -> None:
        if state != "running":
            project.run(f"docker compose {state}")
        project.run(f"{project.login}\n{commands}")

    seed = SEED
    if kind == "secure":
        start_secure(project)
        seed = SEED.replace(" -T", " -T -e ETCDCTL_USER -e ETCDCTL_PASSWORD")
        certificate = project.run("cat secure/m1/server.pem")
        project.run("echo ETCDPY_TLS_HOSTS=etcd.test >>.env")
        run_from_state(RENEW)
        assert project.run("cat secure/m1/server.pem") != certificate
    run_from_state(START_SECURE if kind == "secure" else START)

    (project.directory / "defaults.yaml").write_text("prefix: /app/\nkeys: {color: green}\n")
    run_from_state(seed)
    project.check_members()

    for repair in (lambda: project.run(REPAIR), lambda: repair_by_hand(project)):
        replaced = member_id(project, "m3")
        run_from_state(DISCARD)
        repair()
        project.check_members()
        assert member_id(project, "m3") != replaced

    project.run("echo ETCD_ENABLE_CONSOLE=true >>.env")
    run_from_state(UPDATE)
    assert project.run("docker compose exec m3 printenv ETCD_ENABLE_CONSOLE") == "true\n"

    # The image outlasts the test, so a label that another test also uses would leave nothing to upgrade.
    release = f"{kind}-{state}"
    project.run(f"echo LABEL release={release} >>Dockerfile")
    run_from_state(UPGRADE)
    assert docker("inspect", "--format={{.Config.Labels.release}}", "tests-m3-1") == release

    run_from_state(TURN_ON_BACKUP)
    project.put("archived")
    header = project.ctl("get archived")["header"]
    drill.wait_until_archived((project.directory / "backup").as_uri(), header["revision"])
    run_from_state(RECOVER)
    project.check_members(2)
    assert project.ctl("get archived")["header"]["cluster_id"] != header["cluster_id"]

    add_fourth_service(project)
    run_from_state(GROW)
    assert [one.get("isLearner") for one in project.ctl("member list", 42379)["members"]] == [None] * 4


def member_id(project: Clone, name: str) -> int:
    (found,) = (one["ID"] for one in project.ctl("member list")["members"] if one["name"] == name)
    return found


def repair_by_hand(project: Clone) -> None:
    commands = REPAIR_BY_HAND.replace(" ID", f" {member_id(project, 'm3'):x}")
    if project.login:
        commands = commands.replace("http:", "https:")
        commands = commands.replace("etcdctl", "etcdctl --user=root:$(cat secure/root.password)")
    for command in commands.split("&&"):
        # Refused until the other members have been connected for five seconds.
        eventually(lambda command=command: project.run(command) is not None)


def add_fourth_service(project: Clone) -> None:
    """Edit the files as the page says under "Add a member"."""

    def with_copy(third: re.Match[str]) -> str:
        return third[0] + third[0].replace("m3", "m4").replace("32379", "42379")

    for name in ("docker-compose.yml", "deploy/compose/secure.yml", "docker-compose.override.yml"):
        file = project.directory / name
        if file.exists():
            text = re.sub(r",(https?)://m3:2379", r"\g<0>,\1://m4:2379", file.read_text())
            text = text.replace("--members=m1,m2,m3", "--members=m1,m2,m3,m4")
            file.write_text(re.sub(r"(?m)^  m3:.*\n(?:    .*\n)*", with_copy, text))


@pytest.mark.slow
def test_cluster_grows_and_is_upgraded_one_member_at_a_time(project: Clone) -> None:
    project.run(START)
    add_fourth_service(project)
    before = project.starts()
    project.run(GROW)
    assert len(project.ctl("member list", 42379)["members"]) == 4
    assert before.items().isdisjoint(project.starts().items())

    project.run("echo LABEL release=next >>Dockerfile")
    since = project.run("date +%s.%N").strip()
    project.run(UPGRADE)
    events = project.run(
        f"docker events --since={since} --until=$(date +%s.%N) --filter=event=die "
        "--filter=event=health_status --filter=label=com.docker.compose.project=tests "
        """--format '{{index .Actor.Attributes "com.docker.compose.service"}} {{.Action}}'"""
    )
    steps = [f"m{number} {action}" for number in range(1, 5) for action in ("die", "health_status: healthy")]
    assert [line for line in events.splitlines() if "exec" not in line] == steps


@pytest.mark.slow
def test_member_is_replaced_by_hand_and_with_a_password(project: Clone) -> None:
    project.run(START)
    healthy = {name: start for name, start in project.starts().items() if name != "m3"}
    project.run(DISCARD)
    repair_by_hand(project)

    for arguments in ("user add root:secret", "user grant-role root root", "auth enable"):
        project.run(f"docker compose exec m1 etcdctl {arguments}")
    project.run(DISCARD)
    assert project.attempt(REPAIR).returncode != 0
    assert "refuses the credentials" in project.run("docker compose logs m3")
    project.run(f"echo ETCD_JOIN_PASSWORD=secret >>.env\n{DISCARD.strip()} &&\n{REPAIR}")
    assert healthy.items() < project.starts().items()
    project.run(UPDATE)
    assert "secret" not in project.run("docker compose logs")


@pytest.mark.slow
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
    assert "The choice is m3:" in project.run(RECOVER)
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


@pytest.mark.slow
def test_archive_is_restored_after_a_snapshot_and_to_ever_earlier_moments(project: Clone) -> None:
    put_and_archive = start_with_backup(project)
    first = put_and_archive("first")
    second = put_and_archive("second")
    project.run(f"{ETCDPYCTL} --endpoints={URL} snapshot save backup.db; {RESTORE}")
    put_and_archive("third")
    for flags, keys in (("", 3), (f"--revision={second}", 2), (f"--revision={first}", 1)):
        project.run(DRILL.replace("=latest", f"=latest {flags}"))
        project.check_members(keys)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["plain", "secure"])
def test_drill_restores_the_archive_twice(kind: str, project: Clone) -> None:
    """The plain cluster's archive is encrypted."""
    restore, failing = DRILL, DRILL.replace("=latest", "=latest --revision=999")
    if kind == "secure":
        start_secure(project)
    else:
        private, public = generate_identity()
        (project.directory / "key.txt").write_text(private)
        (project.directory / "backup.env").write_text(f"ETCD_BACKUP_RECIPIENT={public}")
        project.run(START)
        restore, failing = DRILL.replace("=latest", "=latest --identity=key.txt"), DRILL
    url = (project.directory / "backup").as_uri()
    project.run(TURN_ON_BACKUP)
    check_application = project.start_application()
    project.put("first")
    header = project.ctl("get first")["header"]
    drill.wait_until_archived(url, header["revision"])

    assert "the cluster is running" in project.attempt("sh deploy/compose/restore.sh").stderr
    assert "nothing was deleted" in project.attempt(failing).stderr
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
    project.run("cp deploy/compose/backup.yml docker-compose.override.yml")
    project.run(f"echo ETCD_BACKUP_URL=file:///backup >backup.env; {START}")

    def put_and_archive(key: str) -> int:
        project.put(key)
        revision = project.ctl(f"get {key}")["header"]["revision"]
        drill.wait_until_archived((project.directory / "backup").as_uri(), revision)
        return revision

    return put_and_archive


@pytest.mark.slow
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
        project.run(RECOVER)
        writer.kept_until[check(2)] = 0
        assert "too few members" in project.run("docker compose stop; sh deploy/compose/restore.sh --go-back")
        project.run(RECOVER.replace("--recover", "--recover --choose=m3"))
        cluster = check(2)

        writer.kept_until[cluster] = put_and_archive("third")
        project.run("docker compose down --volumes")
        project.run(RECOVER)
        check(3)
        assert "no member has data of an earlier cluster" in project.attempt(GO_BACK).stderr
        project.run("docker compose up --wait")
        cluster = check(3)

        writer.kept_until[cluster] = put_and_archive("fourth")
        put_and_archive("fifth")
        project.run(RECOVER.replace("--recover", f"--revision={writer.kept_until[cluster]}"))
        writer.kept_until[check(4)] = 0
        del writer.kept_until[cluster]
        project.run(GO_BACK)
        project.check_members(5)


@pytest.mark.slow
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


@pytest.mark.slow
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
        files = "COMPOSE_FILE=docker-compose.yml:docker-compose.override.yml:hook.json"
        killed = project.attempt(f"docker compose kill; {files} sh deploy/compose/restore.sh --recover")
        if killed.returncode == 0:
            break
        project.run("docker compose up --detach; sleep 8")
        status = "endpoint status -w json --dial-timeout=1s --command-timeout=1s"
        answers = [
            project.attempt(f"{ETCDPYCTL} --endpoints=127.0.0.1:{port} {status}") for port in PORTS.values()
        ]
        assert len(set(re.findall(r'"cluster_id":(\d+)', "".join(done.stdout for done in answers)))) <= 1
        project.run(RECOVER)
        project.check_members()
    assert step > 10


@pytest.mark.slow
def test_encrypted_archive_wins_over_an_older_snapshot_when_all_volumes_are_lost(project: Clone) -> None:
    """The key and the snapshot share the container's standard input."""
    private, public = generate_identity()
    (project.directory / "key.txt").write_text(private)
    (project.directory / "backup.env").write_text(f"ETCD_BACKUP_RECIPIENT={public}")
    project.run(START)
    project.run(TURN_ON_BACKUP)
    project.put("first")
    project.run(f"{ETCDPYCTL} --endpoints={URL} snapshot save backup.db")
    project.put("second")
    revision = project.ctl("get second")["header"]["revision"]
    drill.wait_until_archived((project.directory / "backup").as_uri(), revision)

    project.run("docker compose down --volumes")
    project.run(RECOVER.replace("--recover", "--recover --snapshot=backup.db --identity=key.txt"))
    project.check_members(2)


@pytest.mark.slow
def test_restore_does_not_open_the_secure_cluster_unasked(project: Clone) -> None:
    start_secure(project)
    project.run(TURN_ON_BACKUP)
    eventually(lambda: project.run(f"{project.login}\n{ETCDPYCTL} auth disable"))
    project.login += "\nunset ETCDCTL_USER ETCDCTL_PASSWORD"
    project.put("open")
    url = (project.directory / "backup").as_uri()
    drill.wait_until_archived(url, project.ctl("get open")["header"]["revision"])

    refusal = project.attempt(DRILL).stderr
    assert "has no authentication" in refusal
    assert "nothing was deleted" in refusal
    project.run(DRILL.replace("=latest", "=latest --without-login"))
    project.check_members()


@pytest.mark.slow
def test_secure_cluster_is_repaired_and_updated_beside_plain_volumes(project: Clone) -> None:
    project.run(START)
    project.put("plain")
    for arguments in (
        "user add root:secret",
        "auth enable",
        "--user=root:secret snapshot save /tmp/backup.db",
    ):
        project.run(f"docker compose exec m1 etcdctl {arguments}")
    project.run("docker compose cp m1:/tmp/backup.db .; docker compose down; cp .env plain.env")

    project.run("mkdir secure; (umask 077; echo secret >secure/root.password)")
    start_secure(project)
    project.run(f"PATH={ETCDPYCTL.parent}:$PATH\n{USE_SECURE}")
    assert findings(project) == set()
    project.run("docker compose down --volumes m3")
    healthy = project.starts()
    project.run(REPAIR)
    assert healthy.items() < project.starts().items()
    project.check_members()

    before = project.starts()
    project.run(f"echo ETCD_ENABLE_CONSOLE=true >>.env; {UPDATE}")
    assert before.items().isdisjoint(project.starts().items())
    assert project.run(f"{HTTP_STATUS} --cacert secure/ca.pem {SECURE_URL}/console/") == "200"
    assert "secret" not in project.run("docker compose logs").replace("/run/secrets", "")

    project.run(RESTORE)
    assert project.ctl("auth status")["enabled"]
    assert project.ctl("get plain")["count"] == 1

    project.run("docker compose down --volumes; mv plain.env .env; docker compose up --wait")
    project.login = "export ETCDCTL_USER=root:secret"
    assert project.ctl("get plain")["count"] == 1


@pytest.mark.slow
@pytest.mark.usefixtures("image")
def test_images_and_volumes_of_the_previous_release(project: Clone) -> None:
    """The release writes volumes with its own compose file. Then our file runs its image, and ours."""
    image = build_release(PREVIOUS_RELEASE, project)
    override = {"services": {name: {"image": image} for name in PORTS}}
    (project.directory / "image.json").write_text(json.dumps(override))
    project.run("echo ETCDPY_PUBLISH_IP=127.0.0.1 >.env")
    project.run("docker compose --env-file=.env --file=old/docker-compose.yml --file=image.json up --wait")
    project.put("kept")
    project.run(f"COMPOSE_FILE=docker-compose.yml:image.json {UPDATE}")
    project.check_members()
    # One member of this release replaces itself among those of the old one.
    project.run(f"docker compose down --volumes m3; {REPAIR}")
    project.check_members()
    project.run(UPDATE)
    project.check_members()


def build_release(release: str, clone: Clone) -> str:
    """Build the image of a commit in the directory `old`, without compiling it, and return its name."""
    clone.run(f"mkdir old; git -C {ROOT} archive {release} | tar -x -C old")
    clone.run("sed -i 's/ETCDPY_PURE=[^ ]*/ETCDPY_PURE=1/' old/Dockerfile")
    clone.run(f"docker build --tag etcdpy:{release} old")
    return f"etcdpy:{release}"
