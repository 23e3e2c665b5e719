"""The prefix of `--namespace`: added to the keys in requests, removed from those in responses.

Clients of the proxy see only the keys below the prefix, without it. This also applies to locks and elections.
Permissions of roles and snapshots always concern the whole cluster.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdpy.client import namespace
from etcdpy.rpc.grpc.request_decoding import discard_unknown_fields

if TYPE_CHECKING:
    from google.protobuf.message import Message


class Namespace(namespace.Namespace):
    """The client library's namespace, for requests that other programs have encoded."""

    def enter(self, request: Message) -> None:
        """Add the prefix to all keys of a request, and remove its unknown fields.

        The cluster might read keys from these fields, which would be outside the namespace.
        """
        discard_unknown_fields(request)
        super().enter(request)
