"""The gRPC health service (grpc.health.v1.Health): reports whether the server accepts calls.

There is a single status for the whole server, reported under the empty service name.
"""

from etcdpy.api.rpc.grpc.errors import Code, RpcError
from etcdpy.api.rpc.grpc.request_decoding import decode_request
from etcdpy.api.rpc.grpc.router import Method, RpcType
from etcdpy.proto.health_pb2 import HealthCheckRequest, HealthCheckResponse, HealthListResponse
from etcdpy.server.repair.damage_guard import Guard
lazy from etcdpy.api.rpc.grpc.call import Call


class Health:
    """The health status of the server, for load balancers and probes."""

    def __init__(self, guard: Guard | None = None) -> None:
        self._guard = guard or Guard()
        self._is_serving = True
        self._notified = self._response()
        self._watchers: set[Call] = set()

    def methods(self) -> list[Method]:
        service = "/grpc.health.v1.Health/"
        return [
            Method(service + "Check", RpcType.UNARY, self.check, while_damaged=True),
            Method(service + "List", RpcType.UNARY, self.list, while_damaged=True),
            Method(service + "Watch", RpcType.SERVER_STREAM, self.watch, while_damaged=True),
        ]

    def set_serving(self, is_serving: bool) -> None:
        """Set the status, and notify all Watch streams if it has changed."""
        self._is_serving = is_serving
        self.notify()

    def notify(self) -> None:
        """Send the status to all Watch streams if it has changed."""
        before, self._notified = self._notified, self._response()
        for call in tuple(self._watchers) if self._notified != before else ():
            call.send(self._notified)

    def check(self, call: Call, data: bytes) -> None:
        """Respond with the current status."""
        if decode_request(HealthCheckRequest, data).service:
            raise RpcError(Code.NOT_FOUND, "unknown service")
        call.reply(self._response())

    def list(self, call: Call, data: bytes) -> None:
        """Respond with all statuses. The only entry is the status of the whole server."""
        call.reply(HealthListResponse(statuses={"": self._status()}).SerializeToString())

    def watch(self, call: Call, data: bytes) -> None:
        """Send the current status, and then every change to it.

        The stream stays open even for an unknown service, because the protocol allows services to appear
        later.
        """
        if decode_request(HealthCheckRequest, data).service:
            unknown = HealthCheckResponse(status=HealthCheckResponse.SERVICE_UNKNOWN)
            call.send(unknown.SerializeToString())
            return
        self.notify()
        self._watchers.add(call)
        call.on_cancel = lambda: self._watchers.discard(call)
        call.send(self._response())

    def _response(self) -> bytes:
        return self._status().SerializeToString()

    def _status(self) -> HealthCheckResponse:
        is_serving = self._is_serving and self._guard.refusal is None and self._guard.write_refusal is None
        status = HealthCheckResponse.SERVING if is_serving else HealthCheckResponse.NOT_SERVING
        return HealthCheckResponse(status=status)
