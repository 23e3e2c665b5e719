"""Remedies are carried out as doctor prints them, and no acknowledged write is lost."""

import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from etcdpy.client import Client, rpcs
from etcdpy.operations.doctor.rules.remedies import RECOVER
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.testing.cluster import MemberFailed
from etcdpy.testing.ports import free_ports
from tests.operations.doctor.stage import IMPATIENT, QUOTA, change_auth_revision, finding, wait_for
from tests.support.application import Application
from tests.support.console import PASSWORD, enable_auth
from tests.support.waiting import eventually

pytestmark = pytest.mark.release


class Patient:
    """A cluster with the writes that it has acknowledged."""

    def __init__(self, stage, *flags, size=3):
        self.stage, self.cluster = stage, stage.cluster(*flags, kinds=[stage.kind] * size)
        self.first = self.cluster.members[0]
        self.client = stage.client(self.first)
        self.written = {}
        self.write()

    def write(self, member=None):
        key = f"written/{len(self.written)}"
        with Client((member or self.first).endpoint, timeout=5) as client:
            eventually(lambda: client.put(key, key * 5))
        self.written[key.encode()] = key.encode() * 5

    def examine(self, expected, *flags):
        return wait_for(self.stage, [self.first.endpoint, *flags], set(expected.split()))

    def follow(self, report, code):
        """Run the command of a remedy. It is repeated while a new member makes the cluster `unhealthy`."""
        program, *arguments = shlex.split(finding(report, code)["command"])
        assert program == "etcdpyctl"
        eventually(lambda: self.stage.ctl(*arguments)[0] == 0)

    def check_cured(self, left=""):
        self.examine(left, "--hash")
        self.write()
        for member in self.cluster.running():
            with Client(member.endpoint, timeout=30) as client:
                assert {key: client.get(key).value for key in self.written} == self.written

    def raise_alarm(self, kind, member):
        request = pb.AlarmRequest(action="ACTIVATE", memberID=self.cluster.id_of(member), alarm=kind)
        self.client.call(rpcs.ALARM, request)

    def replace(self, member, survivor):
        """Stop a member, move its data directory away, and start it with --join."""
        self.cluster.kill(member)
        directory = self.cluster.directory / member.name
        shutil.move(directory, f"{directory}.old")
        self.cluster.own_flags[member.name] = [f"--join={survivor.url}"]
        self.cluster.launch(member)


def test_commands_for_members_and_alarms(own_stage):
    patient = Patient(own_stage)
    cluster = patient.cluster
    for is_learner, expected in ((True, "learner"), (False, "unstarted-member even-size")):
        url = f"http://127.0.0.1:{free_ports(1)[0]}"
        eventually(lambda: patient.client.member_add([url], learner=is_learner))  # noqa: B023
        patient.write()
        patient.follow(patient.examine(expected), expected.split()[0])
        patient.check_cured()

    patient.raise_alarm(pb.NOSPACE, patient.first)
    patient.follow(patient.examine("alarm-nospace"), "alarm-nospace")
    patient.check_cured()

    moved = cluster.members[2]
    moved.peer_port = free_ports(1)[0]
    cluster.restart(moved)
    patient.write(moved)
    patient.follow(patient.examine("wrong-peer-url"), "wrong-peer-url")
    patient.check_cured()


def test_a_peer_url_that_leads_to_another_server(stage):
    patient = Patient(stage)
    third, stranger = patient.cluster.members[2], stage.server()
    request = pb.MemberUpdateRequest(
        ID=patient.cluster.id_of(third), peerURLs=[f"http://{stranger.endpoint}"]
    )
    patient.client.call(rpcs.MEMBER_UPDATE, request)
    patient.cluster.restart(third)
    patient.follow(patient.examine("wrong-peer-url"), "wrong-peer-url")
    patient.check_cured()


def test_a_learner_is_promoted(stage):
    patient = Patient(stage, size=2)
    patient.cluster.join(patient.cluster.new_member("late", stage.kind), learner=True)
    eventually(lambda: "promote" in finding(patient.examine("learner even-size"), "learner")["command"])
    patient.follow(patient.examine("learner even-size"), "learner")
    patient.check_cured()


def test_all_fragmented_members_are_defragmented(stage):
    patient = Patient(stage, QUOTA, *(["--auto-maintenance=false"] if "etcdpy" in stage.kind.name else []))
    for _ in range(30):
        patient.client.put("key", bytes(100_000))

    def commit():
        for member in patient.cluster.members:
            stage.client(member).call(rpcs.HASH, pb.HashRequest())

    commit()
    patient.client.compact(patient.client.status().header.revision, physical=True)

    def are_all_fragmented():  # etcd frees pages with later commits
        patient.write()
        commit()
        return [one["code"] for one in stage.doctor(patient.first.endpoint)["findings"]].count(
            "fragmented"
        ) == 3

    eventually(are_all_fragmented)
    report = patient.examine("fragmented")
    patient.follow({"findings": [one for one in report["findings"] if "command" in one][:1]}, "fragmented")
    patient.check_cured()


def test_a_command_reaches_the_cluster_with_the_login_of_the_examination(stage, monkeypatch):
    patient = Patient(stage, size=1)
    enable_auth(patient.client)
    root = stage.client(patient.first, user="root", password=PASSWORD)
    root.member_add([f"http://127.0.0.1:{free_ports(1)[0]}"], learner=True)
    monkeypatch.setenv("ETCDCTL_PASSWORD", PASSWORD)
    patient.follow(patient.examine("learner", "--user=root"), "learner")
    patient.examine("", "--user=root")
    assert {key: root.get(key).value for key in patient.written} == patient.written


def test_a_corrupt_member_is_replaced(own_stage):
    patient = Patient(own_stage)
    wrong = patient.cluster.members[2]
    patient.cluster.wait_for_revision(2)
    application = own_stage.stack.enter_context(Application(patient.cluster.endpoints))
    patient.cluster.change_value(wrong, b"written/0" * 5, b"changed/0" * 5)
    patient.raise_alarm(pb.CORRUPT, wrong)
    report = patient.examine("alarm-corrupt outvoted-member")
    patient.cluster.move_leader(patient.first)
    patient.replace(wrong, patient.first)
    patient.examine("alarm-corrupt", "--hash")
    patient.follow(report, "alarm-corrupt")
    patient.check_cured()
    application.check()


def run_on(directory, command):
    """Run a remedy's command of etcdpyutl for a data directory, which is also its only source."""
    values = {"SOURCE...": directory, "--data-dir=DIR": f"--data-dir={directory}"}
    words = [values.get(word, word) for word in command.split()]
    subprocess.run([Path(sys.executable).with_name("etcdpyutl"), *words], check=True, timeout=60)


def test_a_lost_majority_is_recovered(own_stage):
    patient = Patient(own_stage)
    cluster = patient.cluster
    directory = cluster.directory / patient.first.name
    with Application(cluster.endpoints) as application:
        patient.write()
        cluster.stop_member(patient.first)
        application.write()  # the survivor misses these revisions
        application.write()
        cluster.kill_all()
        patient.examine("closed-port", *IMPATIENT)
        recover, set_aside = re.findall(r"`etcdpyutl (.+?)`", RECOVER)
        run_on(directory, recover)
        cluster.start_member(patient.first)
        for member in cluster.members[1:]:
            run_on(cluster.directory / member.name, set_aside)
            cluster.own_flags[member.name] = [f"--join={patient.first.url}"]
            cluster.launch(member)
        for member in cluster.members:
            cluster.wait_ready(member)
        patient.check_cured("left-out-writes")
        application.check()


def test_a_member_with_another_auth_revision_is_replaced(own_stage):
    patient = Patient(own_stage)
    with Application(patient.cluster.endpoints) as application:
        change_auth_revision(patient.cluster, patient.cluster.members[2])
        patient.examine("different-users", "--hash")
        patient.replace(patient.cluster.members[2], patient.first)
        patient.check_cured()
        application.check()


def test_a_member_that_has_replayed_a_refused_learner_is_replaced(own_stage):
    patient = Patient(own_stage, "--strict-reconfig-check=false")
    cluster, (*right, wrong) = patient.cluster, patient.cluster.members
    with Application(cluster.endpoints) as application:
        for member in right:
            cluster.restart(member, "--max-learners=0")
        own_stage.client(wrong).member_add([f"http://127.0.0.1:{free_ports(1)[0]}"], learner=True)
        for member in right:
            patient.write(member)
            cluster.restart(member, "--max-learners=1")
        # The new member replays that entry with the limit of today.
        patient.replace(wrong, patient.first)
        with pytest.raises(MemberFailed, match="disagree about the members") as refused:
            cluster.wait_ready(wrong)
        remedy = str(refused.value).rpartition("disagree about the members")[2]
        for member in right:
            cluster.restart(member, *re.findall(r"--snapshot-[\w-]+=1", remedy))
        shutil.rmtree(cluster.directory / f"{wrong.name}.old")
        patient.replace(wrong, patient.first)
        cluster.wait_ready(wrong)
        patient.check_cured()
        application.check()


def test_a_split_cluster_is_united_with_the_writes_of_both_sides(own_stage):
    patient = Patient(own_stage)
    cluster, forced = patient.cluster, patient.cluster.members[2]
    application = own_stage.stack.enter_context(Application(cluster.endpoints[:2]))
    cluster.restart(forced, "--force-new-cluster", f"--listen-peer-urls=http://127.0.0.1:{free_ports(1)[0]}")
    patient.write(forced)
    patient.write()
    patient.examine("split-cluster force-flag")
    for key in patient.written:
        if patient.client.get(key).value is None:
            patient.client.put(key, own_stage.client(forced).get(key).value)
    patient.replace(forced, patient.first)
    patient.check_cured()
    application.check()
