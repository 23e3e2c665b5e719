"""What `kube undelete` refuses or leaves out in a real cluster, and what undelete.md advises then."""

import re
import shutil

import pytest

from tests.kubernetes import undeleting as steps
from tests.kubernetes.node import PAGE, Node, patiently
from tests.kubernetes.shop import SECRET, Namespace, Shop

pytestmark = [pytest.mark.explore, pytest.mark.timeout(1200)]
WRITE_UNASKED = steps.WRITE.rstrip() + " --yes"


def check_message(output, message, subject):
    """Check that a line has the subject with this message."""
    assert any(message in line and subject in line for line in output.splitlines()), output
    assert SECRET not in output


def test_refusals_and_omissions_name_their_cause(candidate, tmp_path):
    def refused(what, source=""):
        return node.paste(steps.choice(what, source) + WRITE_UNASKED, 1)

    with Node(tmp_path / "other", candidate) as other, other.kubernetes() as api:
        Namespace(api, "shop")
        other.paste(steps.SAVE_SNAPSHOT)
    with Node(tmp_path / "node1", candidate) as node, node.kubernetes(steps.NO_COMPACTION) as api:
        shutil.copy(other.root / "snapshot.db", node.root)
        shop, office = Shop(api, "shop", 1), Namespace(api, "office")
        address = shop.listed("services")["cart0"]["spec"]["clusterIP"]
        shop.create("configmaps", "held", metadata={"finalizers": ["example.com/hold"]})
        node.paste("kubectl delete namespace shop --wait=false")
        check_message(refused("namespace/shop"), "still terminating", "namespace/shop")
        shop.send("configmaps", "/held", {"metadata": {"finalizers": None}})
        patiently(lambda: "shop" not in shop.listed("namespaces"))

        output = node.paste(steps.choice("namepsace/shop") + WRITE_UNASKED, 128)
        check_message(output, "unknown kind", "namepsace")
        check_message(refused("deployment/web0 -n shop"), "is gone", "namespace/shop")
        check_message(
            refused("ns/shop", steps.FROM_SNAPSHOT), "snapshot is of another cluster", "kube-system"
        )
        output = refused("namespace/shop")
        check_message(output, "controller manager is running", "Lease")
        assert node.moved(steps.STOP) in node.moved(output)
        assert "shop" not in shop.listed("namespaces")

        office.create("services", "new", spec={"clusterIP": address, "ports": [{"port": 80}]})
        office.delete("persistentvolumes", "shop-0-0")
        secret = Namespace(api, "shop").create("secrets", "db0-0")
        node.paste(steps.STOP)
        output = refused("namespace/shop")
        check_message(output, "name is in use", "secret/db0-0")
        check_message(output, "is taken by", address)
        check_message(output, "volume was deleted", "shop-0-0")
        node.paste(steps.choice("namespace/shop") + WRITE_UNASKED + " --allow-missing-objects")
        assert shop.send("secrets", "/db0-0") == secret
        assert "cart0" not in shop.listed("services")

        office.delete("services", "new")
        shop.delete("secrets", "db0-0")
        for what in ("pv/shop-0-0", "namespace/shop"):
            node.paste(steps.choice(what) + WRITE_UNASKED)
        node.paste(steps.START)
        office.wait_for_garbage_collector()
        patiently(shop.check_working)
        made_again = {"shop", "default", "kube-root-ca.crt"}
        assert {name for _, name in shop.differences()} - made_again == {"held"}


def test_a_secret_with_a_retired_key_is_refused_because_it_breaks_the_list(candidate, tmp_path):
    with Node(tmp_path / "node1", candidate) as node:
        with node.kubernetes(steps.encryption_flag(node, "old")) as api:
            shop = Namespace(api, "shop")
            shop.create("secrets", "lost", stringData={"password": SECRET})
            shop.delete("secrets", "lost")
        with node.kubernetes(steps.encryption_flag(node, "new")) as shop.api:
            shop.create("secrets", "live")
            undelete = steps.choice("secret/lost -n shop") + WRITE_UNASKED
            check_message(node.paste(undelete, 1), "key may be retired", "secret/lost")
            assert list(shop.listed("secrets")) == ["live"]

            node.paste(undelete + " --allow-unreadable")
            node.paste("kubectl -n shop get secrets", 1)
            node.paste(re.search(r"`(etcdpyctl del \S+)NAME`", PAGE)[1] + "lost")
            patiently(lambda: list(shop.listed("secrets")) == ["live"])
