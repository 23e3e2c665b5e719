"""`etcdpyctl kube`, `history` and `rollback` on a server with Kubernetes' keys.

The tests play the controller manager on a simulated clock. tests/kubernetes has runs with the real one.
"""

import io
import json
import signal
import sys
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from etcdpy.commands.ctl.kube import controllers
from etcdpy.operations.backup import store_reader
from etcdpy.tools.history.keys import History
from etcdpy.tools.history.past_events import PastEvents
from etcdpy.tools.kube import live
from tests.commands.ctl import kube_scene
from tests.commands.ctl.kube_objects import (
    CLAIM,
    CRD,
    DEPLOYMENT,
    JOB,
    LEASE,
    REPLICA_SET,
    SECRET,
    SECRET_DATA,
    SERVICE,
    SETTINGS,
    SHOP,
    STATEFUL_SET,
    SYSTEM,
    VOLUME,
    WIDGET,
    Stored,
    message,
    service,
)
from tests.commands.ctl.kube_scene import BOTH_SERVERS, ETCDPY, RESTORED
from tests.operations.backup.rolling_back import QUICK
from tests.support.server import Server

pytestmark = pytest.mark.land

served = kube_scene.served
scene = kube_scene.scene


class Terminal(io.StringIO):
    def isatty(self):
        return True


@pytest.mark.release
@ETCDPY
def test_an_undelete_from_an_unconfirmed_history_is_no_success(scene, monkeypatch):
    scene.delete_shop()
    monkeypatch.setattr(PastEvents, "is_confirmed", property(lambda _: False, lambda *_: None), raising=False)
    for flag in ("--dry-run", "--yes"):
        assert "objects may be missing" in scene.refused(f"ns/shop {flag}")


@BOTH_SERVERS
def test_a_namespace_is_listed_and_returns_one_object_at_a_time(scene):
    neighbour = SETTINGS.but(path="shop2/settings")
    scene.store(neighbour)
    began = scene.delete_shop()
    before = scene.remove(neighbour)
    rows = scene.kube("deleted -wjson")["deletions"]
    assert [(row["revision"], sum(row["dependents"].values())) for row in rows] == [(before, 0), (began, 9)]
    assert scene.kube("deleted --limit=1 -wjson")["deletions"] == rows[:1]
    report = scene.kube("undelete ns shop --dry-run -wjson")
    assert (report["to_revision"], report["kinds"]) == (began - 1, {one.kind: 1 for one in RESTORED})
    assert "pass --yes" in scene.refused("ns/shop", 128)
    output = scene.paste(scene.kube("deleted -n shop"))
    assert ("Now start the controller manager" in output, "rollback" in output) == (True, False)
    revisions = [scene.client.get(scene.root + one.key.encode()).kv.mod_revision for one in RESTORED]
    assert (scene.has(*RESTORED), revisions) == (True, list(range(before + 1, scene.revision + 1)))
    scene.store(DEPLOYMENT.but(status={1: 2}))
    scene.clock.actions = [scene.renew]
    assert "Nothing to create" in scene.kube("undelete ns/shop")
    assert scene.kube("deleted -n shop -wjson")["deletions"][0]["state"] == "restored"


@pytest.mark.release
@BOTH_SERVERS
def test_a_snapshot_is_a_source(scene, tmp_path):
    scene.store(JOB)
    scene.remove(JOB)
    scene.ctl(f"snapshot save {tmp_path}/before")
    began = scene.delete_shop()
    scene.ctl(f"snapshot save {tmp_path}/after")
    scene.compact()
    line = f"ns/shop --yes --from-snapshot={tmp_path}"
    assert "No such file" in scene.refused(f"{line}/none")
    assert f"pass --deleted-at={began}" in scene.refused(f"{line}/after")
    assert "9 to create" in scene.kube(f"undelete {line}/after --deleted-at={began} --dry-run")
    scene.remove(SYSTEM)
    assert "no uid of kube-system confirms" in scene.refused(f"{line}/before")
    scene.store(SYSTEM.but(life=2))
    assert "the snapshot is of another cluster" in scene.refused(f"{line}/before")
    output = scene.kube(f"undelete {line}/before --allow-other-cluster")
    assert ("deleted on purpose" in output, "0 left out" in output, scene.has(*RESTORED)) == (True,) * 3


@pytest.mark.release
@ETCDPY
def test_the_backup_has_a_mark_before_a_compaction_and_a_base(scene):
    began = scene.delete_shop(midway=lambda: (scene.compact(), scene.ctl("backup now")))
    assert "only as terminating" in scene.refused("ns/shop --yes")
    scene.compact()
    assert "pass --from-backup or --from-snapshot" in scene.refused("ns/shop --yes")
    (row,) = scene.kube(f"deleted {scene.backup} --limit=1 --since=1h -wjson")["deletions"]
    assert (row["revision"], bool(row["time"]), sum(row["dependents"].values())) == (began, True, 9)
    assert "No deletions" in scene.kube(f"deleted {scene.backup} --since=2200-01-01T00:00:00Z")
    scene.paste(scene.ctl(f"history {scene.root.decode()}{SHOP.key} {scene.backup}"))
    assert scene.has(*RESTORED)


@pytest.mark.release
@ETCDPY
def test_the_backup_of_another_cluster_is_refused(scene, candidate, tmp_path):
    scene.delete_shop()
    with Server(candidate, tmp_path / "other", QUICK) as other:
        scene.endpoint = other.endpoint
        assert "not the history of this cluster" in scene.refused(f"ns/shop --yes {scene.backup}")


@ETCDPY
def test_a_standby_that_takes_over_the_expired_lease_prevents_the_writes(scene):
    scene.delete_shop()
    scene.clock.actions = [*[lambda: None] * 4, scene.renew]
    output = scene.refused("ns/shop --yes --controller-manager-stopped")
    assert "the controller manager is running: node-1" in output
    assert "Stop it on each control plane node" in output


@pytest.mark.release
@ETCDPY
def test_a_terminal_waits_for_the_stop_and_decides_again(scene, monkeypatch):
    scene.delete_shop()
    monkeypatch.setattr(sys, "stdin", Terminal("y\ny\n"))
    scene.clock.actions = [scene.renew, lambda: scene.store(service("a/b", "10.96.0.5")), scene.compact]
    output = scene.kube("undelete ns/shop --allow-missing-objects")
    assert (output.count("Make these changes?"), "Waiting until" in output) == (2, True)
    assert [one for one in RESTORED if not scene.has(one)] == [SERVICE]


@pytest.mark.release
@ETCDPY
def test_without_a_lease_the_user_confirms(scene, monkeypatch):
    scene.remove(LEASE, DEPLOYMENT, REPLICA_SET, WIDGET)
    assert "pass --controller-manager-stopped" in scene.refused("deploy/web -n shop --yes")
    scene.kube("undelete wd/db -n shop --yes --controller-manager-stopped")
    monkeypatch.setattr(sys, "stdin", Terminal("n\ny\n"))
    assert "Is it stopped" in scene.refused("deploy/web -n shop --yes")
    scene.kube("undelete deploy/web -n shop --yes")
    assert scene.has(*RESTORED)


@pytest.mark.release
@ETCDPY
def test_a_lone_object_returns_beside_the_controller_manager(scene):
    first = scene.remove(SECRET)
    scene.store(SECRET.but(life=2))
    output = scene.refused("secret/login -n shop --yes")
    assert ("its name is in use" in output, f"pass --deleted-at={first}" in output) == (True, True)
    scene.remove(SECRET)
    scene.clock.actions = [scene.renew]
    assert f"also deleted at revision {first}" in scene.kube("undelete secret/login -n shop --dry-run")
    scene.kube(f"undelete secret/login -n shop --yes --deleted-at={first}")
    assert scene.has(SECRET)


@pytest.mark.release
@ETCDPY
@pytest.mark.parametrize(("cause", "code"), [("running again", 1), ("interrupted.", 5)])
def test_a_second_run_finishes(scene, cause, code):
    def disturb(send):
        scene.renew() if code == 1 else scene.handlers[signal.SIGINT](signal.SIGINT, None)
        return send()

    scene.delete_shop()
    scene.on_write = [lambda send: send(), disturb]
    output = scene.kube("undelete ns/shop --yes", code)
    for text in (cause, "Restored: 2 of 9", "Finish it before the controller manager starts"):
        assert text in output
    scene.remove(SETTINGS)
    assert "1 object deleted again" in scene.paste(output)
    assert scene.has(*RESTORED)
    scene.remove(REPLICA_SET)
    assert "cleaned up 1 object" in scene.kube("undelete ns/shop")


@pytest.mark.release
@ETCDPY
@pytest.mark.parametrize(
    ("written", "code"), [(SHOP.but(status={1: "Active"}), 0), (SHOP.marked, 1), (SETTINGS.but(life=2), 1)]
)
def test_a_write_of_another_client_during_the_run_stays(scene, written, code):
    scene.delete_shop()
    scene.on_write = [lambda send: send(), lambda send: scene.store(written) and send()]
    scene.kube("undelete ns/shop --yes", code)
    assert scene.has(written, *RESTORED[2:])


@ETCDPY
def test_a_late_second_run_does_not_miss_a_replaced_endpoint_slice(scene, tmp_path):
    old_slice = SETTINGS.but(kind="EndpointSlice", owners=(SERVICE,))
    scene.store(old_slice)
    scene.ctl(f"snapshot save {tmp_path}/before")
    scene.remove(SERVICE, old_slice)
    scene.store(SERVICE)
    line = f"undelete svc/web -n shop --dry-run --from-snapshot={tmp_path}/before"
    assert "1 to create" in scene.kube(line)
    scene.compact()
    assert "Nothing to create" in scene.kube(line)


@pytest.mark.release
@ETCDPY
def test_dependents_are_found_in_other_namespaces(scene):
    grant = SETTINGS.but(path="other/grant", owners=(SHOP,))
    tenant = SETTINGS.but(kind="ClusterRole", path="tenant")
    elsewhere = grant, SECRET.but(path="other/token", owners=(grant,))
    owned = tenant, SHOP.but(path="owned", owners=(tenant,)), SETTINGS.but(path="owned/settings")
    scene.store(SHOP.but(path="other"), *elsewhere, *owned)
    for name, objects in {
        "ns/shop": (SHOP, *elsewhere),
        "clusterrole/tenant": owned,
        f"crd/{CRD.name}": (CRD, WIDGET, STATEFUL_SET, CLAIM),
    }.items():
        scene.remove(*objects)
        scene.kube(f"undelete {name} --yes")
        assert scene.has(*objects)


@ETCDPY
def test_what_is_left_out_is_named(scene):
    scene.store(SECRET.but(key_name="old"), JOB)
    scene.put({SETTINGS.key: SECRET.value[:-9], b"\xff/x": ""})
    scene.delete_shop()
    scene.remove(VOLUME, JOB)
    scene.store(SHOP.but(life=2), DEPLOYMENT.but(life=2), service("a/b", "10.96.0.5"))
    for flag in ("--dry-run", "--yes"):
        assert "--allow-missing-objects writes the others" in scene.refused(f"ns/shop {flag}")
    output = scene.kube("undelete ns/shop --yes --allow-missing-objects")
    for text in (
        "namespace/shop was made again",
        "configmap/settings -n shop: its value is malformed",
        "deployment/web -n shop: its name is in use",
        "job/migrate -n shop: an unfinished Job",
        "persistentvolume/disk: the volume was deleted, and its disk may be gone",
        "secret/login -n shop: no live Secret uses its encryption key aescbc:v1:old",
        "service/web -n shop: its address 10.96.0.5 is taken by service/b -n a",
        "Restored: 3 objects",
        "When you have dealt with what was left out",
        "--allow-missing-objects --yes",
    ):
        assert text in output
    report = scene.kube("undelete ns/shop --yes --allow-unreadable --allow-missing-objects -wjson")
    assert report["kinds"] == {"Secret": 1}
    assert "replaced" in scene.kube("deleted --all")


@ETCDPY
@pytest.mark.parametrize(
    ("spec", "seconds"), [({1: "", 2: 1}, 15), ({1: "node-1", 2: 2**31 - 1}, controllers.LEASE_S_MAX)]
)
def test_the_wait_after_a_released_or_endless_lease(scene, spec, seconds):
    scene.store(LEASE.but(spec=spec))
    scene.remove(DEPLOYMENT)
    quiet_s = int(controllers.QUIET_DURATIONS * seconds)
    scene.clock.actions = [lambda: setattr(scene.clock, "now", quiet_s), scene.renew]
    assert f"Checking for up to {quiet_s} s" in scene.kube("undelete deploy/web -n shop --yes")


@ETCDPY
def test_an_owner_of_encrypted_objects_needs_the_stop_and_names_them(scene):
    owner = WIDGET.but(path="shop/certificate")
    secret = SECRET.but(owners=(owner,), key_name="key")
    scene.store(owner, secret)
    scene.remove(SETTINGS, owner)
    line = "undelete wd/certificate -n shop --dry-run -wjson"
    assert not scene.kube(line)["needs_stop"]
    scene.remove(secret)
    report = scene.kube(line)
    assert (report["needs_stop"], report["possible_dependents"]) == (True, ["secret/login -n shop"])
    assert "gone too: secret/login -n shop" in report["notes"][0]
    assert not scene.kube("undelete cm/settings -n shop --dry-run -wjson")["needs_stop"]


@ETCDPY
def test_an_owner_in_an_aggregated_api_does_not_count_as_gone(scene):
    secret = SECRET.but(owners=(Stored("Tier", "gold", api_version="example.org/v3"),))
    local = Stored("APIService", "v3.example.org")
    scene.store(secret, local)
    scene.remove(secret)
    assert "its owner tier/gold is gone" in scene.refused("secret/login -n shop --yes")
    scene.store(local.but(spec={"service": {"name": "api"}}))
    assert "aggregated API cannot be checked" in scene.kube("undelete secret/login -n shop --yes")
    assert scene.has(secret)


@pytest.mark.release
@ETCDPY
@pytest.mark.parametrize("from_backup", [False, True])
def test_one_object_of_a_deleted_namespace_returns_with_dependents_that_went_first(scene, from_backup):
    began = scene.delete_shop()
    scene.store(SHOP.but(life=2))
    if from_backup:
        scene.client.compact(began)
        assert "dependents may be missing" in scene.refused("wd/db -n shop --yes")
        output = scene.kube("undelete wd/db -n shop --dry-run --allow-missing-objects")
        assert ("shop was terminating by then" in output, "must be stopped" in output) == (True, True)
    assert "It went with" in scene.kube(f"undelete wd/db -n shop --yes {scene.backup * from_backup}")
    assert scene.has(WIDGET, STATEFUL_SET, CLAIM)


@ETCDPY
def test_a_second_run_adds_dependents_that_were_made_while_the_crd_was_terminating(scene):
    newer = SECRET.but(path="shop/newer", owners=(STATEFUL_SET,))
    scene.store(CRD.marked)
    scene.store(newer)
    own = scene.remove(WIDGET)
    scene.remove(STATEFUL_SET, CLAIM, newer, CRD)
    scene.store(CRD.but(life=2))
    output = scene.kube("undelete wd/db -n shop --yes", code=1)
    assert (f"a second time with --deleted-at={own} " in output, "Now start" in output) == (True, False)
    assert "Now start" in scene.kube(f"undelete wd/db -n shop --yes --deleted-at={own}")
    assert scene.has(WIDGET, STATEFUL_SET, CLAIM, newer)


@pytest.mark.release
@ETCDPY
def test_a_second_run_adds_objects_that_went_before_their_namespace(scene):
    first, newer = scene.remove(SETTINGS), SECRET.but(path="shop/newer")
    scene.store(newer)
    began = scene.delete_shop(midway=lambda: scene.remove(newer))
    output = scene.kube(f"undelete ns/shop --dry-run --deleted-at={first}")
    assert (f"deleted later, at revision {began}." in output, "also deleted" in output) == (True, False)
    assert "deleted later" not in scene.kube("undelete ns/shop --yes")
    scene.kube(f"undelete ns/shop --yes --deleted-at={first}")
    assert scene.has(*RESTORED, newer)


@pytest.mark.release
@ETCDPY
@pytest.mark.parametrize("code", [0, 1])
def test_compactions_restart_the_scan_a_few_times(scene, monkeypatch, code):
    def compact_and_read(history, revision):
        if history.selection.is_prefix and revision >= deleted_at and compactions:
            compactions.pop()()
        return read(history, revision)

    deleted_at, read = scene.remove(SETTINGS), History.pairs
    compactions = [scene.compact] * (live.RESTARTS_MAX + code)
    monkeypatch.setattr(History, "pairs", compact_and_read)
    output = scene.kube("undelete cm/settings -n shop --yes", code)
    assert (compactions, scene.has(SETTINGS), "compacted" in output) == ([], not code, bool(code))


def test_reading_an_archive_releases_its_memory_map(monkeypatch):
    mapping, store = Mock(), Mock()
    store.revision = 2
    store.open_range.return_value = SimpleNamespace(read_all=lambda: [b""], has_more=False, count=1)
    monkeypatch.setattr(store_reader, "Mapping", lambda _path: mapping)
    reader = store_reader.StoreReader(store)
    for _ in range(3 * store_reader.MAPPED_RECORDS_MAX - 1):
        reader.read_previous(SimpleNamespace(key=b"key", mod_revision=2))
    assert mapping.release.call_count == 2


@ETCDPY
def test_history_leads_to_the_deletions_after_an_api_server_has_written_its_address(scene):
    scene.put({"masterleases/10.0.0.1": b"k8s\0" + message({1: {1: "v1", 2: "Endpoints"}, 2: {1: {5: ""}}})})
    output = scene.ctl(f"history {scene.root.decode()} --prefix --values")
    assert ("\\x" in output, "kube deleted" in output) == (False, True)


@pytest.mark.release
@ETCDPY
def test_refusals(scene):
    scene.store(SHOP.marked, SHOP.but(path="hidden", key_name="key"))
    scene.remove(SHOP.but(path="hidden"))
    for line, code, text in [
        ("ns/shop", 1, "it is still terminating"),
        ("ns/hidden", 1, "hides its deletion mark"),
        ("ns/typo", 1, "no deletion of namespace/typo"),
        ("ns/typo --deleted-at=999999", 1, "future revision"),
        ("gadget/x", 128, 'unknown kind "gadget"'),
        ("deploy/web", 128, "name it with -n"),
        ("shop", 128, "needs one KIND/NAME"),
        ("ns/shop --from-backup=a --from-snapshot=b", 128, "at the same time"),
    ]:
        assert text in scene.refused(line, code)
    assert "--since needs --from-backup" in scene.kube("deleted --since=1h", 128)
    assert "check --etcd-prefix" in scene.ctl("kube deleted")


@pytest.mark.release
@ETCDPY
def test_history_shows_metadata_and_leads_to_undelete(scene):
    as_json = {"kind": "Secret", "metadata": {"uid": "1"}, "data": {"password": SECRET_DATA}}
    scene.put({"secrets/other/login": json.dumps(as_json)})
    scene.delete_shop()
    root = scene.root.decode()
    output = scene.ctl(f"history {root} --prefix --values --diff --limit=0")
    for text in (f"Secret shop/login, uid {SECRET.uid}", "state: terminating", "owners: Deployment/web"):
        assert text in output
    assert "written by: kubectl-edit, helm" in output
    assert ("\\x" in output, "kube deleted" in output, "--revert" in output) == (False, True, False)
    report = scene.ctl(f"history {root}{SHOP.key} --values -wjson")
    assert "--revert" in report["revert_command"]
    assert (report["changes"][1]["object"]["terminating"], "value" in report["changes"][1]) == (True, True)
    scene.paste(output)
    assert scene.has(*RESTORED)


@ETCDPY
def test_rollback_creates_no_endangered_object_beside_the_controller_manager(scene):
    began = scene.delete_shop()
    command = f"rollback {scene.root.decode()}{SHOP.key} --revert={scene.revision}"
    for flag in ("--dry-run", "--yes"):
        scene.clock.actions = [scene.renew]
        assert "the controller manager is running" in scene.ctl(f"{command} {flag}", code=1)
        assert not scene.has(SHOP.marked)
    output = scene.ctl(f"{command} --yes")
    assert ("(1 terminating)" in output, "kube undelete" in output, scene.has(SHOP.marked)) == (True,) * 3
    assert "(4 with owners)" in scene.json(began - 1, "--yes")["problems"][0]["text"]
    assert scene.has(*RESTORED)
