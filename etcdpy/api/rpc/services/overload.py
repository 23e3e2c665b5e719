"""The Overload service (etcdpy.Overload), an etcdpy extension that lists throttled clients."""

from etcdpy.api.rpc.grpc.permissions import check_admin
from etcdpy.api.rpc.grpc.router import Method, OnLearner, RpcType
from etcdpy.api.rpc.services.base import Service
from etcdpy.proto.overload_pb2 import SlowedClientsResponse
lazy from etcdpy.api.rpc.grpc.call import Call


class Overload(Service):
    """Lists throttled clients by user and address. These details are too sensitive for the public metrics."""

    def methods(self) -> list[Method]:
        path = "/etcdpy.Overload/SlowedClients"
        return [Method(path, RpcType.UNARY, self.slowed_clients, OnLearner.ALWAYS, while_damaged=True)]

    def slowed_clients(self, call: Call, data: bytes) -> None:
        """Respond with the throttled clients that the port found in its last periodic check."""
        check_admin(self._member, call)
        call.reply(SlowedClientsResponse(clients=call.client.shared.slowed).SerializeToString())
