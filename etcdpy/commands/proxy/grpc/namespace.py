"""Adds the `--namespace` prefix to keys in requests and strips it from keys in responses.

Clients of the proxy see only the keys under the prefix. This also applies to locks and elections. Role
permissions and snapshots are not namespaced.
"""

lazy from google.protobuf.message import Message

from etcdpy.api.rpc.grpc.request_decoding import discard_unknown_fields
from etcdpy.client import namespace


class Namespace(namespace.Namespace):
    """The client library's `Namespace`, adapted to requests encoded by arbitrary clients."""

    def enter(self, request: Message) -> None:
        """Add the prefix to all keys in a request, and discard its unknown protobuf fields.

        A field that only the cluster understands could contain a key, which would then escape the namespace.
        """
        discard_unknown_fields(request)
        super().enter(request)
