"""Finds the backpressure state for an HTTP request. Requests on one HTTP/2 connection share that state."""

from abc import abstractmethod
from typing import TYPE_CHECKING

from mypy_extensions import mypyc_attr

from etcdpy.api.rpc.grpc.backpressure import Backpressure, Client
from etcdpy.net.http1.messages import Body, Request

if TYPE_CHECKING:
    import asyncio


@mypyc_attr(allow_interpreted_subclasses=True)
class MultiplexedRequest(Request):
    """A request on an HTTP/2 connection."""

    __slots__ = ()

    def __init__(
        self,
        method: str,
        target: str,
        headers: dict[str, str],
        body: Body,
        transport: asyncio.BaseTransport | None,
    ) -> None:
        super().__init__(method, target, headers, body, transport)  # mypyc leaks instances that inherit this

    @property
    @abstractmethod
    def client(self) -> Client:
        """The backpressure state of this request's connection."""


def client_of(request: Request, shared: Backpressure) -> Client:
    """Return the backpressure `Client`: one per HTTP/2 connection, or a new one per HTTP/1.1 request."""
    return request.client if isinstance(request, MultiplexedRequest) else Client(shared, request.remote)
