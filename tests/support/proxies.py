"""Running proxies: `gateway start` and `grpc-proxy start` of etcdpy and of etcd."""

from contextlib import ExitStack
from typing import TYPE_CHECKING, Self

from etcdpy.testing.ports import free_ports
from tests.support.relay import Relay
from tests.support.server import Server

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path
    from types import TracebackType

    from tests.support.programs import Kind


class _Proxy(Server):
    """A proxy in front of some endpoints. Its own endpoint is `endpoint`."""

    name: str

    def __init__(
        self, kind: Kind, directory: Path, endpoints: Sequence[str], flags: Sequence[str] = ()
    ) -> None:
        super().__init__(kind, directory, flags)
        self._endpoints = endpoints

    def _arguments(self) -> list[str]:
        endpoints = ",".join(self._endpoints)
        return [self.name, "start", f"--endpoints={endpoints}", f"--listen-addr={self.endpoint}"]


class Gateway(_Proxy):
    """A proxy that forwards TCP connections."""

    name = "gateway"
    ready_line = "ready to proxy client requests"


class GrpcProxy(_Proxy):
    """A proxy that forwards calls.

    Attributes:
        round_trip_s: if set before the `with` block, a relay on loopback delays the bytes to each endpoint.
    """

    name = "grpc-proxy"
    ready_line = "started gRPC proxy"
    round_trip_s = 0.0

    def __enter__(self) -> Self:
        with ExitStack() as relays:
            if self.round_trip_s:
                self._endpoints = [self._delay(endpoint, relays) for endpoint in self._endpoints]
            self.start()
            self._relays = relays.pop_all()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        with self._relays:
            self.kill()

    def _delay(self, endpoint: str, relays: ExitStack) -> str:
        """Start a relay to an endpoint, and return the relay's endpoint."""
        host, _, port = endpoint.rpartition(":")
        relay = Relay(free_ports(1)[0], int(port))
        relay.delay_s = lambda _: self.round_trip_s / 2
        return f"{host}:{relays.enter_context(relay).port}"

    def _arguments(self) -> list[str]:
        return [*super()._arguments(), f"--advertise-client-url={self.endpoint}"]
