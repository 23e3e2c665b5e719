"""The kinds of Kubernetes objects, and the names that kubectl accepts for them.

A *resource* is here the part of a key between the prefix and the namespace, such as `services/specs`.
"""

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

NAMESPACES: Final = "namespaces"
CRDS: Final = "apiextensions.k8s.io/customresourcedefinitions"
API_SERVICES: Final = "apiregistration.k8s.io/apiservices"
CLAIMS: Final = "persistentvolumeclaims"
VOLUMES: Final = "persistentvolumes"
SERVICES: Final = "services/specs"
ENDPOINTS: Final = "services/endpoints"
SECRETS: Final = "secrets"
PODS: Final = "pods"
JOBS: Final = "jobs"
LEASES: Final = "leases"

# The built-in kinds by API group. Short names follow a colon, and a star marks a cluster-scoped kind. A kind
# that is missing here is still restored with its namespace, whose contents are found by their keys.
_BUILT_IN: Final = {
    "": """ConfigMap:cm Endpoints:ep Event:ev LimitRange:limits *Namespace:ns *Node:no *PersistentVolume:pv
        PersistentVolumeClaim:pvc Pod:po PodTemplate ReplicationController:rc ResourceQuota:quota Secret
        Service:svc ServiceAccount:sa""",
    "admissionregistration.k8s.io": """*MutatingAdmissionPolicy *MutatingAdmissionPolicyBinding
        *MutatingWebhookConfiguration *ValidatingAdmissionPolicy *ValidatingAdmissionPolicyBinding
        *ValidatingWebhookConfiguration""",
    "apiextensions.k8s.io": "*CustomResourceDefinition:crd:crds",
    "apiregistration.k8s.io": "*APIService",
    "apps": "ControllerRevision DaemonSet:ds Deployment:deploy ReplicaSet:rs StatefulSet:sts",
    "autoscaling": "HorizontalPodAutoscaler:hpa",
    "batch": "CronJob:cj Job",
    "certificates.k8s.io": "*CertificateSigningRequest:csr *ClusterTrustBundle PodCertificateRequest",
    "coordination.k8s.io": "Lease LeaseCandidate",
    "discovery.k8s.io": "EndpointSlice",
    "flowcontrol.apiserver.k8s.io": "*FlowSchema *PriorityLevelConfiguration",
    "networking.k8s.io": "Ingress:ing *IngressClass *IPAddress:ip NetworkPolicy:netpol *ServiceCIDR",
    "node.k8s.io": "*RuntimeClass",
    "policy": "PodDisruptionBudget:pdb",
    "rbac.authorization.k8s.io": "*ClusterRole *ClusterRoleBinding Role RoleBinding",
    "resource.k8s.io": "*DeviceClass *DeviceTaintRule ResourceClaim ResourceClaimTemplate *ResourceSlice",
    "scheduling.k8s.io": "*PriorityClass:pc",
    "storage.k8s.io": """*CSIDriver *CSINode CSIStorageCapacity *StorageClass:sc *VolumeAttachment
        *VolumeAttributesClass:vac""",
    "storagemigration.k8s.io": "*StorageVersionMigration",
}
# The built-in kinds that are not stored under their plural.
_RESOURCES: Final = {
    "apiservices": API_SERVICES,
    "customresourcedefinitions": CRDS,
    "endpoints": ENDPOINTS,
    "ingresses": "ingress",
    "nodes": "minions",
    "replicationcontrollers": "controllers",
    "services": SERVICES,
}
_VERSION: Final = re.compile(r"^v\d+((alpha|beta)\d+)?(\.|$)")


class ObjectKind(NamedTuple):
    """A built-in kind, or that of a CRD. `words` are its lower-case names on a command line."""

    name: str
    group: str
    resource: str
    is_namespaced: bool
    words: tuple[str, ...]


def find_kinds(text: str, kinds: Iterable[ObjectKind]) -> list[ObjectKind]:
    """Return the kinds that `NAME`, `NAME.GROUP` or `NAME.VERSION.GROUP` can mean."""
    word, dot, group = text.lower().partition(".")
    groups = group, _VERSION.sub("", group)
    return [kind for kind in kinds if word in kind.words and (not dot or kind.group in groups)]


def _built_in(group: str, entry: str) -> ObjectKind:
    name, *short_names = entry.removeprefix("*").split(":")
    singular = name.lower()
    if singular.endswith("s"):
        plural = f"{singular}es" if singular.endswith("ss") else singular
    else:
        plural = f"{singular[:-1]}ies" if singular.endswith("y") else f"{singular}s"
    words = (singular, plural, *short_names)
    return ObjectKind(name, group, _RESOURCES.get(plural, plural), not entry.startswith("*"), words)


# The built-in kinds by resource.
BUILT_IN: Final = {
    kind.resource: kind
    for kind in (_built_in(group, entry) for group, entries in _BUILT_IN.items() for entry in entries.split())
}
