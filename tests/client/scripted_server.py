"""A gRPC server whose failures a test prescribes."""

import threading
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import grpc

from etcdpy.client import rpcs

if TYPE_CHECKING:
    from collections.abc import Callable

    Script = Callable[["ScriptedServer", str, grpc.ServicerContext], None]

Code = grpc.StatusCode
TIMEOUT_S = 30.0
RESPONSE_TYPES = {rpc.path: rpc.response for rpc in vars(rpcs).values() if isinstance(rpc, rpcs.UnaryRpc)}


class ScriptedServer(grpc.GenericRpcHandler):
    """A server that answers every unary call with an empty message, unless its script aborts the call."""

    def __init__(self, script: Script | None = None) -> None:
        self.calls: list[str] = []
        self.script = script
        self.stopping = threading.Event()
        self.server = grpc.server(ThreadPoolExecutor(4), handlers=[self])
        self.endpoint = f"127.0.0.1:{self.server.add_insecure_port('127.0.0.1:0')}"
        self.server.start()

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler:
        name = details.method.rpartition("/")[2]

        def respond(request: bytes, context: grpc.ServicerContext) -> bytes:
            self.calls.append(name)
            if self.script is not None:
                self.script(self, name, context)
            response: bytes = (
                RESPONSE_TYPES[details.method](token="t").SerializeToString()
                if name == "Authenticate"
                else b""
            )
            return response

        return grpc.unary_unary_rpc_method_handler(respond)

    def stop(self) -> None:
        self.stopping.set()
        self.server.stop(None).wait(TIMEOUT_S)


def stop_during_call(server: ScriptedServer, name: str, context: grpc.ServicerContext) -> None:
    """Stop the server while the call is in progress."""
    threading.Thread(target=server.stop).start()
    server.stopping.wait(TIMEOUT_S)
    context.abort(Code.UNAVAILABLE, "never seen")
