"""deploy/roll.sh with stand-ins for kubectl and helm. tests/node runs it on a real node."""

import os
import re
import subprocess
import sys

import pytest

from tests.deploy.manifests import DEPLOY

pytestmark = [pytest.mark.land, pytest.mark.skipif(sys.platform == "win32", reason="it is a shell script")]
# All three programs log their arguments. The file `replicas` is the StatefulSet's number of pods.
PROGRAM = """#!/bin/sh
echo "${0##*/} $*" >>log
case "$*" in
    *release-name*) printf %s "$RELEASE" ;;
    *spec.replicas*) cat replicas ;;
    *replicaCount=5*) echo 5 >replicas ;;
    *"exec $DOWN "* | *broken*) exit 1 ;;
    *"rollout status"*) [ -z "$SIGNAL" ] || kill -s "$SIGNAL" $PPID ;;
esac
"""


def roll(directory, *arguments, release="", down="none", replicas=3, signal=""):
    """Return the script's result, and its requests that change something."""
    for name in ("kubectl", "helm", "sleep"):
        (directory / name).write_text(PROGRAM)
        (directory / name).chmod(0o755)
    (directory / "replicas").write_text(str(replicas))
    (directory / "log").touch()
    path = f"{directory}{os.pathsep}{os.environ['PATH']}"
    variables = {"PATH": path, "RELEASE": release, "DOWN": down, "SIGNAL": signal}
    command = ["sh", DEPLOY / "roll.sh", "space", "store", *arguments]
    done = subprocess.run(command, cwd=directory, env=variables, capture_output=True, text=True)
    lines = (directory / "log").read_text().splitlines()
    return done, [line for line in lines if re.search("partition|apply", line)]


def partitions(changes):
    return [int(number) for number in re.findall(r"partition\W+(\d)\W*$", "\n".join(changes), re.MULTILINE)]


def test_a_release_gets_the_flags_while_its_pods_are_pinned(tmp_path):
    done, changes = roll(tmp_path, "--set", "image.tag=new", release="mine")
    assert done.returncode == 0, done.stderr
    assert partitions(changes) == [3, 2, 1, 0]
    assert changes[0].startswith(f"helm upgrade mine {DEPLOY}/helm/etcdpy -n space ")
    assert ["image.tag=new" in change for change in changes] == [True, False, False, False]


def test_a_manifest_is_applied_after_its_pods_are_pinned(tmp_path):
    done, changes = roll(tmp_path, "apply", "-f", "etcd.yaml")
    assert done.returncode == 0, done.stderr
    assert changes[1] == "kubectl -n space apply -f etcd.yaml"
    assert partitions(changes) == [3, 2, 1, 0]


def test_a_resize_restarts_the_old_pods_too(tmp_path):
    _, changes = roll(tmp_path, "--set", "replicaCount=5", release="mine")
    assert partitions(changes) == [3, 4, 3, 2, 1, 0]


@pytest.mark.parametrize(("down", "released"), [("store-0", [3]), ("store-2", [3, 2])])
def test_no_pod_is_stopped_while_another_is_down(tmp_path, down, released):
    done, changes = roll(tmp_path, release="mine", down=down)
    assert done.returncode == 1
    assert f"{down} is not ready" in done.stderr
    assert partitions(changes) == released


@pytest.mark.parametrize("release", ["", "mine"])
def test_a_stopped_run_prints_the_command_that_releases_the_pods(tmp_path, release):
    done, _ = roll(tmp_path, release=release, down="store-0")
    (command,) = re.findall(r"^  (.*)", done.stderr, re.MULTILINE)
    subprocess.run(["sh", "-c", f"./{command}"], cwd=tmp_path, check=True)
    assert partitions((tmp_path / "log").read_text().splitlines()) == [3, 0]
    assert roll(tmp_path, release=release)[0].stderr == ""


def test_an_interrupted_run_prints_that_command_too(tmp_path):
    done, changes = roll(
        tmp_path, release="mine", signal="TERM"
    )  # a background job's shell cannot catch SIGINT
    assert done.returncode != 0
    assert partitions(changes) == [3, 2]
    assert "--set partition=0" in done.stderr


@pytest.mark.parametrize("flag", ["--dry-run", "--dry-run=server", "--kube-context=other", "--context", "-n"])
def test_a_flag_that_only_the_first_step_would_obey_is_refused(tmp_path, flag):
    done, changes = roll(tmp_path, flag, release="mine")
    assert (done.returncode, changes) == (1, [])
    assert flag in done.stderr


def test_a_failed_change_releases_no_pod(tmp_path):
    done, changes = roll(tmp_path, "apply", "-f", "broken")
    assert (done.returncode, partitions(changes)) == (1, [3])


def test_stopped_pods_are_left_alone(tmp_path):
    done, changes = roll(tmp_path, release="mine", replicas=0)
    assert (done.returncode, changes) == (1, [])
