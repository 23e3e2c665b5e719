"""The hooks through which the audit log follows requests of the v2 API."""

from collections.abc import Callable
from typing import Protocol

from etcdpy.api.callbacks import result_of
lazy from etcdpy.net.http1.messages import Request as HttpRequest
lazy from etcdpy.proto.etcdserver_pb2 import Request
lazy from etcdpy.server.interfaces.proposals import Done, Result
lazy from etcdpy.server.requests.membership_changes import MemberChange


class V2Observer(Protocol):
    """Each method is called with a new request, and returns the callback for its result."""

    def key_request(self, http: HttpRequest, request: Request, user: str, *, is_watch: bool) -> Done:
        """`user` is empty unless the request has a valid login."""

    def member_change(self, http: HttpRequest, request: MemberChange | None) -> Done:
        """`request` is None if the change is refused before it is read."""


async def recorded_result(start: Callable[[Done], None], record: Done) -> Result:
    """Like `result_of`. `record` gets the result even if the client has disconnected by then."""

    def start_recording(done: Done) -> None:
        def finished(result: Result) -> None:
            record(result)
            done(result)

        start(finished)

    return await result_of(start_recording)
