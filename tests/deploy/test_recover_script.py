"""deploy/restore/recover.py and its Jobs, with a fake kubectl. tests/node runs them on a real node."""

import contextlib
import itertools
import re
import shutil
import subprocess
import sys

import pytest

from deploy.restore.recover import Namespace, Stop, make_job, parse_arguments
from tests.commands.utl.lost_cluster import assert_one_cluster_at_most, cluster_of, lost  # noqa: F401 - a fixture
from tests.commands.utl.outages import digest_of_files, stored_keys
from tests.commands.utl.salvaging import DATABASE, append, copy, overwrite, put, replace_in, segment
from tests.deploy.fake_namespace import FakeNamespace, Interrupted, ended

pytestmark = pytest.mark.land

# ruff: noqa: F811


def directories(space):
    return [space.data_of(number) for number in range(len(space.objects["pvc"]))]


def test_job_imports_no_module_from_the_data_volume(tmp_path):
    (tmp_path / "shutil.py").write_text("raise SystemExit('the file in the volume has run')")
    job = make_job(FakeNamespace(tmp_path).set, "etcd-0", {"step": "inspect"})
    _, *arguments = job["spec"]["template"]["spec"]["containers"][0]["command"]
    done = subprocess.run([sys.executable, *arguments], cwd=tmp_path, env={}, capture_output=True, text=True)
    assert "KeyError: 'ETCD_DATA_DIR'" in done.stdout  # the first thing that it does after its imports


def recovered_keys(space):
    """Return the keys of the only pod that has data."""
    (data,) = filter(cluster_of, directories(space))
    return stored_keys(data / DATABASE)


def interrupt(space, is_last_request, *flags):
    """Return whether the script was interrupted."""
    space.interrupts = is_last_request
    try:
        space.recover(*flags)
    except Interrupted:
        return True
    finally:
        space.interrupts = lambda words: False
    return False


def nth_request(number, kinds):
    counter = itertools.count(1)
    return lambda words: words[0] in kinds and next(counter) == number


# A Job has run when its log is read.
SOME_REQUESTS = ("logs", "replace", "scale")
ALL_REQUESTS = (*SOME_REQUESTS, "create", "delete", "exec", "patch")


@pytest.mark.release
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("source", "kinds"),
    [
        ("volume", SOME_REQUESTS),
        *(
            pytest.param(source, ALL_REQUESTS, marks=pytest.mark.release)
            for source in ("volume", "revision", "snapshot")
        ),
    ],
)
def test_repetition_after_any_request_builds_one_cluster_and_keeps_the_old_data(
    tmp_path, lost, source, kinds
):
    flags, keys = {
        "volume": ([], lost.keys),
        "revision": ([f"--revision={lost.early_revision}"], lost.early_keys),
        "snapshot": ([f"--snapshot={lost.snapshot}"], lost.early_keys),
    }[source]
    for number in itertools.count(1):
        space = FakeNamespace(tmp_path / str(number), *lost.volumes[:2], backup_url=lost.archive)
        if not interrupt(space, nth_request(number, kinds), *flags):
            break
        assert_one_cluster_at_most(directories(space))
        with contextlib.suppress(Stop):  # the last request has finished the recovery
            space.recover(*flags)
        with pytest.raises(Stop, match="nothing was changed"):
            space.recover(*flags)
        assert len(space.objects["pods"]) == 3
        assert recovered_keys(space) == keys
        if number % 4 == 0 or kinds == ALL_REQUESTS:
            space.recover("--go-back")
            assert list(map(cluster_of, directories(space))) == [lost.cluster] * 2
        shutil.rmtree(space.root)
    assert number > 8


@pytest.mark.release
@pytest.mark.timeout(900)
@pytest.mark.parametrize("kinds", [("replace",), pytest.param(ALL_REQUESTS, marks=pytest.mark.release)])
def test_going_back_can_be_repeated_after_any_request(tmp_path, lost, kinds):
    for number in itertools.count(1):
        space = FakeNamespace(tmp_path / str(number), *lost.volumes, backup_url=lost.archive)
        space.recover(f"--revision={lost.early_revision}")
        was_interrupted = interrupt(space, nth_request(number, kinds), "--go-back")
        assert_one_cluster_at_most(directories(space))
        with contextlib.suppress(Stop):
            space.recover("--go-back")
        assert list(map(cluster_of, directories(space))) == [lost.cluster] * 3
        assert len(space.objects["pods"]) == 3
        if not was_interrupted:
            break
    assert number > 2


@pytest.mark.release
@pytest.mark.parametrize("survivor", [0, 2])
def test_the_only_volume_or_the_backup_is_taken_whichever_has_more(tmp_path, lost, capsys, survivor):
    volumes = [data if number == survivor else None for number, data in enumerate(lost.volumes)]
    space = FakeNamespace(tmp_path, *volumes, backup_url=lost.archive)
    space.recover()
    assert recovered_keys(space) == (lost.keys if survivor else lost.archived_keys)
    assert_one_cluster_at_most(directories(space))
    space.recover("--go-back")
    (flags,) = re.findall(r"no quorum. To serve it, pass (.*)\.", capsys.readouterr().out)
    assert cluster_of(space.data_of(survivor)) == lost.cluster
    assert_one_cluster_at_most(directories(space))
    space.recover(*flags.split())
    assert recovered_keys(space) == (lost.keys if survivor else lost.early_keys)


@pytest.mark.release
def test_without_claims_the_backup_is_taken_and_there_is_no_way_back(tmp_path, lost, capsys):
    space = FakeNamespace(tmp_path, backup_url=lost.archive, peer_url=lost.peer_url)
    space.recover()
    assert recovered_keys(space) == lost.archived_keys
    with pytest.raises(Stop, match="scale the StatefulSet up"):
        space.recover("--go-back")
    assert "no member has data of an earlier cluster" in capsys.readouterr().out
    assert recovered_keys(space) == lost.archived_keys


def test_volumes_that_disagree_need_a_choice(tmp_path, lost, capsys):
    rival = copy(lost.volumes[0], tmp_path / "rival")
    append(rival, [put(b"other", b"write")] * 5)
    space = FakeNamespace(tmp_path / "claims", rival, lost.volumes[1])
    with pytest.raises(Stop, match="--volume=POD"):
        space.recover()
    assert "etcd-0 would give up" in capsys.readouterr().out
    assert not list(space.root.rglob("*.before-*"))
    space.recover("--volume=etcd-1")
    assert recovered_keys(space) == lost.keys


@pytest.mark.release
def test_pod_beyond_the_initial_members_needs_the_config_map(tmp_path, lost):
    space = FakeNamespace(tmp_path, lost.volumes[0], None, None, lost.volumes[1])
    with pytest.raises(Stop, match="etcd-existing"):
        space.recover()
    space.objects["configmap"]["etcd-existing"] = {"data": {}}
    space.recover()
    assert len(space.objects["pods"]) == 4


@pytest.mark.parametrize("mistake", ["image", "no backup", "empty backup", "revision"])
def test_mistakes_are_found_while_the_pods_still_run(tmp_path, lost, mistake):
    urls = {"no backup": "none", "empty backup": tmp_path.as_uri()}
    space = FakeNamespace(tmp_path / "claims", *lost.volumes, backup_url=urls.get(mistake, lost.archive))
    space.scale(3)
    space.is_image_old = mistake == "image"
    reason = "too old" if mistake == "image" else "nothing was stopped or changed$"
    with pytest.raises(Stop, match=reason):
        space.recover("--revision=999" if mistake == "revision" else "--choose=backup")
    assert len(space.objects["pods"]) == 3


@pytest.mark.release
@pytest.mark.parametrize(
    ("status", "reason"),
    [
        ({"phase": "Pending"}, "no node is available.*has not started"),
        ({"phase": "Failed", "message": "evicted"}, "evicted"),
        (ended(137, "OOMKilled"), "OOMKilled"),
    ],
)
def test_job_that_fails_stops_the_script_with_its_reason(tmp_path, lost, capsys, status, reason):
    space = FakeNamespace(tmp_path, lost.volumes[1])
    space.job_status = status
    event = {"metadata": {"name": "a"}, "involvedObject": {"name": "job"}, "message": "no node is available"}
    space.objects["events"]["a"] = event
    with pytest.raises(Stop) as stop:
        space.recover()
    assert re.search(reason, capsys.readouterr().out + str(stop.value), re.DOTALL)
    space.job_status = None
    space.recover()


def test_nothing_is_moved_after_someone_has_started_the_pods(tmp_path, lost):
    space = FakeNamespace(tmp_path, *lost.volumes)
    before = digest_of_files(*directories(space))
    is_third_log = nth_request(3, ("logs",))
    space.interrupts = lambda words: is_third_log(words) and not space.scale(3)
    with pytest.raises(Stop, match="something has changed the StatefulSet"):
        space.recover()
    assert digest_of_files(*directories(space)) == before


def test_members_that_were_set_aside_name_the_script(tmp_path, lost):
    space = FakeNamespace(tmp_path, *lost.volumes[:2])
    assert interrupt(space, lambda words: "etcd-1-build-" in words[-1])
    assert (space.data_of(0) / "resume-command").read_text() == "python3 recover.py"


def test_failed_recovery_keeps_the_record_of_the_last_one(tmp_path, lost):
    space = FakeNamespace(tmp_path, lost.volumes[1], backup_url=lost.archive)
    space.recover("--choose=backup")
    with pytest.raises(Stop, match="nothing was stopped"):
        space.recover("--choose=backup", "--timeline=invalid")
    with pytest.raises(Stop, match="already finished"):
        space.recover("--choose=backup")


def recover_and_write(tmp_path, *volumes, **settings):
    """Return a namespace whose recovered member has a write, and that member's directory."""
    space = FakeNamespace(tmp_path, *volumes, **settings)
    space.recover()
    (data,) = filter(cluster_of, directories(space))
    append(data, [put(b"new", b"new")])
    space.scale(0)
    return space, data


@pytest.mark.release
def test_way_back_from_a_failed_recovery_is_to_the_cluster_that_it_found(tmp_path, lost):
    space, data = recover_and_write(tmp_path, lost.volumes[1], None)
    in_use = cluster_of(data)
    assert interrupt(space, lambda words: "-build-" in words[-1], f"--snapshot={lost.snapshot}")
    space.recover("--go-back")
    assert cluster_of(data) == in_use


@pytest.mark.release
def test_way_back_asks_if_two_earlier_clusters_have_writes(tmp_path, lost, capsys):
    space, _ = recover_and_write(tmp_path, *lost.volumes)
    space.recover(f"--snapshot={lost.snapshot}")
    with pytest.raises(Stop):
        space.recover("--go-back")
    assert "name one cluster" in capsys.readouterr().out


def test_snapshot_is_not_restored_again_after_the_pods_have_run(tmp_path, lost):
    space = FakeNamespace(tmp_path, lost.volumes[1])
    assert interrupt(space, lambda words: '"phase": "start"' in words[-1], f"--snapshot={lost.snapshot}")
    space.scale(3)
    space.scale(0)
    with pytest.raises(Stop, match="has already let pods run"):
        space.recover(f"--snapshot={lost.snapshot}")


@pytest.mark.release
def test_unknown_revision_of_a_recovered_volume_needs_a_bump(tmp_path, lost, capsys):
    space, data = recover_and_write(tmp_path, lost.volumes[1])
    overwrite(data / DATABASE, 0, bytes(8192))
    with pytest.raises(Stop):
        space.recover(f"--snapshot={lost.snapshot}")
    assert "Pass a --bump-revision" in capsys.readouterr().out
    space.recover(f"--snapshot={lost.snapshot}", "--bump-revision=5000000000")


@pytest.mark.release
def test_revisions_of_a_recovered_cluster_are_not_reused_after_its_only_volume_is_lost(
    tmp_path, lost, capsys
):
    space, data = recover_and_write(tmp_path, *lost.volumes)
    shutil.rmtree(data)
    space.recover()
    first, second = map(int, re.findall(r"new cluster, at revision (\d+)", capsys.readouterr().out))
    assert second > first + 1


@pytest.mark.release
def test_no_pod_starts_without_the_recovered_data(tmp_path, lost):
    space = FakeNamespace(tmp_path, lost.volumes[1], backup_url=lost.archive)
    assert interrupt(space, lambda words: '"phase": "start"' in words[-1])
    shutil.rmtree(space.data_of(0))
    space.recover()
    assert recovered_keys(space) == lost.archived_keys


@pytest.mark.release
def test_damaged_volume_is_not_taken_unless_it_is_named(tmp_path, lost):
    space = FakeNamespace(tmp_path, *lost.volumes[:2])
    overwrite(space.data_of(1) / DATABASE, 0, bytes(8192))
    with pytest.raises(Stop, match="pass --volume=etcd-1"):
        space.recover("--choose=volume")


@pytest.mark.release
def test_a_salvage_with_losses_moves_nothing_until_it_is_chosen(tmp_path, lost, capsys):
    space = FakeNamespace(tmp_path, *lost.volumes[:2])
    append(space.data_of(1), [put(b"damaged", b"damaged value"), put(b"last", b"last")])
    replace_in(segment(space.data_of(1)), b"damaged value", b"DAMAGED VALUE")
    with pytest.raises(Stop, match="pass --volume=etcd-1 --choose=volume"):
        space.recover("--volume=etcd-1")
    assert "writes whose keys are unknown" in capsys.readouterr().out
    assert not list(tmp_path.rglob("member.before-*"))
    space.recover("--volume=etcd-1", "--choose=volume")
    assert recovered_keys(space) == lost.keys | {b"last"}


@pytest.mark.release
def test_later_term_does_not_win_over_a_write_that_may_be_acknowledged(tmp_path, lost, capsys):
    """This is figure 8 of the Raft paper."""
    with_write = copy(lost.volumes[1], tmp_path / "with-write")
    later = copy(lost.volumes[2], tmp_path / "later")
    append(with_write, [put(b"maybe", b"maybe")])
    append(later, [b""], later_terms=1)
    space = FakeNamespace(tmp_path / "claims", later, with_write)
    with pytest.raises(Stop, match="--volume=POD"):
        space.recover()
    assert "etcd-1 would give up no write" in capsys.readouterr().out
    space.recover("--volume=etcd-1")
    assert b"maybe" in recovered_keys(space)


def test_claims_are_not_deleted_by_scaling_down(tmp_path):
    space = FakeNamespace(tmp_path, None)
    space.set["spec"]["persistentVolumeClaimRetentionPolicy"] = {"whenScaled": "Delete"}
    with pytest.raises(Stop, match="would delete the claims"):
        space.recover()
    assert space.set["spec"]["replicas"] == 3


def test_kubectl_gets_neither_a_kuberc_nor_the_terminal():
    report = "import os; print(os.environ['KUBERC'], os.path.samestat(os.fstat(0), os.stat(os.devnull)))"
    namespace = Namespace(parse_arguments(["-n", "etcd", "etcd"]))
    namespace.command = [sys.executable, "-c", report]
    assert namespace.run("delete", "jobs") == "off True\n"


@pytest.mark.parametrize(
    "flags",
    [
        "--time=",
        "--time=10m",
        "--time=2026-01-31T14:05:00",
        "--revision=0",
        "--index=1 --no-backup",
        "--index=1 --choose=volume",
        "--go-back --revision=1",
    ],
)
def test_bad_flags_are_refused(tmp_path, flags):
    with pytest.raises(SystemExit):
        FakeNamespace(tmp_path).recover(*flags.split())
