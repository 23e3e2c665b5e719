"""Reads the metadata of a stored object, and the few other fields that `undelete` checks.

No output may contain a Secret's data. So nothing here returns data, or labels and annotations except Helm's.
"""

import hashlib
import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from etcdpy.tools.kube import kinds
from etcdpy.tools.kube.compression import FRAME_MAGIC, expand
from etcdpy.tools.kube.documents import CBOR_MAGIC, PROTOBUF_MAGIC, Document, Field, Malformed, decode_value
from etcdpy.tools.kube.layout import DEFAULT_PREFIX, Layout, Place, guess_layouts
lazy from etcdpy.proto.kv_pb2 import KeyValue

# The provider, its version, and the name of the key or of the KMS plugin.
_ENCRYPTED: Final = re.compile(rb"k8s:enc:(\w+:v\d+:[^:]{1,253}):")
_HELM_RECORD: Final = re.compile(r"sh\.helm\.release\.v1\.(\w.*)\.v([0-9]{1,9})")
MALFORMED: Final = "its value is malformed, or is no Kubernetes object"
# Unlike JSON, a value with one of these beginnings is Kubernetes' even if it cannot be decoded.
_OWN_MAGICS: Final = (PROTOBUF_MAGIC, FRAME_MAGIC)
_METADATA: Final = ("metadata", 1)
_SPEC: Final = ("spec", 2)
_STATUS: Final = ("status", 3)
# For each resource, the paths of its further fields. The numbers are those of Kubernetes' generated.proto.
DETAILS: Final[Mapping[str, Mapping[str, tuple[Field, ...]]]] = {
    kinds.SERVICES: {
        "address": (_SPEC, ("clusterIP", 3)),
        "addresses": (_SPEC, ("clusterIPs", 18)),
        "node_ports": (_SPEC, ("ports", 1), ("nodePort", 5)),
        "health_port": (_SPEC, ("healthCheckNodePort", 12)),
    },
    kinds.CLAIMS: {"volume": (_SPEC, ("volumeName", 3))},
    kinds.VOLUMES: {
        "claim_namespace": (_SPEC, ("claimRef", 4), ("namespace", 2)),
        "claim_name": (_SPEC, ("claimRef", 4), ("name", 3)),
        "claim_uid": (_SPEC, ("claimRef", 4), ("uid", 4)),
        "policy": (_SPEC, ("persistentVolumeReclaimPolicy", 5)),
        "phase": (_STATUS, ("phase", 1)),
    },
    kinds.JOBS: {
        "conditions": (_STATUS, ("conditions", 1), ("type", 1)),
        "statuses": (_STATUS, ("conditions", 1), ("status", 2)),
    },
    kinds.LEASES: {
        "holder": (_SPEC, ("holderIdentity", 1)),
        "seconds": (_SPEC, ("leaseDurationSeconds", 2)),
    },
    kinds.API_SERVICES: {"service": (_SPEC, ("service", 1), ("name", 2))},
    kinds.CRDS: {
        "singular": (_SPEC, ("names", 3), ("singular", 2)),
        "short_names": (_SPEC, ("names", 3), ("shortNames", 3)),
        "kind": (_SPEC, ("names", 3), ("kind", 4)),
        "scope": (_SPEC, ("scope", 4)),
        "versions": (_SPEC, ("versions", 7), ("name", 1)),
    },
}


class Owner(NamedTuple):
    """An entry of `ownerReferences`."""

    kind: str
    name: str
    uid: str
    is_controller: bool = False
    api_version: str = ""

    @property
    def api_service(self) -> Place:
        """The APIService that says which server has the owner."""
        group, _, version = self.api_version.rpartition("/")
        return Place(kinds.API_SERVICES, "", f"{version}.{group}")


@dataclass(frozen=True, slots=True)
class KubeObject:
    """What is known about a stored object. An encrypted or malformed one has no uid.

    Attributes:
        is_terminating: it has the deletion mark, `deletionTimestamp`.
        encryption_key: the provider and the key's name; empty if the value is not encrypted.
        read_error: why the value cannot be decoded, unless the reason is encryption.
        digest: identifies the bytes of a value without a uid.
        details: pairs of a name in `DETAILS` or `_helm_details`, and one of its values.
    """

    place: Place
    kind: str
    uid: str = ""
    api_version: str = ""
    owners: tuple[Owner, ...] = ()
    is_terminating: bool = False
    is_leased: bool = False
    create_revision: int = 0
    encryption_key: str = ""
    digest: bytes = b""
    details: tuple[tuple[str, str], ...] = ()
    read_error: str = ""
    mod_revision: int = field(default=0, compare=False)

    @property
    def is_malformed(self) -> bool:
        return not (self.uid or self.encryption_key)

    @property
    def has_controller(self) -> bool:
        return any(owner.is_controller for owner in self.owners)

    @property
    def is_finished_job(self) -> bool:
        conditions = zip(self.find("conditions"), self.find("statuses"), strict=False)
        return not {("Complete", "True"), ("Failed", "True")}.isdisjoint(conditions)

    def find(self, *names: str) -> list[str]:
        """Return the values of these details."""
        return [value for name, value in self.details if name in names]

    def detail(self, name: str) -> str:
        return next(iter(self.find(name)), "")

    def is_same(self, other: KubeObject) -> bool:
        """Return whether two values of one key are versions of one object."""
        if self.uid and other.uid:
            return self.uid == other.uid
        return self.digest == other.digest or 0 < self.create_revision == other.create_revision

    def json_fields(self) -> dict[str, object]:
        _, namespace, name = self.place
        return {"kind": self.kind, "namespace": namespace or None, "name": name, "uid": self.uid or None}


def read_object(place: Place, pair: KeyValue) -> KubeObject:
    """Decode a stored object. An encrypted or malformed value gives an object without a uid."""
    value = pair.value
    read_error = ""
    if not (key_name := encryption_key(value)):
        try:
            return _decode(place, pair)
        except Malformed as error:
            # The API server's own records, such as `masterleases`, have no uid. Nothing depends on them.
            is_object = place.resource in kinds.BUILT_IN or place.crd is not None
            read_error = str(error) or (MALFORMED if is_object else "")
    return KubeObject(
        place,
        kinds.BUILT_IN[place.resource].name if place.resource in kinds.BUILT_IN else place.kind_word,
        is_leased=bool(pair.lease),
        create_revision=pair.create_revision,
        encryption_key=key_name,
        digest=hashlib.sha256(value).digest(),
        read_error=read_error,
    )


def unreadable_text(subjects: Sequence[KubeObject]) -> str:
    """Return a clause that names the first of these objects, which have no uid, and counts the others."""
    first = subjects[0]
    others = f" and {len(subjects) - 1:,} more" if len(subjects) > 1 else ""
    return f"{first.place} ({first.read_error or 'it is encrypted'}){others} cannot be read"


def recognize(pair: KeyValue) -> tuple[Layout, KubeObject] | None:
    """Guess a key's prefix and decode its object. Return None unless key and value look like Kubernetes'."""
    if not pair.value.startswith((b"k8s", b"{", CBOR_MAGIC, FRAME_MAGIC)):
        return None
    for layout, place in guess_layouts(pair.key):
        found = read_object(place, pair)
        if place.crd:
            fits = found.api_version.partition("/")[0] == place.resource.partition("/")[0]
        else:
            fits = found.kind == kinds.BUILT_IN[place.resource].name
        is_unreadable = found.read_error and _is_damaged_object(layout, pair.value)
        if found.encryption_key or is_unreadable or (found.uid and fits):
            return layout, found
    return None


def encryption_key(value: bytes) -> str:
    """Return a text such as `aescbc:v1:key1`, or "" if the value is not encrypted."""
    found = _ENCRYPTED.match(value)
    return found[1].decode(errors="replace") if found else ""


def read_managers(value: bytes) -> list[str]:
    """Return the names of the field managers, the most recent writer first."""

    def time_of(entry: Document) -> tuple[int, str]:
        return entry.child(("time", 4)).number(("seconds", 1)), entry.text(("time", 4))

    with suppress(Malformed):
        entries = decode_value(expand(value))[2].child(_METADATA).children(("managedFields", 17))
        newest = sorted(entries, key=time_of, reverse=True)
        return list(dict.fromkeys(entry.text(("manager", 1)) for entry in newest))
    return []


def read_generation(value: bytes) -> int:
    """Return the number that rises with each change of the spec; 0 if the object has none."""
    with suppress(Malformed):
        return decode_value(expand(value))[2].child(_METADATA).number(("generation", 7))
    return 0


def helm_record(place: Place) -> tuple[str, int] | None:
    """Return the name and the revision of the release that Helm stores in this object, if any."""
    found = _HELM_RECORD.fullmatch(place.name)
    return (found[1], int(found[2])) if found and place.resource in (kinds.SECRETS, "configmaps") else None


def _is_damaged_object(layout: Layout, value: bytes) -> bool:
    """Return whether a value without a uid is Kubernetes'. Other programs store JSON and CBOR too."""
    if value.startswith(_OWN_MAGICS):
        return True
    try:
        decode_value(value)
    except Malformed:
        return layout.prefix == DEFAULT_PREFIX or b"apiVersion" in value
    return False


def _decode(place: Place, pair: KeyValue) -> KubeObject:
    content = expand(pair.value)
    api_version, kind, body = decode_value(content)
    metadata = body.child(_METADATA)
    uid = metadata.text(("uid", 5))
    if not (kind and uid):
        raise Malformed
    paths = DETAILS.get(place.resource, {})
    details = [(name, text) for name, path in paths.items() for text in _follow(body, path)]
    return KubeObject(
        place,
        sys.intern(kind),
        uid,
        sys.intern(api_version),
        tuple(map(_read_owner, metadata.children(("ownerReferences", 13)))),
        is_terminating=bool(metadata.values(("deletionTimestamp", 9))),
        is_leased=bool(pair.lease),
        create_revision=pair.create_revision,
        details=(*details, *_helm_details(place, content, metadata)),
        mod_revision=pair.mod_revision,
    )


def _helm_details(place: Place, value: bytes, metadata: Document) -> Iterator[tuple[str, str]]:
    if helm_record(place):
        yield "release_status", metadata.lookup(("labels", 11), "status")
        yield "release_modified_at", metadata.lookup(("labels", 11), "modifiedAt")
    elif b"meta.helm.sh/release-name" in value:
        for detail, suffix in (("release", "name"), ("release_namespace", "namespace")):
            yield detail, sys.intern(metadata.lookup(("annotations", 12), f"meta.helm.sh/release-{suffix}"))


def _read_owner(entry: Document) -> Owner:
    kind, name, uid = (sys.intern(entry.text(part)) for part in (("kind", 1), ("name", 3), ("uid", 4)))
    api_version = sys.intern(entry.text(("apiVersion", 5)))
    return Owner(kind, name, uid, bool(entry.number(("controller", 6))), api_version)


def _follow(document: Document, path: tuple[Field, ...]) -> list[str]:
    """Return the texts and numbers at a path. Protobuf stores unset ones as "" and 0, which are dropped."""
    if len(path) > 1:
        return [text for child in document.children(path[0]) for text in _follow(child, path[1:])]
    return [str(value) for value in (*document.texts(path[0]), document.number(path[0])) if value]


def custom_kind(crd: KubeObject, namespace: str) -> kinds.ObjectKind:
    """Return the kind that a CRD defines."""
    plural, _, group = crd.place.name.partition(".")
    words = (plural, *map(str.lower, crd.find("kind", "singular", "short_names")))
    scope = crd.detail("scope")  # empty if the CRD is encrypted
    is_namespaced = scope == "Namespaced" if scope else bool(namespace)
    return kinds.ObjectKind(crd.detail("kind") or plural, group, f"{group}/{plural}", is_namespaced, words)
