"""Advice for members in Compose or in a StatefulSet has the commands of that place, and none for hosts."""

import json
import re
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from etcdpy.client import Client
from etcdpy.commands.commandline.parser import parse
from etcdpy.commands.ctl.main import ROOT
from etcdpy.commands.ctl.printed_commands import ctl_command
from etcdpy.config.settings import Config
from etcdpy.foundation.advice import fit_to_place
from etcdpy.foundation.deployment import find_deployment
from etcdpy.lifecycle.program import start_error_text
from etcdpy.operations.backup.archiver.report import Reporter
from etcdpy.operations.doctor.causes import FailureCause
from etcdpy.operations.doctor.observations import Backup, Hash, Integrity
from etcdpy.server.member.history_id import REMEDY
from etcdpy.server.repair import obstacles
from etcdpy.server.repair.damage_guard import HALTED
from etcdpy.server.repair.repair import Repair
from etcdpy.server.startup.advice import way_out
from etcdpy.server.tasks.compaction import STUCK_TEXT
from tests.operations.doctor.reports import MB, NOW, member, report, silent
from tests.operations.doctor.stage import PATIENT
from tests.support.console import PASSWORD, enable_auth
from tests.support.waiting import eventually

pytestmark = pytest.mark.land

COMPOSE = "compose:m1,m2,m3"
KUBERNETES = "kubernetes:store/etcd"
HOST_STEPS = re.compile(r"(?<!m1 )(?<!-- )etcdpyutl|--join|--data-dir|member/snap|--quota-backend-bytes")
ALONE = {"status": {"leader": 0}, "contact": {"read_s": float("inf")}}
DAMAGED = Integrity(is_damaged=True, obstacle=obstacles.UNSUPPORTED.text)
TROUBLES = {
    "no-quorum": [
        member(1, metrics={"connected_peers": frozenset()}, **ALONE),
        silent(2, FailureCause.CLOSED_PORT),
        silent(3, FailureCause.CLOSED_PORT),
    ],
    "dead-member": [
        member(1, metrics={"connected_peers": frozenset({2})}),
        member(2, metrics={"connected_peers": frozenset({1})}),
        silent(3, FailureCause.CLOSED_PORT),
    ],
    "different-data": [member(number, hash=Hash(5000, 0, number // 3)) for number in (1, 2, 3)],
    "alarm-corrupt": [member(1, status={"errors": ["memberID:1 alarm:CORRUPT"]}), member(2), member(3)],
    "damaged-database": [member(1), member(2), member(3, metrics={"integrity": DAMAGED})],
    "split-brain": [member(1, metrics={"split_clusters": (("8", ""),)}), member(2), member(3)],
    "other-cluster": [member(1, metrics={"other_clusters": (("8", "url"),)}), member(2), member(3)],
    "empty-bootstrap": [member(1, metrics={"backup": Backup(began_empty_at=NOW)}), member(2), member(3)],
    "quota": [member(1, status={"dbSize": 2000 * MB, "dbSizeInUse": 2000 * MB}), member(2), member(3)],
}


def remedy_in(label, code):
    def moved(seen):
        metrics = seen.metrics and replace(seen.metrics, deployment=label)
        return replace(seen, contact=replace(seen.contact, metrics=metrics))

    return next(found.remedy for found in report(*map(moved, TROUBLES[code])).findings if found.code == code)


@pytest.mark.parametrize("code", TROUBLES)
def test_a_remedy_has_only_the_steps_of_its_place(code):
    assert HOST_STEPS.search(remedy_in("", code))
    assert "deploy/compose/" in remedy_in(COMPOSE, code)
    assert re.search("-n store|the chart's values", remedy_in(KUBERNETES, code))
    assert not HOST_STEPS.search(remedy_in(COMPOSE, code) + remedy_in(KUBERNETES, code))


def test_a_command_deletes_only_the_data_of_a_member_that_is_known_to_be_wrong():
    assert "down --volumes m3 " in remedy_in(COMPOSE, "dead-member")
    assert "down --volumes MEMBER " in remedy_in(COMPOSE, "different-data")
    assert remedy_in(COMPOSE, "alarm-corrupt").endswith(": etcdpyctl alarm disarm")


@pytest.mark.parametrize(
    "label", ["compose:m1;ls", "compose:-v", "kubernetes:a/b c", "kubernetes:a", "other:a"]
)
def test_only_plain_names_get_into_commands(label):
    assert find_deployment(label) is None
    assert find_deployment(COMPOSE).named("logs MEMBER", "$(ls)") == "logs MEMBER"


@pytest.mark.parametrize(("parent", "start"), [(0, "docker compose exec m2 etcdpyctl "), (7, "etcdpyctl ")])
def test_a_command_from_exec_runs_in_the_same_container(monkeypatch, parent, start):
    monkeypatch.setenv("ETCDPY_MEMBERS", "m1,m2,m3")
    monkeypatch.setenv("ETCD_NAME", "m2")
    monkeypatch.setattr("os.getppid", lambda: parent)
    assert ctl_command(parse(ROOT, ["usage"]).options, "alarm", "disarm").startswith(start)


def test_a_failed_start_names_the_scripts(monkeypatch):
    monkeypatch.setenv("ETCDPY_MEMBERS", "m1,m2,m3")
    error = ValueError(f"the log is damaged. {way_out(Path('data'), None, is_alone=None)}")
    text = start_error_text(error, Config(name="m2", data_dir=Path("data")))
    assert text.startswith("the log is damaged. If the other members have a quorum")
    assert "down --volumes m2 " in text
    assert not HOST_STEPS.search(text)


@pytest.mark.parametrize(
    ("obstacle", "step"),
    [
        (obstacles.UNSUPPORTED, "down --volumes m2 "),
        (obstacles.MAINTENANCE_OFF, "down --volumes m2 "),
        (obstacles.no_healthy_member(is_halted=False), "stop m1 m2 m3 && sh deploy/compose/restore.sh"),
        (obstacles.no_space("full"), "enlarge the volume"),
    ],
)
def test_the_log_of_a_damaged_member_names_the_scripts(obstacle, step, monkeypatch):
    monkeypatch.setenv("ETCDPY_MEMBERS", "m1,m2,m3")
    monkeypatch.setenv("ETCD_NAME", "m2")
    repair = Mock(obstacle=None)
    Repair._report(repair, obstacle)
    reason = repair._member.log.error.call_args.kwargs["reason"]
    assert step in reason
    assert not HOST_STEPS.search(reason)


def test_the_log_of_an_empty_bootstrap_names_the_script(monkeypatch):
    monkeypatch.setenv("ETCDPY_STATEFUL_SET", "store/etcd")
    reporter = Mock(_empty_bootstrap_ns=0)
    Reporter.missed_data(reporter, Mock(), "earlier")
    assert "recover.py -n store etcd --choose=backup`" in reporter._log.warn.call_args.kwargs["remedy"]


@pytest.mark.parametrize("text", [HALTED, STUCK_TEXT, REMEDY], ids=["halted", "compaction", "history"])
def test_other_advice_of_a_running_member_has_steps_for_hosts_only_there(text, monkeypatch):
    assert HOST_STEPS.search(fit_to_place(text))
    monkeypatch.setenv("ETCDPY_MEMBERS", "m1,m2,m3")
    assert not HOST_STEPS.search(fit_to_place(text))


@pytest.mark.release
def test_a_stale_password_for_the_join_is_a_finding_until_it_is_corrected(own_stage, tmp_path):
    file = tmp_path / "password"
    file.write_text(PASSWORD)
    server = own_stage.server()
    with Client(server.endpoint, timeout=30) as client:
        enable_auth(client)
    server.stop()
    server.flags = [*server.flags, f"--join=http://{server.endpoint}", f"--join-password-file={file}"]
    server.start()
    with Client(server.endpoint, user="root", password=PASSWORD, timeout=30) as client:
        client.user_change_password("root", "changed")

    def is_reported():
        flags = (f"--endpoints={server.endpoint}", "--user=root:changed", *PATIENT)
        findings = json.loads(own_stage.ctl("doctor", "-w", "json", *flags)[1])["findings"]
        return "join-login-refused" in [finding["code"] for finding in findings]

    eventually(is_reported)
    file.write_text("changed")
    eventually(lambda: not is_reported())
