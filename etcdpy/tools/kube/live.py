"""Reads the objects that the cluster has now."""

from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from typing import Final

from etcdpy.client.errors import CompactedError
from etcdpy.operations.invocation.progress import Progress
from etcdpy.state.usage.labels import key_label
from etcdpy.tools.history.keys import History, Selection
from etcdpy.tools.kube import kinds
from etcdpy.tools.kube.decision import Live
from etcdpy.tools.kube.layout import KUBE_SYSTEM, Layout, Place
from etcdpy.tools.kube.objects import KubeObject, encryption_key, helm_record, read_object
lazy from etcdpy.proto.kv_pb2 import KeyValue
lazy from etcdpy.tools.client import ClusterClient

# Maximum number of times that a compaction may restart the scan.
RESTARTS_MAX: Final = 5


class Registry[Client: ClusterClient = ClusterClient]:
    """The keys of one Kubernetes cluster. All methods raise EtcdError.

    Attributes:
        history: selects all of these keys.
    """

    def __init__(self, client: Client, layout: Layout) -> None:
        self.client: Final[Client] = client
        self.layout = layout
        self.history: Final[History[Client]] = History(client, Selection(layout.prefix, is_prefix=True))

    def history_of(self, place: Place) -> History[Client]:
        return History(self.client, Selection(self.layout.key(place), is_prefix=False))

    def read_pair(self, place: Place) -> KeyValue | None:
        return next(self.history_of(place).pairs(0), None)

    def read(self, place: Place) -> KubeObject | None:
        pair = self.read_pair(place)
        return None if pair is None else read_object(place, pair)

    def read_all(self, resource: str, namespace: str = "") -> Iterator[KubeObject]:
        selection = Selection(self.layout.key(Place(resource, namespace, "")) + b"/", is_prefix=True)
        for pair in History(self.client, selection).pairs(0):
            if (place := self.layout.place(pair.key)) is not None:
                yield read_object(place, pair)

    def prefix_hints(self) -> list[str]:
        """Return a note if no Kubernetes cluster seems to use the prefix."""
        if self.read_pair(KUBE_SYSTEM) is not None:
            return []
        return [
            f"There is no namespace kube-system under {key_label(self.layout.prefix)}; check --etcd-prefix."
        ]

    def scan(self, members: Sequence[KubeObject], encrypted: Collection[Place]) -> tuple[int, Live]:
        """Return the current revision, and the live state that decides whether `members` can be restored.

        Those of the `encrypted` objects that no longer exist are listed in the result's `lost_encrypted`.
        """
        names: set[str] = set()
        for member in members:
            names.update(member.find("volume", "claim_name"), (owner.name for owner in member.owners))
        places = {place for member in members for place in (member.place, *member.place.containers)}
        places.update(owner.api_service for member in members for owner in member.owners)
        with Progress("Reading the live objects", in_bytes=False):
            for _ in range(RESTARTS_MAX):
                with suppress(CompactedError):
                    return self._scan(places, names, encrypted)
            return self._scan(places, names, encrypted)

    def _scan(self, places: set[Place], names: set[str], encrypted: Collection[Place]) -> tuple[int, Live]:
        revision = self.history.header().revision
        live = Live(lost_encrypted=set(encrypted))
        namespaces = {place.namespace for place in places}
        for pair in self.history.pairs(revision):
            if (place := self.layout.place(pair.key)) is None:
                continue
            live.lost_encrypted.discard(place)
            live.encryption_keys.setdefault(place.resource, set()).add(encryption_key(pair.value))
            is_named = place.name in names and (
                place.namespace in namespaces or place.resource == kinds.CLAIMS
            )
            if is_named or place in places or place.resource == kinds.SERVICES or helm_record(place):
                live.objects[place] = read_object(place, pair)
        return revision, live
