"""The hooks through which the audit log follows one RPC. Without that log, a call has no `Observation`."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from etcdpy.api.rpc.grpc.errors import RpcError
    from etcdpy.proto.rpc_pb2 import WatchCreateRequest
    from etcdpy.server.interfaces.proposals import Done


class Observation:
    """Follows one RPC, and the internal calls that it makes. The methods of this base class do nothing."""

    def identified(self, user: str) -> None:
        """The caller's token or certificate belongs to this user."""

    def proposing(self, kind: str, data: bytes) -> Done | None:
        """A request is about to be proposed. Return a callback for its result, which may outlast the RPC."""
        return None

    def watching(self, request: WatchCreateRequest, refusal: RpcError | None) -> None:
        """A watch was created or refused."""

    def ended(self, error: RpcError | None) -> None:
        """The RPC has ended. Called once."""
