"""What the tools need of a connection to a cluster. The client of `etcdpyctl` provides it."""

from typing import Protocol

lazy from google.protobuf.message import Message

lazy from etcdpy.client.rpcs import UnaryRpc
lazy from etcdpy.client.settings import Settings
lazy from etcdpy.client.transport.caller import Caller
lazy from etcdpy.client.transport.sync_transport import SyncTransport


class ClusterClient(Protocol):
    """A blocking client that sends and returns etcd's own messages."""

    settings: Settings
    transport: SyncTransport
    caller: Caller

    @property
    def command_timeout(self) -> float:
        """Timeout in seconds for RPCs that are expected to be short."""

    @property
    def chosen_timeout(self) -> float | None:
        """Timeout in seconds for long RPCs; None unless the user has set one."""

    def try_call[Request: Message, Response: Message](
        self,
        rpc: UnaryRpc[Request, Response],
        request: Request,
        *,
        timeout: float | None = None,
        endpoint: str | None = None,
    ) -> Response:
        """Call a unary RPC, by default with `command_timeout`. Raises EtcdError."""
