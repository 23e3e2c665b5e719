"""The hooks through which a log follows one RPC. A call has no `Observation` unless such a log is enabled."""

from __future__ import annotations

from typing import TYPE_CHECKING

from mypy_extensions import mypyc_attr

if TYPE_CHECKING:
    from etcdpy.api.rpc.grpc.errors import RpcError
    from etcdpy.proto.rpc_pb2 import WatchCreateRequest
    from etcdpy.server.proposals import Done


@mypyc_attr(allow_interpreted_subclasses=True)
class Observation:
    """Follows one RPC, and the internal calls that it makes. The methods of this base class do nothing."""

    def identified(self, user: str) -> None:
        """The caller's token or certificate belongs to this user."""

    def proposing(self, kind: str, data: bytes) -> Done | None:
        """A request is about to be proposed. Return a callback for its result, which may outlast the RPC."""
        return None

    def watching(self, request: WatchCreateRequest, refusal: RpcError | None) -> None:
        """A watch was created or refused."""

    def replying(self, size: int, message: bytes | None) -> None:
        """The response of a unary RPC is sent. `message` is None if it is sent in parts."""

    def ended(self, error: RpcError | None) -> None:
        """The RPC has ended. Called once."""
