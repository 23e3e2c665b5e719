"""A namespace with an application in it, which is created and judged only through the API server."""

import base64
import itertools
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from tests.deploy.control_plane import call
from tests.kubernetes.node import patiently

GROUPS = {
    **dict.fromkeys(("deployments", "replicasets", "statefulsets", "controllerrevisions"), "apis/apps/v1"),
    "roles": "apis/rbac.authorization.k8s.io/v1",
    "ipaddresses": "apis/networking.k8s.io/v1",
    "customresourcedefinitions": "apis/apiextensions.k8s.io/v1",
}
CLUSTER_WIDE = ("ipaddresses", "namespaces", "nodes", "persistentvolumes", "customresourcedefinitions")
COMPARED = (
    *("deployments", "replicasets", "statefulsets", "controllerrevisions", "databases", "roles"),
    *("persistentvolumeclaims", "services", "endpoints", "secrets", "configmaps", "serviceaccounts"),
)
REPLICAS = 2
# For three minutes after an undelete, the API server could choose the port of a restored Service.
NODE_PORTS = itertools.count(30000)
SECRET = "a password"


class Namespace:
    """Creates a namespace, and sends requests for its objects."""

    def __init__(self, api, name):
        self.api, self.name = api, name
        self.group = f"{name}.example.com"
        self.create("namespaces", name)

    def send(self, resource, suffix="", *request):
        group = f"apis/{self.group}/v1" if resource == "databases" else GROUPS.get(resource, "api/v1")
        scope = "" if resource in CLUSTER_WIDE else f"namespaces/{self.name}/"
        return call(f"{self.api}/{group}/{scope}{resource}{suffix}", *request)

    def create(self, resource, name, owner=None, metadata=(), **fields):
        metadata = {"name": name, **dict(metadata)}
        if owner:
            reference = {field: owner[field] for field in ("apiVersion", "kind")}
            reference |= {field: owner["metadata"][field] for field in ("name", "uid")}
            metadata["ownerReferences"] = [{**reference, "controller": True, "blockOwnerDeletion": True}]
        return self.send(resource, "", {"metadata": metadata, **fields}, "POST")

    def listed(self, resource):
        return {one["metadata"]["name"]: one for one in self.send(resource)["items"]}

    def delete(self, resource, name, policy="Background"):
        self.send(resource, f"/{name}", {"propagationPolicy": policy}, "DELETE")
        patiently(lambda: name not in self.listed(resource))

    def wait_for_garbage_collector(self, resource="configmaps", **fields):
        """Wait until it collects the dependents of a resource."""
        owner = self.create(resource, "owner", **fields)
        self.create("configmaps", "garbage", owner)
        self.delete(resource, "owner")
        patiently(lambda: "garbage" not in self.listed("configmaps"))


class Shop(Namespace):
    """Has 100 objects for each unit of `size`, without pods and Events, and a CRD of its own."""

    def __init__(self, api, name, size=10):
        super().__init__(api, name)
        self.size = size
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        spec = {
            "group": self.group,
            "scope": "Namespaced",
            "names": {"plural": "databases", "kind": "Database"},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        }
        self.create("customresourcedefinitions", f"databases.{self.group}", spec=spec)
        self.create("configmaps", "deleted-on-purpose")
        self.delete("configmaps", "deleted-on-purpose")
        patiently(lambda: self.listed("databases") == {})
        with ThreadPoolExecutor(5) as pool:
            list(pool.map(self._create_unit, range(size)))
        patiently(self.check_working)
        patiently(lambda: len(self.objects()) >= 100 * size + 3)
        self.before = self.objects()

    def _create_unit(self, unit):
        name, data = f"db{unit}", {"password": base64.b64encode(SECRET.encode()).decode()}
        disk = {"accessModes": ["ReadWriteOnce"], "storageClassName": self.name}
        for number in range(REPLICAS):
            volume = f"{self.name}-{unit}-{number}"
            spec = {"capacity": {"storage": "1Gi"}, "persistentVolumeReclaimPolicy": "Retain", **disk}
            self.create("persistentvolumes", volume, spec={"hostPath": {"path": f"/{volume}"}, **spec})
        database = self.create("databases", name, apiVersion=f"{self.group}/v1", kind="Database", spec={})
        claim = {
            "metadata": {"name": "data"},
            "spec": {"resources": {"requests": {"storage": "1Gi"}}, **disk},
        }
        claims = {
            "volumeClaimTemplates": [claim],
            "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"},
        }
        # No pod becomes ready, because there is no kubelet.
        self.create(
            "statefulsets",
            name,
            database,
            spec={"podManagementPolicy": "Parallel", **workload(name), **claims},
        )
        for app, form in ((f"web{unit}", "NodePort"), (f"cart{unit}", "ClusterIP")):
            deployment = self.create("deployments", app, spec=workload(app))
            port = {"port": 80, "nodePort": next(NODE_PORTS) if form == "NodePort" else 0}
            self.create("services", app, spec={"type": form, "selector": {"app": app}, "ports": [port]})
            self.create("serviceaccounts", app)
            self.create("roles", app)
            for number in range(20):
                self.create(
                    "configmaps", f"{app}-{number}", deployment if number % 2 else None, data={"app": app}
                )
        for number in range(43):
            self.create("secrets", f"{name}-{number}", database if number % 2 else None, data=data)

    def objects(self):
        """Return what must come back of each object: its uid, owners, deletion mark and contents."""
        found = {
            (resource, name): one for resource in COMPARED for name, one in self.listed(resource).items()
        }
        found["namespaces", self.name] = self.send("namespaces", f"/{self.name}")
        found["crd", self.group] = self.send("customresourcedefinitions", f"/databases.{self.group}")
        fields = ("uid", "ownerReferences", "deletionTimestamp", "labels", "finalizers", "spec", "data")
        return {key: [(one | one["metadata"]).get(field) for field in fields] for key, one in found.items()}

    def check_working(self):
        """Check pods, volumes and addresses, because a restored object's own status proves nothing."""
        pods = Counter(one["metadata"]["labels"]["app"] for one in self.listed("pods").values())
        assert list(pods.values()) == [REPLICAS] * 3 * self.size, f"{self.name}: {pods}"
        claims, volumes = self.listed("persistentvolumeclaims"), self.listed("persistentvolumes")
        assert len(claims) == REPLICAS * self.size
        for claim in claims.values():
            volume = volumes[claim["spec"]["volumeName"]]
            assert claim["status"]["phase"] == volume["status"]["phase"] == "Bound", (claim, volume)
            assert volume["spec"]["claimRef"]["uid"] == claim["metadata"]["uid"]
            assert [one["kind"] for one in claim["metadata"]["ownerReferences"]] == ["StatefulSet"]
        addresses = self.listed("ipaddresses")
        for name, service in self.listed("services").items():
            holder = addresses[service["spec"]["clusterIP"]]["spec"]["parentRef"]
            assert (holder["namespace"], holder["name"]) == (self.name, name)
        return True

    def differences(self):
        now = self.objects()
        return sorted(key for key in now | self.before if now.get(key) != self.before.get(key))

    def check(self):
        differences = self.differences()
        assert not differences, f"{len(differences)} objects of {self.name} differ: {differences[:20]}"
        self.check_working()


class Office(Namespace):
    """Other people's work, which nothing may set back."""

    def __init__(self, api):
        super().__init__(api, "office")
        self._days = 0
        self._expected = {name: self.create("secrets", name) for name in ("diary", "note0")}

    def work(self):
        """Create, change and delete an object."""
        self.check()
        old, new = f"note{self._days}", f"note{self._days + 1}"
        self._days += 1
        self._expected[new] = self.create("secrets", new)
        self._expected["diary"] = self.send("secrets", "/diary", {"stringData": {"last": new}})
        self.delete("secrets", old)
        del self._expected[old]

    def check(self):
        assert {name: self.send("secrets", f"/{name}") for name in self.listed("secrets")} == self._expected


def workload(app):
    template = {"metadata": {"labels": {"app": app}}, "spec": {"containers": [{"name": app, "image": app}]}}
    return {"replicas": REPLICAS, "selector": {"matchLabels": {"app": app}}, "template": template}
