"""Converts between the API server's keys and the names of objects.

A key is `PREFIX/RESOURCE/NAME` or `PREFIX/RESOURCE/NAMESPACE/NAME`. The resource has two segments if its
first is `services`, or an API group. Only the latter contains a dot.
"""

import sys
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final, NamedTuple

from etcdpy.foundation.text_input import text_bytes
from etcdpy.tools.kube.kinds import BUILT_IN, CRDS, NAMESPACES

DEFAULT_PREFIX: Final = b"/registry/"


class Place(NamedTuple):
    """What a key says about its object. `namespace` is empty for a cluster-scoped one."""

    resource: str
    namespace: str
    name: str

    def __str__(self) -> str:
        return " ".join(self.arguments)

    @property
    def arguments(self) -> tuple[str, ...]:
        """The words that name the object to `kube undelete` and to kubectl."""
        return f"{self.kind_word}/{self.name}", *(("-n", self.namespace) if self.namespace else ())

    @property
    def kind_word(self) -> str:
        if self.resource in BUILT_IN:
            return BUILT_IN[self.resource].words[0]
        return ".".join(reversed(self.resource.split("/")))

    @property
    def home(self) -> str:
        """The object's namespace, or the name of a namespace itself."""
        return self.name if self.resource == NAMESPACES else self.namespace

    @property
    def crd(self) -> Place | None:
        """The CRD of a custom object."""
        is_custom = "." in self.resource and self.resource not in BUILT_IN
        return Place(CRDS, "", self.kind_word) if is_custom else None

    @property
    def is_container(self) -> bool:
        """Whether this is a namespace or a CRD, whose deletion also deletes its contents."""
        return self.resource in (NAMESPACES, CRDS)

    @property
    def containers(self) -> list[Place]:
        """The object's namespace and its CRD, if it has them."""
        namespace = Place(NAMESPACES, "", self.namespace) if self.namespace else None
        return [container for container in (namespace, self.crd) if container is not None]


KUBE_SYSTEM: Final = Place(NAMESPACES, "", "kube-system")


@dataclass(frozen=True, slots=True)
class Layout:
    """The keys of one Kubernetes cluster. `prefix` begins and ends with a slash."""

    prefix: bytes = DEFAULT_PREFIX

    def key(self, place: Place) -> bytes:
        return self.prefix + text_bytes("/".join(filter(None, place)))

    def place(self, key: bytes) -> Place | None:
        """Return None for a key that cannot be an object's."""
        try:
            parts = key[len(self.prefix) :].decode().split("/")
        except UnicodeDecodeError:
            return None
        width = 2 if "." in parts[0] or parts[0] == "services" else 1
        if not (key.startswith(self.prefix) and all(parts) and width < len(parts) <= width + 2):
            return None
        return Place(sys.intern("/".join(parts[:width])), sys.intern("".join(parts[width:-1])), parts[-1])


def guess_layouts(key: bytes) -> Iterator[tuple[Layout, Place]]:
    """Yield each way to split a key into a prefix and an object's name, the most likely first."""
    prefixes = {key.rsplit(b"/", segments)[0] + b"/" for segments in (2, 3, 4) if key.startswith(b"/")}
    for prefix in sorted(
        prefixes, key=lambda candidate: (candidate != DEFAULT_PREFIX, candidate == b"/", len(candidate))
    ):
        layout = Layout(prefix)
        if (place := layout.place(key)) is not None:
            kind = BUILT_IN.get(place.resource)
            if place.crd or (kind and kind.is_namespaced == bool(place.namespace)):
                yield layout, place
