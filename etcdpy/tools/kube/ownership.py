"""Keeps `apply`, `cp` and `mv` from moving or deleting the keys of Kubernetes."""

from contextlib import suppress
from functools import cached_property

from etcdpy.client.errors import PermissionDenied
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.state.usage.labels import key_label
from etcdpy.tools.history.keys import History, Selection
from etcdpy.tools.kube.kinds import BUILT_IN
from etcdpy.tools.kube.layout import DEFAULT_PREFIX, KUBE_SYSTEM, Layout
from etcdpy.tools.kube.objects import recognize
lazy from etcdpy.proto.kv_pb2 import KeyValue
lazy from etcdpy.tools.client import ClusterClient


class KubernetesKeys:
    """Recognizes the keys of Kubernetes. Other programs use the prefix /registry/ too."""

    def __init__(self, client: ClusterClient) -> None:
        self._client = client
        self._layout = Layout()

    def refuse(self, pair: KeyValue) -> None:
        """Raise CommandError for a key of Kubernetes. Raises EtcdError."""
        place = self._layout.place(pair.key)
        is_built_in = place is not None and place.resource in BUILT_IN
        if is_built_in or recognize(pair) or (pair.key.startswith(DEFAULT_PREFIX) and self._has_kubernetes):
            raise CommandError(
                f"{key_label(pair.key)} belongs to Kubernetes, whose objects only its API server may move "
                "or delete; use kubectl"
            )

    @cached_property
    def _has_kubernetes(self) -> bool:
        key = Selection(self._layout.key(KUBE_SYSTEM), is_prefix=False)
        with suppress(PermissionDenied):
            return History(self._client, key).count(0) > 0
        return False
