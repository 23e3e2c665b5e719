"""The decisions of deploy/restore/recover.py, and its interruptions. tests/node runs it on a real node."""

import contextlib
import itertools
import re
import shutil

import pytest

from deploy.restore.recover import REVISION_MARGIN, Stop
from tests.deploy.fake_namespace import FakeNamespace, Interrupted, ended


def interrupt_in(phase, space, *flags):
    space.interrupted_phase = phase
    with pytest.raises(Interrupted):
        space.recover(*flags)
    space.interrupted_phase = ""


@pytest.mark.parametrize(("count", "flags"), [(3, []), (2, ["--revision=9"]), (0, [])])
def test_repetition_after_any_request_builds_one_cluster_and_keeps_the_old_data(tmp_path, count, flags):
    for requests in itertools.count(1):
        space = FakeNamespace(tmp_path / str(requests), *[{}] * count)
        space.requests_left = requests
        with contextlib.suppress(Interrupted):
            space.recover(*flags)
            break
        with contextlib.suppress(Stop):  # the last request has finished the recovery
            space.recover(*flags)
        with pytest.raises(Stop, match="nothing was changed"):
            space.recover(*flags)
        assert len(space.builds) == 1
        assert len(space.objects["pods"]) == 3
        assert space.clusters() == ["new"] * max(count, 1)
        assert space.clusters("**/*.before-*/**/*.wal") == ["old"] * count
    assert requests > 30


def test_highest_term_and_then_index_is_taken_with_a_revision_above_all(tmp_path):
    unused = {"term": 9, "cluster_id": "other", "has_data": False}
    space = FakeNamespace(
        tmp_path, {"index": 99, "revision_max": 80}, {"term": 3}, {"term": 3, "index": 51}, unused
    )
    space.recover()
    (command,) = space.builds
    assert command[2:4] == [f"{tmp_path}/data-etcd-2/data", "file:///backup"]
    assert "--initial-advertise-peer-urls=https://etcd-2.etcd.etcd.svc:2380" in command
    assert f"--bump-revision={REVISION_MARGIN + 50}" in command


@pytest.mark.parametrize(
    ("facts", "reason"),
    [
        ({"condition": "damaged", "has_data": False}, "etcd-1 is damaged"),
        ({"cluster_id": "other"}, "cluster_id"),
        ({"history_id": None}, "history_id"),
        ({"members": ["2"], "term": 3}, "members"),
        ({"has_disagreement": True}, "its data differs"),
        ({"entry": "other"}, "entries that etcd-0 lacks"),
        ({"term": 1, "index": 60, "committed": 60}, "entries that etcd-0 lacks"),
    ],
)
def test_doubt_needs_a_choice(tmp_path, facts, reason):
    space = FakeNamespace(tmp_path, {}, facts)
    with pytest.raises(Stop, match=reason):
        space.recover()
    assert not list(tmp_path.rglob("*.before-*"))
    space.recover("--volume=etcd-1")
    assert "--name=etcd-1" in space.builds[0]


@pytest.mark.parametrize("chosen", ["etcd-0", "etcd-1"])
def test_unknown_revision_of_another_cluster_needs_a_bump(tmp_path, chosen):
    space = FakeNamespace(tmp_path, {}, {"condition": "damaged", "cluster_id": "other", "revision_max": None})
    with pytest.raises(Stop, match="revision of etcd-1 is unknown"):
        space.recover(f"--volume={chosen}")
    space.recover(f"--volume={chosen}", "--bump-revision=7")
    assert "--bump-revision=7" in space.builds[0]


def test_fenced_volume_without_its_successor_needs_a_bump(tmp_path):
    space = FakeNamespace(tmp_path, {})
    (tmp_path / "data-etcd-0/data/member/wal/fenced").touch()
    with pytest.raises(Stop, match="etcd-0 is fenced"):
        space.recover()
    space.recover("--bump-revision=7")


def test_pod_beyond_the_initial_members_needs_the_config_map(tmp_path):
    space = FakeNamespace(tmp_path, {}, {}, {}, {"term": 3})
    with pytest.raises(Stop, match="etcd-existing"):
        space.recover()
    space.objects["configmap"]["etcd-existing"] = {"data": {}}
    space.recover()
    assert len(space.objects["pods"]) == 4


@pytest.mark.parametrize(
    ("status", "reason"),
    [
        ({"phase": "Pending"}, "no node is available.*has not started"),
        ({"phase": "Failed", "message": "evicted"}, "evicted"),
        (ended(137, "OOMKilled"), "OOMKilled"),
    ],
)
def test_job_that_fails_stops_the_script_with_its_reason(tmp_path, capsys, status, reason):
    space = FakeNamespace(tmp_path, {}, {})
    interrupt_in("set-aside", space)
    space.job_status = status
    event = {"metadata": {"name": "a"}, "involvedObject": {"name": "job"}, "message": "no node is available"}
    space.objects["events"]["a"] = event
    with pytest.raises(Stop) as stop:
        space.recover()
    assert re.search(reason, capsys.readouterr().out + str(stop.value), re.DOTALL)
    assert not space.objects["pods"]
    space.job_status = None
    space.recover()


def test_flags_may_change_only_while_no_data_has(tmp_path):
    space = FakeNamespace(tmp_path, {}, {})
    with pytest.raises(Stop, match=r"changed no data.*scale the StatefulSet up"):
        space.recover("--timeline=invalid")
    interrupt_in("set-aside", space, "--revision=9")
    with pytest.raises(Stop, match="Repeat it with --revision=9"):
        space.recover()


@pytest.mark.parametrize("phase", ["build", "set-aside"])
def test_plan_is_void_after_the_pods_have_run(tmp_path, phase):
    space = FakeNamespace(tmp_path, {}, {})
    interrupt_in(phase, space)
    space.scale(3)
    with pytest.raises(Stop, match="may have new writes"):
        space.recover()
    assert bool(space.objects["pods"]) == (phase == "build")


def test_data_that_was_set_aside_returns_if_the_recovered_disk_is_wiped(tmp_path):
    space = FakeNamespace(tmp_path, {}, {})
    interrupt_in("start", space)
    shutil.rmtree(tmp_path / "data-etcd-0/data")
    with pytest.raises(Stop, match="has lost the recovered data"):
        space.recover()
    space.objects["configmap"].clear()
    with pytest.raises(Stop, match=r"(?s)set the data of etcd-1 aside.*stay stopped$"):
        space.recover()
    space.recover("--volume=etcd-1")
    assert "data-etcd-1/data.before-" in space.builds[-1][2]


def test_failed_recovery_keeps_the_record_of_the_last_one(tmp_path):
    space = FakeNamespace(tmp_path, {})
    flags = ["--time=2026-01-31T14:05:00.5+01:00", "--timeline=a"]
    space.recover(*flags)
    assert "--choose=file:///backup" in space.builds[0]
    with pytest.raises(Stop, match="built nothing"):
        space.recover("--choose=backup", "--timeline=invalid")
    with pytest.raises(Stop, match="already finished"):
        space.recover(*flags)


@pytest.mark.parametrize("phase", ["set-aside", "start"])
def test_no_pod_starts_without_the_recovered_volume(tmp_path, phase):
    space = FakeNamespace(tmp_path, {}, {})
    interrupt_in(phase, space)
    del space.objects["pvc"]["data-etcd-0"]
    with pytest.raises(Stop, match="was deleted"):
        space.recover()


def test_claims_are_not_deleted_by_scaling_down(tmp_path):
    space = FakeNamespace(tmp_path, {})
    space.set["spec"]["persistentVolumeClaimRetentionPolicy"] = {"whenScaled": "Delete"}
    with pytest.raises(Stop, match="would delete the claims"):
        space.recover()
    assert space.set["spec"]["replicas"] == 3


@pytest.mark.parametrize(
    "flags",
    [
        "--time=",
        "--time=10m",
        "--time=2026-01-31T14:05:00",
        "--revision=0",
        "--index=1 --no-backup",
        "--index=1 --choose=volume",
    ],
)
def test_bad_flags_are_refused(tmp_path, flags):
    with pytest.raises(SystemExit):
        FakeNamespace(tmp_path).recover(*flags.split())
