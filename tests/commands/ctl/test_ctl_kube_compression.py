"""`etcdpyctl` with Kubernetes' compressed values, and with values that it cannot read."""

import tracemalloc

import pytest

from etcdpy.tools.kube.compression import EXPANDED_BYTES_MAX, expand
from etcdpy.tools.kube.documents import Malformed
from etcdpy.tools.kube.objects import read_generation, read_managers
from tests.commands.ctl import kube_scene
from tests.commands.ctl.kube_objects import (
    CLAIM,
    CRD,
    DEPLOYMENT,
    REPLICA_SET,
    SETTINGS,
    SHOP,
    STATEFUL_SET,
    VOLUME,
    WIDGET,
    bomb,
    compressed,
    damaged,
    deflate,
    frame,
)
from tests.commands.ctl.kube_scene import ERASABLE, ETCDPY, RETAIN, ROLE

pytestmark = pytest.mark.land

scene = kube_scene.scene
served = kube_scene.served

MAY_ERASE = "cannot be read, so a deletion may be about to erase a disk"


@pytest.mark.parametrize("encode", [compressed, lambda content: frame(content, algorithm=0)])
@pytest.mark.parametrize("stored", [CLAIM.marked, WIDGET])
def test_a_frame_reads_like_its_content(stored, encode):
    framed = stored.but(encode=encode)
    assert framed.read() == stored.read()
    assert read_managers(framed.value) == read_managers(stored.value)
    assert read_generation(framed.value) == read_generation(stored.value)


@pytest.mark.parametrize(
    "value",
    [
        b"\0k8s",
        frame(b"abc", algorithm=0) + b"d",
        frame(b"abc", algorithm=2),
        frame(b""),
        frame(b"\2" + deflate(b"abc")),
        frame(b"\4" + deflate(b"abc")),
        frame(b"\3" + deflate(b"abc")[:-1]),
        frame(b"\3" + deflate(b"abc") + b"d"),
        frame(b"\3\xff\xff"),
    ],
)
def test_a_frame_that_kubernetes_rejects_is_malformed(value):
    with pytest.raises(Malformed, match="compressed"):
        expand(value)


def test_the_limit_is_that_of_kubernetes():
    assert len(expand(compressed(bytes(1_507_328)))) == EXPANDED_BYTES_MAX
    with pytest.raises(Malformed, match="limit"):
        expand(compressed(bytes(EXPANDED_BYTES_MAX + 1)))


@pytest.mark.explore
@pytest.mark.parametrize("declared_size", [0, EXPANDED_BYTES_MAX, 1 << 30])
def test_a_huge_content_is_not_expanded(declared_size):
    value = bomb(declared_size)
    tracemalloc.start()
    try:
        with pytest.raises(Malformed):
            expand(value)
        assert tracemalloc.get_traced_memory()[1] < 10 * EXPANDED_BYTES_MAX
    finally:
        tracemalloc.stop()


@pytest.mark.release
@ETCDPY
def test_a_compressed_claim_gets_the_warning_about_its_disk(scene):
    scene.store(ERASABLE.but(encode=compressed), CLAIM.marked.but(encode=compressed))
    assert RETAIN in scene.kube("deleted")


@ETCDPY
def test_a_compressed_dependent_in_a_namespace_returns_with_its_cluster_scoped_owner(scene):
    dependent = SETTINGS.but(owners=(ROLE,), encode=compressed, spec={1: "text" * 100})
    assert ROLE.uid.encode() not in dependent.value
    scene.store(ROLE, dependent)
    scene.remove(ROLE)
    scene.remove(dependent)
    scene.kube("undelete clusterrole/web --yes")
    assert scene.has(ROLE, dependent)


@pytest.mark.release
@ETCDPY
@pytest.mark.parametrize("stored", [CLAIM, SHOP, STATEFUL_SET, WIDGET, CRD], ids=lambda stored: stored.kind)
def test_an_unreadable_object_that_holds_a_disk_gets_a_warning(scene, stored):
    scene.store(ERASABLE)
    assert "Warning" not in scene.kube("deleted")
    scene.store(stored.but(encode=damaged))
    output = scene.kube("deleted")
    assert f"(its compressed value is damaged) {MAY_ERASE}" in output
    assert "this list may lack deletions" in output
    scene.store(VOLUME)  # it has the policy Retain
    assert MAY_ERASE not in scene.kube("deleted")


@ETCDPY
@pytest.mark.parametrize("change", [{"encode": damaged}, {"key_name": "key"}])
def test_an_unreadable_volume_gets_a_warning_when_its_claim_is_gone(scene, change):
    scene.store(ERASABLE.but(**change))
    scene.remove(CLAIM)
    assert MAY_ERASE in scene.kube("deleted")
    assert "may have missed a deletion in progress" in scene.kube("undelete pvc/data -n shop --dry-run")


@pytest.mark.release
@ETCDPY
@pytest.mark.parametrize(("change", "code"), [({"encode": damaged}, 1), ({"key_name": "key"}, 0)])
def test_rollback_refuses_unreadable_objects_beside_the_controller_manager(scene, change, code):
    objects = [stored.but(**change) for stored in (DEPLOYMENT, REPLICA_SET, SETTINGS, CLAIM, STATEFUL_SET)]
    scene.renew()
    revision = scene.store(*objects)
    scene.remove(*objects)
    scene.clock.actions = [scene.renew]
    scene.text(revision, "--yes", code=code)
    assert ("the controller manager is running" in scene.errors) == bool(code)
    assert scene.has(*objects) != bool(code)


@pytest.mark.release
@ETCDPY
def test_each_command_names_an_unreadable_object(scene):
    unreadable = REPLICA_SET.but(encode=damaged)
    scene.store(unreadable)
    scene.remove(DEPLOYMENT)
    revision = scene.remove(unreadable)
    assert "are gone too: replicaset/web-1" in scene.kube("undelete deploy/web -n shop --dry-run")
    assert "its compressed value is damaged" in scene.refused("rs/web-1 -n shop")
    key = scene.root.decode() + unreadable.key
    assert "may be terminating or have owners" in scene.ctl(f"history {key}")
    assert "unreadable, which hides owners" in scene.ctl(f"rollback {key} --revert={revision} --dry-run")
    scene.store(DEPLOYMENT.but(encode=damaged))
    assert "unreadable" in {row["state"] for row in scene.kube("deleted -wjson")["deletions"]}
