"""`etcdpyctl kube` after mistakes that delete several objects, mark a claim, or overwrite an object."""

import re
import shlex

import pytest

from tests.commands.ctl import kube_scene
from tests.commands.ctl.kube_objects import (
    CLAIM,
    CRD,
    DEPLOYMENT,
    EVENT,
    JOB,
    POD,
    REPLICA_SET,
    SECRET,
    SERVICE,
    SETTINGS,
    SHOP,
    STATEFUL_SET,
    SYSTEM,
    VOLUME,
    compressed,
    damaged,
    volume,
)
from tests.commands.ctl.kube_scene import BOTH_SERVERS, ERASABLE, ETCDPY, RESTORED, RETAIN, ROLE

pytestmark = pytest.mark.land

scene = kube_scene.scene
served = kube_scene.served

RELEASE = {"meta.helm.sh/release-name": "web", "meta.helm.sh/release-namespace": "shop"}
INSTALLED = ROLE.but(metadata={12: [{1: name, 2: text} for name, text in RELEASE.items()]})


def follow(scene, output, flag, code=0):
    """Run the last suggested command that has a flag."""
    command = re.findall(rf"(?m)^  etcdpyctl (.*{flag}.*)$", output)[-1]
    return scene.run("--dial-timeout=30s", *shlex.split(command), "--yes", code=code)


def remove_each(scene, *objects):
    revisions = [scene.remove(stored) for stored in objects]
    return f"--revisions={revisions[0]}-{revisions[-1]}"


def save_and_compact(scene, directory):
    scene.ctl(f"snapshot save {directory}/after")
    scene.compact()
    return f"--from-snapshot={directory}/after"


def record(number, status, modified_at=1_700_000_000):
    labels = [{1: "status", 2: status}, {1: "modifiedAt", 2: str(modified_at)}]
    return SECRET.but(path=f"shop/sh.helm.release.v1.web.v{number}", metadata={11: labels})


@pytest.mark.release
@ETCDPY
@pytest.mark.parametrize("source", ["history", "backup", "snapshot"])
def test_each_row_of_a_span_returns_as_it_was_before_its_own_deletion(scene, source, tmp_path):
    scaled = REPLICA_SET.but(spec={1: 5})
    elsewhere = SETTINGS.but(path="kube-system/grant", owners=(ROLE,))
    scene.remove(SETTINGS)
    first = scene.remove(SECRET)
    scene.store(scaled, ROLE, elsewhere)
    if source == "backup":
        scene.ctl("backup now")
    scene.store(DEPLOYMENT.marked)
    scene.store(REPLICA_SET.marked)
    last = scene.remove(ROLE)
    remove_each(scene, POD, REPLICA_SET, DEPLOYMENT, elsewhere, SERVICE)
    flag = "" if source == "history" else save_and_compact(scene, tmp_path)
    line = f"undelete --revisions={first}-{last} {scene.backup if source == 'backup' else flag}"
    output = follow(scene, scene.kube(f"{line} --dry-run"), "--revisions")
    assert "Restored: 5 objects" in output
    assert scene.errors.count("Checking for") == 1
    assert scene.has(SECRET, DEPLOYMENT, scaled, ROLE, elsewhere)
    scene.remove(REPLICA_SET)
    assert "cleaned up 1 object" in scene.kube(line)


@pytest.mark.release
@ETCDPY
def test_the_list_leads_to_one_command_for_all_rows(scene):
    secrets = [SECRET.but(path=f"shop/login{number}") for number in range(4)]
    scene.store(ROLE, *secrets)
    span = remove_each(scene, ROLE, *secrets)
    assert "--revisions" not in scene.kube("deleted --limit=2")
    assert "-n hides 1 cluster-scoped row" in scene.kube("deleted -n shop")
    assert "-n leaves out cluster-scoped" in scene.kube(f"undelete {span} -n shop --dry-run")
    assert scene.kube(f"undelete {span} -n shop --dry-run -wjson")["kinds"] == {"Secret": 4}
    preview = follow(scene, scene.kube("deleted"), "--revisions")
    assert all(f"- {stored.read().place}\n" in preview for stored in (ROLE, *secrets))
    assert "must be stopped" not in preview
    assert not scene.has(ROLE)
    follow(scene, preview, "--revisions")
    assert scene.has(ROLE, *secrets)


@pytest.mark.release
@BOTH_SERVERS
def test_a_snapshot_from_the_middle_of_a_deletion_is_enough(scene, tmp_path):
    scene.remove(DEPLOYMENT)
    scene.store(SHOP.marked)
    source = save_and_compact(scene, tmp_path)
    scene.delete_shop()
    scene.compact()
    preview = follow(scene, scene.kube(f"deleted {source}"), "--revisions")
    scene.store(SYSTEM.but(life=2))
    follow(scene, preview, "--revisions", 1)
    assert "of another cluster" in scene.errors
    scene.store(SYSTEM)
    follow(scene, preview, "--revisions")
    assert scene.has(*RESTORED)


@ETCDPY
def test_a_late_snapshot_does_not_prove_that_a_namespace_is_complete(scene, tmp_path):
    remove_each(scene, DEPLOYMENT, REPLICA_SET)
    source = save_and_compact(scene, tmp_path)
    output = scene.kube(f"undelete ns/shop {source}")
    assert "Only names and uids were compared" in output
    assert f"kube deleted {source}" in output
    assert "deployment/web" in scene.kube(f"deleted {source}")


@pytest.mark.release
@ETCDPY
def test_an_omission_does_not_stop_the_other_rows(scene):
    pod = POD.but(owners=())
    twin = SERVICE.but(path="shop/a-twin")
    hidden = SHOP.but(path="hidden", key_name="key")
    scene.store(JOB, pod, SETTINGS.marked, hidden)
    scene.compact()
    first = scene.remove(SERVICE)
    scene.store(twin)
    remove_each(scene, JOB, pod, twin, SETTINGS, hidden, DEPLOYMENT, REPLICA_SET, SECRET)
    last = scene.store(DEPLOYMENT.but(life=2))
    report = scene.kube(f"undelete --revisions={first}-{last} --yes --allow-missing-objects -wjson")
    reasons = "name-taken unfinished-job bare-pod address-taken owner-missing mark-unknown mark-unknown"
    assert [omission["reason"] for omission in report["left_out"]] == reasons.split()
    assert scene.has(SECRET, SERVICE, DEPLOYMENT.but(life=2))


@ETCDPY
def test_of_a_name_that_was_deleted_twice_the_older_object_returns(scene):
    newer = DEPLOYMENT.but(life=2)
    dependent = REPLICA_SET.but(path="shop/web-2", owners=(newer,))
    first = scene.remove(DEPLOYMENT)
    scene.remove(REPLICA_SET)
    scene.store(newer, dependent)
    last = scene.remove(newer)
    scene.remove(dependent)
    output = scene.kube(f"undelete --revisions={first}-{last} --yes")
    assert re.search(f"deployment/web -n shop was deleted more than once.*--deleted-at={last}", output)
    assert "Restored: 2 objects" in output
    assert scene.has(DEPLOYMENT, REPLICA_SET)


@pytest.mark.release
@ETCDPY
def test_unusable_spans(scene, tmp_path):
    compacted = scene.remove(SECRET)
    scene.client.compact(compacted)
    routine = scene.remove(POD, EVENT)
    for line, code, text in [
        ("9-5", 128, "reversed; write --revisions=5-9"),
        *((span, 128, "must be FIRST-LAST") for span in ("", "0-5", "5-", "5..9")),
        ("5-9 ns/shop", 128, "takes no KIND/NAME"),
        ("5-9 --deleted-at=5", 128, "at the same time"),
        (f"{compacted}-{routine}", 1, "is compacted. Begin after it, or pass --from-backup"),
        (f"{routine}", 1, "no deletion began"),
        (f"{routine}-{routine + 1}", 1, f"it ends at revision {routine}"),
    ]:
        assert text in scene.refused(f"--revisions={line} --yes", code)
    source = save_and_compact(scene, tmp_path)
    assert "take an earlier snapshot" in scene.refused(f"--revisions={compacted} {source}")


@pytest.mark.release
@ETCDPY
@pytest.mark.parametrize("marked", [CLAIM, SHOP, STATEFUL_SET, CRD], ids=lambda stored: stored.kind)
def test_the_command_that_retains_an_endangered_disk_comes_first(scene, marked):
    scene.store(ERASABLE)
    assert RETAIN not in scene.kube("deleted")
    began = scene.store(marked.marked)
    scene.compact()
    for line in ("deleted", f"undelete {marked.read().place}", f"undelete --revisions={began}"):
        assert "wait" not in scene.kube(line, int(line != "deleted")).lower()
        assert scene.errors.splitlines()[1] == RETAIN
    assert RETAIN not in scene.kube("deleted -n sho")
    scene.store(VOLUME)
    assert RETAIN not in scene.kube("deleted")


@pytest.mark.release
@ETCDPY
@pytest.mark.parametrize("way", ["name", "span", "backup"])
def test_the_printed_revert_removes_the_mark_of_a_claim(scene, way):
    began = scene.store(CLAIM.marked)
    scene.store(CLAIM.marked.but(status={1: "Bound"}))
    line = f"--revisions={began} --dry-run" if way == "span" else "pvc/data -n shop"
    if way == "backup":
        scene.compact()
        assert "removing it needs --from-backup" in scene.refused(line)
        line += f" {scene.backup}"
    follow(scene, scene.refused(line), "--revert")
    assert scene.has(CLAIM)
    assert "--revert=" not in scene.kube(f"undelete {line}")
    scene.store(SHOP.marked, CLAIM.marked)
    assert "--revert=" not in scene.refused(line)


@pytest.mark.release
@ETCDPY
@pytest.mark.parametrize("from_snapshot", [False, True])
def test_the_printed_revert_undoes_an_overwrite(scene, from_snapshot, tmp_path):
    assert "--revert" not in scene.refused("deploy/web -n shop")
    scene.ctl(f"snapshot save {tmp_path}/before")
    changed = DEPLOYMENT.but(spec={1: 0}, metadata={7: 2})
    scene.store(changed)
    scene.store(changed.but(status={1: 2}))
    source = f"--from-snapshot={tmp_path}/before" * from_snapshot
    follow(scene, scene.kube(f"undelete deploy/web -n shop {source}", int(not from_snapshot)), "--revert")
    assert scene.has(DEPLOYMENT)


@pytest.mark.release
@ETCDPY
@pytest.mark.parametrize(
    ("records", "are_purged", "number"),
    [
        ([record(9, "superseded"), record(10, "uninstalling")], True, 10),
        ([record(9, "deployed"), record(10, "uninstalling")], True, 9),
        ([record(10, "uninstalled")], False, 10),
        ([record(10, "uninstalling").but(key_name="key")], True, 10),
    ],
    ids=["plain", "failed upgrade", "keep-history", "encrypted"],
)
def test_an_uninstalled_release_gets_its_rollback(scene, records, are_purged, number):
    scene.store(INSTALLED, *records, record(1, "uninstalled").but(path="shop/sh.helm.release.v1.old.v1"))
    line = f"undelete {remove_each(scene, INSTALLED, *records * are_purged)} --allow-unreadable"
    assert ("records of the release web" in scene.kube("undelete clusterrole/web --dry-run")) == are_purged
    assert re.findall("helm rollback .*", scene.kube(f"{line} --yes")) == [
        f"helm rollback web {number} -n shop"
    ]
    scene.store(record(11, "deployed"))
    assert scene.kube(f"{line} -wjson")["remedies"] == []


@pytest.mark.release
@ETCDPY
@pytest.mark.parametrize(
    ("writes", "number"),
    [
        (
            [record(1, "superseded"), record(3, "failed"), record(4, "uninstalled"), record(2, "superseded")],
            2,
        ),
        ([record(1, "superseded"), record(2, "uninstalled")], 2),
        ([record(10, "uninstalled", 1_700_000_009), record(9, "superseded")], 10),
        ([record(1, "superseded", 1_700_000_009), record(2, "uninstalled")], 1),
        ([record(1, "superseded"), record(2, "uninstalled").but(encode=damaged)], 2),
    ],
    ids=["failed upgrades", "good upgrade", "migrated", "failed and migrated", "unreadable"],
)
def test_the_rollback_after_keep_history_names_the_revision_that_was_deployed(scene, writes, number):
    installed = INSTALLED.but(encode=compressed)
    for stored in (installed, *writes):
        scene.store(stored)
    output = scene.kube(f"undelete {remove_each(scene, installed)} --dry-run")
    assert re.findall("helm rollback .*", output) == [f"helm rollback web {number} -n shop"]


@ETCDPY
def test_the_rollback_keeps_a_release_that_was_installed_again(scene):
    records = record(9, "deployed"), record(10, "uninstalling")
    scene.store(*records)
    span = remove_each(scene, *records)
    scene.store(record(1, "deployed"))
    output = scene.kube(f"undelete {span} --dry-run")
    assert "helm rollback web 1 -n shop" in output
    assert "deletes what only revision 10 has, even a PVC" in output


@ETCDPY
def test_a_disk_that_has_outlived_its_claim_can_still_be_retained(scene):
    scene.store(ERASABLE)
    scene.remove(CLAIM)
    assert RETAIN in scene.kube("deleted -n shop")
    assert RETAIN not in scene.kube("deleted -n other")
    scene.store(CLAIM.but(life=2, spec={}))
    assert RETAIN in scene.kube("deleted")


@ETCDPY
def test_a_volume_gets_its_old_policy_back_only_when_its_claim_is_safe(scene):
    scene.store(ERASABLE)
    first = scene.store(CLAIM.marked)
    last = scene.store(ERASABLE.marked)
    scene.store(volume(CLAIM, "Retain", "Bound").marked)
    assert "--revert=" not in scene.refused("pv/disk")
    output = scene.refused(f"--revisions={first}-{last} --dry-run")
    follow(scene, output, "--revert")
    assert "--revert=" in scene.refused(f"--revisions={first}-{last} --dry-run")
    follow(scene, output, "/disk", 1)
    follow(scene, scene.errors, "--revert")
    assert scene.has(CLAIM, ERASABLE)


@ETCDPY
def test_an_encrypted_claim_can_be_kept(scene):
    claim = CLAIM.but(key_name="key")
    scene.store(claim, ERASABLE)
    scene.store(claim.marked)
    assert re.search("kubectl get pvc -A .*kubectl patch pv", scene.kube("deleted"))
    follow(scene, scene.refused("pvc/data -n shop"), "--revert")
    assert scene.has(claim)
    scene.store(SHOP.marked)
    assert RETAIN in scene.kube("deleted")


@ETCDPY
def test_a_span_says_what_encryption_hides(scene):
    claim = CLAIM.but(key_name="key")
    secret = SECRET.but(key_name="key")
    scene.store(claim, secret)
    began = scene.store(claim.marked)
    span = remove_each(scene, claim, secret)
    output = scene.kube(f"undelete {span} --allow-unreadable --allow-missing-objects --yes")
    assert "Restored: 1 object" in output
    assert "Encryption hides whether secret/login" in output
    output = scene.kube(f"undelete pvc/data -n shop --deleted-at={began} --yes")
    assert "may have lost its disk" in output
    assert scene.has(claim)
