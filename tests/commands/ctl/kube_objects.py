"""Builds values as Kubernetes' API server stores them, with the field numbers of its generated.proto."""

import json
import zlib
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

import google_crc32c

from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.wire.protobuf import encode_varint
from etcdpy.tools.kube.layout import Layout
from etcdpy.tools.kube.objects import read_object

if TYPE_CHECKING:
    from collections.abc import Callable

SECRET_DATA = "hunter2"
RESOURCES = {
    "Service": "services/specs",
    "Endpoints": "services/endpoints",
    "Widget": "example.com/widgets",
    "CustomResourceDefinition": "apiextensions.k8s.io/customresourcedefinitions",
    "IPAddress": "ipaddresses",
    "APIService": "apiregistration.k8s.io/apiservices",
    "Node": "minions",
}


def message(fields):
    """Encode a dict by field number. A list is a repeated field."""
    parts = []
    for number, values in fields.items():
        for value in values if isinstance(values, list) else [values]:
            if isinstance(value, int):
                parts += encode_varint(number << 3), encode_varint(value)
            else:
                data = message(value) if isinstance(value, dict) else value.encode()
                parts += encode_varint(number << 3 | 2), encode_varint(len(data)), data
    return b"".join(parts)


def frame(body, algorithm=1):
    """Return a frame with the layout of k8s.io/apiserver, pkg/storage/value/compression/format.go."""
    head = b"\0k8s" + bytes([algorithm])
    return head + google_crc32c.value(head + body).to_bytes(4, "little") + body


def deflate(content):
    return zlib.compress(content, wbits=-15)


def compressed(content):
    return frame(encode_varint(len(content)) + deflate(content))


def bomb(declared_size):
    """Return a frame of 1 MB whose stream expands to 1 GiB."""
    packer = zlib.compressobj(wbits=-15)
    block = packer.compress(bytes(1 << 20)) + packer.flush(zlib.Z_FULL_FLUSH)
    return frame(encode_varint(declared_size) + block * 1024 + packer.flush())


def damaged(content):
    return compressed(content)[:-1]


@dataclass(frozen=True)
class Stored:
    """An object at `path`, which is NAME or NAMESPACE/NAME. `life` tells objects of one name apart."""

    kind: str
    path: str
    owners: tuple = ()
    spec: dict | None = None
    status: dict | None = None
    life: int = 1
    is_marked: bool = False
    key_name: str = ""
    api_version: str = "v1"
    metadata: dict | None = None
    encode: Callable[[bytes], bytes] = bytes

    def but(self, **changes):
        return replace(self, **changes)

    @property
    def marked(self):
        return self.but(is_marked=True)

    @property
    def name(self):
        return self.path.rpartition("/")[2]

    @property
    def uid(self):
        return f"{self.kind}-{self.path}-{self.life}"

    @property
    def key(self):
        return f"{RESOURCES.get(self.kind, self.kind.lower() + 's')}/{self.path}"

    @property
    def value(self):
        plain = self._json() if "." in self.key.partition("/")[0] else self._protobuf()
        plain = self.encode(plain)
        return f"k8s:enc:aescbc:v1:{self.key_name}:".encode() + plain[::-1] if self.key_name else plain

    def read(self, **fields):
        place = Layout().place(f"/registry/{self.key}".encode())
        return read_object(place, KeyValue(value=self.value, **fields))

    def _protobuf(self):
        metadata = {
            1: self.name,
            2: "",
            3: self.path.rpartition("/")[0],
            4: "",
            5: self.uid,
            6: "",
            7: 1,
            8: {1: 1_700_000_000, 2: 0},
            9: [{1: 1_700_000_100, 2: 0}] * self.is_marked,
            11: [{1: "app", 2: "shop"}, {1: "tier", 2: "web"}],
            13: [
                {1: one.kind, 3: one.name, 4: one.uid, 5: one.api_version, 6: 1, 7: 1} for one in self.owners
            ],
            17: [{1: "helm", 4: {1: 1_700_000_000}}, {1: "kubectl-edit", 4: {1: 1_700_000_050}}],
        }
        body = {1: metadata | (self.metadata or {}), 2: self.spec or {}, 3: self.status or {}}
        return b"k8s\0" + message({1: {1: "v1", 2: self.kind}, 2: body, 3: "", 4: ""})

    def _json(self):
        owners = [
            {"kind": one.kind, "name": one.name, "uid": one.uid, "controller": True} for one in self.owners
        ]
        metadata = {"name": self.name, "uid": self.uid, "ownerReferences": owners}
        metadata["deletionTimestamp"] = "2023-11-14T22:15:00Z" if self.is_marked else None
        version = self.key.partition("/")[0] + "/v1"
        return json.dumps(
            {"apiVersion": version, "kind": self.kind, "metadata": metadata, "spec": self.spec}
        ).encode()


def crd(version="v1", scope="Namespaced", name="widgets.example.com"):
    names = {"kind": "Widget", "plural": "widgets", "singular": "widget", "shortNames": ["wd"]}
    spec = {"names": names, "scope": scope, "versions": [{"name": version}]}
    return Stored("CustomResourceDefinition", name, spec=spec)


def service(path, *addresses, node_port=0, health_port=0):
    spec = {1: [{3: 80, 5: node_port}], 3: addresses[0], 12: health_port, 18: list(addresses)}
    return Stored("Service", path, spec=spec)


def volume(claim, policy="Retain", phase="Released"):
    spec = {4: [{2: claim.path.partition("/")[0], 3: claim.name, 4: claim.uid}] if claim else [], 5: policy}
    return Stored("PersistentVolume", "disk", spec=spec, status={1: phase})


SYSTEM = Stored("Namespace", "kube-system")
LEASE = Stored("Lease", "kube-system/kube-controller-manager", spec={1: "node-1", 2: 15})
SHOP = Stored("Namespace", "shop")
CRD = crd()
WIDGET = Stored("Widget", "shop/db")
STATEFUL_SET = Stored("StatefulSet", "shop/db", (WIDGET,))
CLAIM = Stored("PersistentVolumeClaim", "shop/data", (STATEFUL_SET,), {3: "disk"})
VOLUME = volume(CLAIM)
DEPLOYMENT = Stored("Deployment", "shop/web")
REPLICA_SET = Stored("ReplicaSet", "shop/web-1", (DEPLOYMENT,))
POD = Stored("Pod", "shop/web-1-a", (REPLICA_SET,))
SERVICE = service("shop/web", "10.96.0.5", "fd00::5", node_port=30001)
SECRET = Stored("Secret", "shop/login", spec={1: "password", 2: SECRET_DATA})
SETTINGS = Stored("ConfigMap", "shop/settings")
EVENT = Stored("Event", "shop/web.1")
JOB = Stored("Job", "shop/migrate", status={1: [{1: "Failed", 2: "False"}, {1: "Suspended", 2: "True"}]})
