"""Deleted objects come back by the steps of undelete.md, and are still there two minutes later.

The cases of a test share a control plane, and the two minutes after the last case.
"""

import contextlib
import time

import pytest

from etcdpy.client import prefix
from tests.kubernetes import undeleting as steps
from tests.kubernetes.node import Node, patiently
from tests.kubernetes.shop import Office, Shop

pytestmark = [pytest.mark.release, pytest.mark.timeout(1800)]
SETTLE_SECONDS = 120


class Plane:
    """Follows the page on a node, and remembers what it has brought back."""

    def __init__(self, node, api):
        self.node = node
        self.office = Office(api)
        self._restored = []

    @contextlib.contextmanager
    def stopped(self):
        self.office.work()
        self.node.paste(steps.STOP)
        yield
        self.node.paste(steps.START)
        self.office.wait_for_garbage_collector()

    def bring_back(self, shop, what, source="", check_source=""):
        with pytest.raises(AssertionError):
            shop.check()
        choice = steps.choice(what, source)
        self.node.paste(choice + steps.PREVIEW)
        self.office.work()
        self.node.paste(choice + steps.WRITE, answer="y")
        self._restored.append((shop, steps.choice(what, check_source or source)))

    def judge(self):
        """Check everything after the controller manager has worked for two minutes without a restart."""
        pid = self.node.pid("kube-controller-manager")
        time.sleep(SETTLE_SECONDS)
        assert self.node.pid("kube-controller-manager") == pid
        self.office.check()
        for shop, choice in self._restored:
            shop.check()
            output = self.node.paste(choice + steps.CHECK.replace("-n shop", f"-n {shop.name}"))
            assert "Nothing to create" in output


@pytest.mark.explore
def test_a_namespace_comes_back_five_times_in_five(candidate, tmp_path):
    with Node(tmp_path / "node1", candidate) as node, node.kubernetes() as api:
        plane = Plane(node, api)
        for number in range(5):
            shop = Shop(api, f"shop{number}")
            shop.delete("namespaces", shop.name)
            assert f"namespace/{shop.name}" in node.paste(steps.FIND)
            # This API server compacts as usual, so the history is gone at the final check.
            late = steps.from_late_snapshot(node, f"namespace/{shop.name}")
            with plane.stopped():
                plane.bring_back(shop, f"namespace/{shop.name}", check_source=late)
        plane.judge()


def test_encrypted_secrets_come_back_after_a_compaction_and_an_interruption(candidate, tmp_path):
    with Node(tmp_path / "node1", candidate) as node:
        node.turn_on_backup()
        with node.kubernetes(steps.NO_COMPACTION, steps.encryption_flag(node, "key1")) as api:
            plane = Plane(node, api)
            archived, saved = Shop(api, "archived"), Shop(api, "saved")
            assert node.client.get("/registry/secrets/saved/db0-0").value.startswith(b"k8s:enc:")
            node.paste(steps.SAVE_SNAPSHOT)
            for shop in (archived, saved):
                shop.delete("namespaces", shop.name)
            plane.office.work()
            node.client.compact(node.revision())
            assert "archived" not in node.paste(steps.FIND)
            assert "--from-backup" in node.paste(steps.choice("namespace/archived") + steps.PREVIEW, 1)
            assert "namespace/archived" in node.paste(steps.FIND_IN_BACKUP)
            with plane.stopped():
                output = node.paste(
                    steps.choice("namespace/archived", steps.FROM_BACKUP) + steps.WRITE,
                    5,
                    answer="y",
                    interrupt_if=lambda: node.client.get("/registry/configmaps/archived/cart0-0").value,
                )
                assert "before the controller manager starts" in output
                plane.bring_back(archived, "namespace/archived", steps.FROM_BACKUP)
                plane.bring_back(saved, "namespace/saved", steps.FROM_SNAPSHOT)
            plane.judge()


@pytest.mark.explore
def test_a_namespace_comes_back_on_etcd(reference, tmp_path):
    with Node(tmp_path / "node1", reference) as node, node.kubernetes(steps.NO_COMPACTION) as api:
        plane = Plane(node, api)
        saved, late, recent = Shop(api, "saved", 3), Shop(api, "late", 3), Shop(api, "recent")
        node.paste(steps.SAVE_SNAPSHOT)
        for shop in (saved, late):
            shop.delete("namespaces", shop.name)
        node.paste(steps.FIND)
        plane.office.work()
        node.client.compact(node.revision())
        source = steps.from_late_snapshot(node, "namespace/late")
        recent.delete("namespaces", "recent")
        assert "namespace/recent" in node.paste(steps.FIND)
        with plane.stopped():
            plane.bring_back(saved, "namespace/saved", steps.FROM_SNAPSHOT)
            plane.bring_back(late, "namespace/late", source)
            plane.bring_back(recent, "namespace/recent")
        plane.judge()


@pytest.mark.explore
def test_a_crd_and_a_deployment_come_back_with_their_dependents(candidate, tmp_path):
    with Node(tmp_path / "node1", candidate) as node, node.kubernetes(steps.NO_COMPACTION) as api:
        plane = Plane(node, api)
        custom, front = Shop(api, "custom", 3), Shop(api, "front", 1)
        crd = f"databases.{custom.group}"
        custom.wait_for_garbage_collector("databases", apiVersion=f"{custom.group}/v1", kind="Database")
        custom.delete("customresourcedefinitions", crd)
        front.delete("deployments", "web0", "Foreground")
        patiently(lambda: not custom.listed("persistentvolumeclaims"))
        found = node.paste(steps.FIND)
        assert crd in found
        assert "web0" in found
        with plane.stopped():
            plane.bring_back(custom, f"crd/{crd}")
            plane.bring_back(front, "deployment/web0 -n front")
        # An object without an owner and without dependents needs no stop.
        front.delete("configmaps", "cart0-0")
        plane.bring_back(front, "cm/cart0-0 -n front")
        plane.judge()


@pytest.mark.explore
def test_the_check_fails_after_writes_beside_the_controller_manager(candidate, tmp_path):
    with Node(tmp_path / "node1", candidate) as node, node.kubernetes(steps.NO_COMPACTION) as api:
        shop = Shop(api, "shop", 3)
        shop.check()
        stored = [one for one in node.client.get(prefix("/registry/")) if b"shop" in one.key.split(b"/")]
        shop.delete("namespaces", "shop")
        for one in stored:
            node.client.put(one.key, one.value)
        shop.wait_for_garbage_collector()
        patiently(shop.differences)
        with pytest.raises(AssertionError, match="objects of shop differ") as failure:
            shop.check()
        (tmp_path / "failure").write_text(str(failure.value))
