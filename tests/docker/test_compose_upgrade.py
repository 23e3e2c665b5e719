"""Both Compose clusters of 0.9.0 under this release's files, with a real Docker engine."""

import pytest

from etcdpy import __version__
from tests.docker.clone import AS_ROOT, ETCDPYCTL, PORTS, RECOVER, START, STOP, UPDATE, WITH_CA, Clone, blocks
from tests.docker.engine import docker, missing_requirement
from tests.operations.backup import drill
from tests.support.tiers import needs

RELEASE = "f34cd77d"
SAVE, UPGRADE = blocks("Upgrade")
ALL = list(PORTS)
OLD_BACKUP = """\
cp deploy/compose/backup.yml docker-compose.override.yml
echo ETCD_BACKUP_URL=file:///backup >backup.env
"""

pytestmark = [pytest.mark.release, pytest.mark.timeout(2400), needs(missing_requirement)]


@pytest.fixture
def old(project):
    """A clone of 0.9.0, whose image has the name that all its clones share."""
    project.check_out_release(RELEASE)
    project.run("docker compose build")
    return project


def peer_schemes(project):
    return {url.partition(":")[0] for member in project.members().values() for url in member["peerURLs"]}


def start_secure_beside_plain_volumes(old):
    old.set("ETCDPY_PUBLISH_IP=127.0.0.1", "ETCD_ROOT_PASSWORD=of-the-plain-cluster")
    old.login = AS_ROOT
    old.run(START)
    old.put("outdated")
    old.run(f"docker compose down; sh deploy/compose/secure.sh; {OLD_BACKUP}{START}")
    old.login = f"{WITH_CA} ETCDCTL_USER=root ETCDCTL_PASSWORD=$(cat secure/root.password)"
    old.put("kept")


def check_backup(project):
    project.put("kept")
    revision = project.ctl("get kept")["header"]["revision"]
    drill.wait_until_archived((project.directory / "backup").as_uri(), revision)


@pytest.mark.parametrize("runs_up_first", [False, pytest.param(True, marks=pytest.mark.explore)])
def test_plain_cluster_keeps_its_data_and_settings(old, runs_up_first):
    old.set("ETCD_ROOT_PASSWORD=secret", "ETCD_AUTO_COMPACTION_RETENTION=24h")
    old.run(f"{OLD_BACKUP}{START}")
    old.login = AS_ROOT
    old.put("kept")
    assert old.published() == {"0.0.0.0"}
    with old.under_load():
        old.check_out()
        save = SAVE.replace("etcdpyctl", "etcdpyctl --user=root:secret").replace(" ~", " .")
        old.run(save + "test -s before-upgrade.db")
        if runs_up_first:
            old.run(START)
            old.lose_volume("m3")
            assert peer_schemes(old) == {"http"}
        assert old.roll(UPGRADE) == ALL * (1 if runs_up_first else 2)
        assert peer_schemes(old) == {"https"}
        old.lose_volume("m2")
    assert old.published() == {"127.0.0.1"}
    assert "user name is empty" in old.attempt(f"{ETCDPYCTL} get kept").stderr
    assert old.run("docker compose exec m1 printenv ETCD_AUTO_COMPACTION_RETENTION") == "24h\n"
    check_backup(old)
    assert old.roll(UPDATE) == []
    old.run(f"{STOP}; docker compose start")


@pytest.mark.explore
def test_open_and_full_cluster_serves_until_its_address_is_allowed(old):
    old.set("ETCDPY_PUBLISH_IP=0.0.0.0", "ETCD_QUOTA_BACKEND_BYTES=1000000")
    old.run(START)
    fill = f"for n in $(seq 15); do head -c 100000 /dev/zero | {ETCDPYCTL} put key-$n; done"
    assert "space exceeded" in old.attempt(fill).stderr
    keys = old.ctl("get --prefix key- --keys-only")["count"]
    old.check_out()
    assert "ALLOW_NONE_AUTHENTICATION=yes" in old.attempt(UPGRADE).stderr
    old.run("docker compose up --wait m1")
    old.set("ALLOW_NONE_AUTHENTICATION=yes", "ETCD_QUOTA_BACKEND_BYTES=100000000")
    assert old.roll(UPGRADE) == ALL * 2
    old.ctl("alarm disarm")
    old.put("new")
    old.check_members(keys + 1)


def test_secure_cluster_keeps_its_volumes_and_its_protection(old):
    start_secure_beside_plain_volumes(old)
    with old.under_load():
        old.check_out()
        assert "secure.yml" in old.attempt(UPGRADE).stderr
        old.run("sed -i -e /COMPOSE_FILE/d -e /ETCD_ROOT_PASSWORD/d .env")
        password = old.run("cat secure/root.password").strip()
        old.set("ETCDPY_VOLUME_PREFIX=secure-", "ETCDPY_TLS=true", f"ETCD_ROOT_PASSWORD={password}")
        assert old.roll(UPGRADE) == ALL
        old.lose_volume("m1")
    old.check_members()
    assert old.ctl("get kept")["count"] == 1
    assert "user name is empty" in old.attempt(f"{WITH_CA}; {ETCDPYCTL} get kept").stderr
    check_backup(old)
    old.run(f"{STOP}; {RECOVER}")
    old.check_members()


def test_plain_volumes_are_served_only_if_they_were_used_last(old):
    start_secure_beside_plain_volumes(old)
    old.run("docker compose down; sed -i /COMPOSE_FILE/d .env")
    old.check_out()
    assert old.attempt(START).returncode != 0
    assert "ETCDPY_VOLUME_PREFIX=secure-" in old.run("docker compose logs")

    old.run("docker compose down; rm docker-compose.override.yml")
    old.check_out_release(RELEASE)
    old.run(START)
    old.login = AS_ROOT
    old.put("current")
    old.check_out()
    old.run(START)
    old.check_members(2)


@pytest.mark.explore
def test_clones_of_two_releases_run_side_by_side(old, tmp_path_factory, monkeypatch):
    old.set("ETCDPY_PUBLISH_IP=127.0.0.1")
    old.run(START)
    clones = [old]
    monkeypatch.delenv("COMPOSE_PROJECT_NAME")
    old.set("COMPOSE_PROJECT_NAME=tests")
    with old.under_load():
        for name, port in (("production", 2479), ("staging", 2579)):
            running = [clone.starts() for clone in clones]
            clone = Clone(tmp_path_factory.mktemp(name), old.inside)
            clone.set(f"COMPOSE_PROJECT_NAME={name}", f"ETCDPY_PORT={port}")
            clone.ports = [port, 20000 + port, 30000 + port]
            clone.run(f"echo LABEL clone={name} >>Dockerfile; docker compose build; {START}")
            clone.put(name)
            clone.check_members()
            for other in clones:
                other.run(START)
            assert [other.starts() for other in clones] == running
            clones.append(clone)
    label = docker("inspect", "--format={{.Config.Labels.clone}}", f"production-etcdpy:{__version__}")
    assert label == "production"
