"""The log, doctor and `recover` say when the stored peer URL is not the configured one."""

import json
import re
import shlex
import subprocess
import sys

import pytest

from etcdpy.server.startup.peer_url import IGNORED
from etcdpy.testing.ports import free_ports
from tests.operations.doctor.reports import member, report
from tests.operations.doctor.stage import PATIENT, finding, wait_for
from tests.support.programs import clean_environment
from tests.support.waiting import eventually

pytestmark = pytest.mark.land

OTHER = "http://10.0.0.9:2380"
IGNORED_FLAG = {"is_peer_url_ignored": True, "flags": {"initial-advertise-peer-urls": OTHER}}


def recover(*arguments):
    command = [sys.executable, "-m", "etcdpy.commands.utl.main", "recover", *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, env=clean_environment())
    assert done.returncode == 0, done.stderr
    return done.stdout


def warnings_of(moved):
    complete_lines = moved.log_path.read_text().split("\n")[:-1]
    return [json.loads(line) for line in complete_lines if IGNORED in line]


def advised_command(text):
    return re.search(r"`etcdpyctl (member update \w+ .*?)`", text)[1]


def test_ignored_flag_of_the_only_member_is_a_warning():
    (found,) = report(member(1, metrics=IGNORED_FLAG)).findings
    assert found.code == "ignored-peer-url"


def test_ignored_flag_beside_a_url_that_works_is_only_a_note():
    found = report(member(1, metrics=IGNORED_FLAG), member(2), member(3))
    assert found.findings == ()
    assert any(f"member update 1 --peer-urls={OTHER}" in note for note in found.notes)


@pytest.mark.release
def test_moved_cluster_gets_advice_that_works(own_stage):
    cluster = own_stage.cluster(kinds=[own_stage.kind] * 2)
    moved = cluster.members[0]
    data_dir = cluster.directory / moved.name
    old_url = moved.peer_url
    cluster.kill_all()
    (moved.peer_port,) = free_ports(1)

    cluster.own_flags[moved.name] = ["--election-timeout=100", "--heartbeat-interval=10"]
    cluster.launch(moved)
    eventually(lambda: warnings_of(moved), 60)
    (warning,) = warnings_of(moved)
    assert (warning["level"], warning["stored"], warning["configured"]) == ("warn", old_url, moved.peer_url)
    cluster.stop_member(moved)

    printed = recover(data_dir, f"--data-dir={data_dir}", "--in-place")
    assert f"Its peer URL is {old_url}." in printed
    command = advised_command(printed).replace("URL", moved.peer_url)

    cluster.start_member(moved)
    found = finding(wait_for(own_stage, [moved.endpoint], {"ignored-peer-url"}), "ignored-peer-url")
    assert found["command"].endswith(command)
    eventually(lambda: advised_command(warnings_of(moved)[-1]["hint"]) == command)
    code, _, errors = own_stage.ctl(f"--endpoints={moved.endpoint}", *PATIENT, *shlex.split(command))
    assert code == 0, errors
    wait_for(own_stage, [moved.endpoint], set())

    cluster.stop_member(moved)
    copy = (data_dir, f"--data-dir={data_dir}.copy", f"--name={moved.name}")
    assert "--join=CLIENT-URL" in recover(*copy, f"--initial-advertise-peer-urls={OTHER}")
