"""`deploy/compose/update.sh` with a script in the place of Docker. tests/docker runs it on a real engine."""

import os
import subprocess

import pytest

from tests.deploy.manifests import DEPLOY

pytestmark = pytest.mark.land

# Prints what it does to members. DOWN never works, and REFUSING fails its check.
DOCKER = """#!/bin/sh
shift
case $* in
    config) echo "name: store"; echo "      ETCDPY_MEMBERS: m1,m2,m3,r1" ;;
    *"--filter=label=com.docker.compose.project=store "*) echo "$STARTED_IN" ;;
    *certificates) ;;
    *--filter=volume=*) echo "$OWNER" ;;
    "ps --all --quiet") echo "$CONTAINERS" ;;
    *--check-config) [ "$5" != "$REFUSING" ] ;;
    *readyz*) [ "$3" != "$DOWN" ] ;;
    *"member list") printf '%s, started, %s, peer, client, %s\\n' 2 m2 false 4 r1 "$IS_LEARNER" ;;
    *next-step) if [ "$3" = "$PLAIN" ]; then echo store-peer-url; else echo none; fi ;;
    *store-peer-url) echo "url-$3" ;;
    up*) echo "$4${5:-}"; [ "$4" != "$DOWN" ] ;;
esac
"""


@pytest.fixture
def update(tmp_path):
    (tmp_path / "docker").write_text(DOCKER)
    (tmp_path / "docker").chmod(0o755)

    def run(*members, prefix=(), **variables):
        environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", **variables}
        command = [*prefix, "sh", DEPLOY / "compose/update.sh", *members]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        return done.returncode, done.stdout.split()

    return run


def test_peer_url_changes_only_after_all_members_are_updated(update):
    assert update(PLAIN="m1") == (0, ["m1", "m2", "m3", "r1", "url-m1", "m1--force-recreate"])


def test_refused_settings_change_no_member(update):
    assert update(REFUSING="m3") == (1, [])


def test_clone_that_another_project_includes_gets_no_second_cluster(update):
    assert update(OWNER="shop in /shop") == (1, [])
    assert update("m1", OWNER="shop in /shop", CONTAINERS="its own") == (0, ["m1"])


def test_clone_with_the_name_of_another_leaves_its_members_alone(update, tmp_path):
    assert update(STARTED_IN=str(tmp_path)) == (1, [])
    (tmp_path / "link").symlink_to(os.getcwd())
    for directory in ("link", "moved away", "moved/with/its parents"):
        assert update("m1", STARTED_IN=str(tmp_path / directory)) == (0, ["m1"])


def test_container_that_only_has_the_labels_of_the_image_hides_no_other_clone(update, tmp_path):
    assert update(STARTED_IN=f"\n{tmp_path}") == (1, [])


def test_clone_in_the_home_of_another_user_counts(update, tmp_path):
    home = tmp_path / "alice"
    (home / "src/store").mkdir(parents=True)
    as_user = ["unshare", "--user", "--map-user=1000", "--map-group=1000"] if os.getuid() == 0 else []
    home.chmod(0)
    try:
        assert update("m1", prefix=as_user, STARTED_IN=str(tmp_path / "moved away")) == (0, ["m1"])
        assert update("m1", prefix=as_user, STARTED_IN=str(home / "src/store")) == (1, [])
    finally:
        home.chmod(0o700)


def test_voter_that_stays_down_is_the_only_member_that_is_touched(update):
    assert update(DOWN="m2") == (1, ["m2"])


@pytest.mark.parametrize(
    ("down", "is_learner", "is_updated"),
    [("r1", "true", True), ("m2", "true", False), ("r1", "false", False)],
    ids=["replica is down", "voter is down", "promoted replica is down"],
)
def test_a_replica_neither_blocks_an_update_nor_stands_in_for_a_voter(down, is_learner, is_updated, update):
    assert update("m1", DOWN=down, IS_LEARNER=is_learner) == ((0, ["m1"]) if is_updated else (1, []))
