"""The commands of README and of the page on Compose, with a real Docker engine."""

import json
import re

import pytest

from etcdpy import __version__
from tests.docker.clone import (
    AS_ROOT,
    ETCDPYCTL,
    PORTS,
    RECOVER,
    REPLACE,
    START,
    STOP,
    TURN_ON_BACKUP,
    TURN_ON_LOGIN,
    TURN_ON_TLS,
    UPDATE,
    USE_TLS,
    WITH_CA,
    blocks,
)
from tests.docker.engine import ROOT, docker, missing_requirement
from tests.operations.backup import drill
from tests.support.application import FOLDER
from tests.support.tiers import needs
from tests.support.waiting import eventually

COMPOSE = re.search(r"`([^`\n]*docker compose[^`]+)`", (ROOT / "README.md").read_text())[1]
(RENEW,) = blocks("Renew the certificates")
(RAISE_QUOTA,) = blocks("Raise the quota")
(SEED,) = blocks("Seed default keys")
(GROW,) = blocks("Add a member")
(FOURTH_SERVICE,) = blocks("Add a member", "yaml")
ALL = list(PORTS)
HTTP_STATUS = "curl --silent --noproxy '*' --output /dev/null --write-out '%{http_code}'"
QUOTA_BYTES = 8_000_000
VALUE_BYTES = 100_000
# Writes one value after another, and prints the first error. Its arguments are a key's pattern and a number.
FILL = f"""docker compose exec -T -e ETCDCTL_USER -e ETCDCTL_PASSWORD m1 /opt/etcdpy/bin/python -c '
import os, sys
from etcdpy.client import Client, EtcdError
with Client.from_env(timeout=60) as client:
    try:
        for number in range(int(sys.argv[2])):
            client.put(sys.argv[1].format(many=number, few=number % 3), os.urandom({VALUE_BYTES}))
    except EtcdError as error:
        print(error)
'"""

# The timeout includes making the images.
pytestmark = [pytest.mark.release, pytest.mark.timeout(1200), needs(missing_requirement)]


def test_fresh_clone_serves_only_this_machine_and_survives_the_loss_of_each_member(project):
    """One member is killed, one loses its network, one loses its volume; then all are removed and created."""
    project.run(COMPOSE)
    assert project.published() == {"127.0.0.1"}
    assert project.run("docker compose exec m2 stat --format=%u /proc/1") == "2379\n"
    rotation = json.loads(docker("inspect", "--format={{json .HostConfig.LogConfig.Config}}", "tests-m2-1"))
    assert rotation == {"max-size": "20m", "max-file": "5"}

    project.run("docker compose kill m1")
    project.put("without-m1", PORTS["m2"])
    project.run(START)

    docker("network", "disconnect", "tests_default", "tests-m2-1")
    project.put("without-m2")
    docker("network", "connect", "--alias=m2", "tests_default", "tests-m2-1")
    eventually(lambda: project.run(START) is not None)

    project.lose_volume("m3")
    project.set("ETCD_ENABLE_CONSOLE=true", "ETCD_CLIENT_CERT_AUTH=false", "ETCD_DATA_DIR=/elsewhere")
    project.run(f"docker compose down; {START}")
    project.check_members(keys=2)
    assert project.run(f"{HTTP_STATUS} http://127.0.0.1:2379/console/") == "200"


def test_another_container_cannot_use_the_peer_port(project):
    project.run(START)
    # Not even with a certificate of the cluster's CA, such as a client has.
    project.run(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=client "
        "-CA secure/ca.pem -CAkey secure/ca-key.pem -addext basicConstraints=CA:FALSE -keyout key -out cert\n"
        "cat key cert >client.pem"
    )
    probe = """
import ssl, urllib.request
context = ssl.create_default_context(cafile="/project/secure/ca.pem")
for url in ("http://m1:2379/version", "http://m1:2380/members", *["https://m1:2380/members"] * 2):
    try:
        print(urllib.request.urlopen(url, context=context, timeout=30).status)
    except (OSError, urllib.request.http.client.HTTPException):
        print("refused")
        if url.startswith("https"):
            context.load_cert_chain("/project/client.pem")
"""
    stranger = ("run", "--rm", "--network=tests_default", f"--volume={project.directory}:/project:ro")
    answers = docker(*stranger, f"tests-etcdpy:{__version__}", "/opt/etcdpy/bin/python", "-c", probe)
    assert answers.split() == ["200", "refused", "refused", "refused"]


def test_other_address_needs_a_protection_and_the_refusal_stops_nothing(project):
    project.run(START)
    running = project.starts()
    project.set("ETCDPY_PUBLISH_IP=0.0.0.0")
    assert "ALLOW_NONE_AUTHENTICATION=yes" in project.attempt(UPDATE).stderr
    assert project.starts() == running
    assert project.attempt(START).returncode != 0
    assert project.attempt(f"{HTTP_STATUS} http://127.0.0.1:2379/version").stdout == "000"

    project.set("ETCDPY_TLS=true", "ETCD_CLIENT_CERT_AUTH=true")
    project.run(UPDATE)
    assert project.published() == {"0.0.0.0"}
    version = f"{HTTP_STATUS} --cacert secure/ca.pem https://127.0.0.1:2379/version"
    assert project.attempt(version).stdout == "000"
    project.login = f"{WITH_CA} ETCDCTL_CERT=secure/m1/peer.pem ETCDCTL_KEY=secure/m1/peer.pem"
    project.lose_volume("m3")


@pytest.mark.explore
def test_ten_quotas_of_writes_to_a_few_keys_cause_no_outage(project):
    project.set(f"ETCD_QUOTA_BACKEND_BYTES={QUOTA_BYTES}")
    project.run(START)
    with project.under_load():
        assert project.run(f"{FILL} 'key-{{few}}' {10 * QUOTA_BYTES // VALUE_BYTES}") == ""
    assert "alarms" not in project.ctl("alarm list")


@pytest.mark.explore
@pytest.mark.timeout(3600)
def test_each_change_keeps_the_cluster_and_lets_a_member_replace_itself(project):
    project.set(f"ETCD_QUOTA_BACKEND_BYTES={QUOTA_BYTES}")
    project.run(START)
    project.put("kept")
    for arguments in ("user add app:secret", "user grant-role app root"):
        project.ctl(arguments)
    as_application = "export ETCDCTL_USER=app ETCDCTL_PASSWORD=secret"
    project.login = as_application

    def change(commands, lost):
        with project.under_load():
            assert project.roll(commands) == ALL
            project.lose_volume(lost)

    change(TURN_ON_LOGIN, "m1")
    assert "user name is empty" in project.attempt(f"{ETCDPYCTL} get kept").stderr

    with project.under_load():
        project.roll(f"echo ETCDPY_TLS=optional >>.env; {UPDATE}")
    project.login = f"{as_application}; {WITH_CA}"
    change(TURN_ON_TLS, "m2")
    assert project.attempt(f"{HTTP_STATUS} http://127.0.0.1:2379/version").stdout in ("000", "400")
    project.run(f"{USE_TLS}\n{AS_ROOT}\n{ETCDPYCTL} get kept")

    change(TURN_ON_BACKUP, "m3")
    revision = project.ctl("get kept")["header"]["revision"]
    drill.wait_until_archived((project.directory / "backup/etcdpy").as_uri(), revision)

    old = project.run(f"{AS_ROOT}; echo $ETCDCTL_PASSWORD").strip()
    change(f"echo ETCD_ROOT_PASSWORD=changed >>.env; {UPDATE}", "m1")
    assert project.attempt(f"{WITH_CA}; {ETCDPYCTL} --user=root:{old} get kept").returncode != 0
    project.run("docker compose exec m2 etcdctl --user=root:changed get kept")

    with project.under_load():
        assert "space exceeded" in project.run(f"{project.login}; {FILL} '{FOLDER}big/{{many}}' 200")
        raise_quota = RAISE_QUOTA.replace("etcdpyctl", "etcdpyctl --user=root:changed")
        assert project.roll(raise_quota) == ALL
        project.lose_volume("m2")
    project.check_members()


@pytest.mark.explore
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("state", ["running", "stop", "down"])
def test_each_procedure_works_from_a_running_and_a_stopped_cluster(state, project):
    def run_from_state(commands):
        if state != "running":
            project.run(f"docker compose {state}")
        project.run(commands)

    project.run(START)
    (project.directory / "defaults.yaml").write_text("prefix: /app/\nkeys: {color: green}\n")
    run_from_state(SEED)
    project.check_members()

    replaced = project.members()["m3"]["ID"]
    run_from_state(REPLACE)
    assert project.members()["m3"]["ID"] != replaced

    run_from_state(TURN_ON_TLS)
    project.login = WITH_CA
    project.set("ETCDPY_TLS_HOSTS=etcd.test")
    project.run(RENEW)
    by_name = "--cacert secure/ca.pem --resolve etcd.test:2379:127.0.0.1 https://etcd.test:2379/version"
    eventually(lambda: project.run(f"{HTTP_STATUS} {by_name}") == "200")

    cluster_id = project.cluster_id()
    run_from_state(RECOVER if state != "running" else f"{STOP}; {RECOVER}")
    project.check_members()
    assert project.cluster_id() != cluster_id

    (project.directory / "docker-compose.override.yml").write_text(FOURTH_SERVICE)
    run_from_state(GROW)
    assert [one.get("isLearner") for one in project.ctl("member list", 42379)["members"]] == [None] * 4


@pytest.mark.explore
def test_cluster_gets_a_new_ca_after_its_directory_is_lost(project):
    project.set("ETCDPY_TLS=true")
    project.login = WITH_CA
    project.run(START)
    project.put("kept")
    project.run("rm -r secure; docker compose up --wait --force-recreate")
    project.check_members()


@pytest.mark.explore
def test_scripts_work_from_the_example_and_never_stop_its_service(project):
    def run(commands):
        return project.run(f"cd examples/compose\n{commands.replace('deploy/', '../../deploy/')}")

    def greeting():
        ask = "import urllib.request; print(urllib.request.urlopen('http://greeter:8080').read().decode())"
        return run(f'docker compose exec m1 /opt/etcdpy/bin/python -c "{ask}"').strip()

    def started():
        return docker("inspect", "--format={{.State.Running}} {{.State.StartedAt}}", "tests-greeter-1")

    run(START)
    eventually(lambda: greeting() == "Hello")
    assert project.ctl("get --prefix greeter/instances/")["count"] == 1
    before = started()
    with project.under_load():
        run(TURN_ON_BACKUP.replace(">>.env", ">>../../.env"))
        assert run("docker compose exec m3 printenv ETCD_BACKUP_URL") == "file:///backup/etcdpy\n"
        run(REPLACE.replace("m1 m2", "m2 m3").replace("--volumes m3", "--volumes m1"))
    run(f"{STOP}; {RECOVER}")
    project.ctl("put greeter/config/greeting Hi")
    eventually(lambda: greeting() == "Hi")
    eventually(lambda: project.ctl("get --prefix greeter/instances/")["count"] == 1)
    assert started() == before


def test_included_cluster_has_the_protection_of_its_dotenv(project):
    project.set("ETCD_ROOT_PASSWORD='a$b'", "ETCDPY_TLS=true")
    project.run(f"cd examples/compose; ETCD_ROOT_PASSWORD=exported {START.strip()} m1 m2 m3")
    assert "user name is empty" in project.attempt(f"{WITH_CA}; {ETCDPYCTL} get key").stderr
    project.run(f"{WITH_CA}; {ETCDPYCTL} '--user=root:a$b' get key")
    inside_the_clone = project.attempt("COMPOSE_PROJECT_NAME=clone sh deploy/compose/restore.sh --recover")
    assert "these members belong to the project tests in " in inside_the_clone.stderr
