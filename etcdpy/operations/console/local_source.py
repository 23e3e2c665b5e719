"""Lets the doctor checks, which run in another thread, read the local member through its event loop."""

from collections.abc import Callable, Iterable
from concurrent.futures import Future
from dataclasses import replace
from typing import Final
lazy import asyncio

import grpc
lazy from google.protobuf.message import Message

from etcdpy.api.rpc.grpc.errors import to_rpc_error
from etcdpy.client.errors import DeadlineExceeded, EtcdError, Unavailable, error_from_status
from etcdpy.foundation.metrics import Family, exposition
from etcdpy.foundation.threads import complete
from etcdpy.operations.doctor.certificates import certificates_in
from etcdpy.operations.doctor.metrics import parse_metrics
from etcdpy.operations.doctor.observations import ClockOffset, Contact, TlsPort
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.api.rpc.grpc.member_view import MemberView
lazy from etcdpy.client.rpcs import UnaryRpc
lazy from etcdpy.config.settings import Config
lazy from etcdpy.server.interfaces.proposals import Result

# Timeout for calls into the event loop, so that the thread exits if the loop has stopped.
LOOP_WAIT_S: Final = 30.0


class LocalSource:
    """The doctor's `Source` for the local member. The caller is responsible for checking permissions."""

    def __init__(
        self,
        config: Config,
        member: MemberView,
        families: Callable[[], Iterable[Family]],
        loop: asyncio.AbstractEventLoop,
        timeout_s: float,
    ) -> None:
        self._config = config
        self._member = member
        self._families = families
        self._loop = loop
        self._timeout_s = timeout_s
        # Use the most secure URL, because this URL determines which other members receive the token.
        self.url: str = max(config.advertise_client_urls, key=lambda url: (url.is_secure, not url.is_local))

    def connect(self) -> Contact:
        """Return a `Contact` with the local member's status."""
        return Contact(url=self.url, status=self._read(self._status))

    def call[Request: Message, Response: Message](
        self, rpc: UnaryRpc[Request, Response], request: Request, token: str
    ) -> Response:
        """Run a Status, MemberList or Alarm RPC on the local member. Raises EtcdError."""
        if isinstance(request, pb.AlarmRequest) and request.action == pb.AlarmRequest.GET:
            return rpc.response.FromString(self._list_alarms(request))
        if not isinstance(request, pb.StatusRequest | pb.MemberListRequest):
            raise EtcdError("the console's report is visible to all users, so it omits checks that need root")
        if (
            isinstance(request, pb.MemberListRequest)
            and self._member.is_learner
            and not self._member.is_read_replica
        ):
            raise EtcdError("only a read replica serves this request as a learner")
        if isinstance(request, pb.MemberListRequest) and request.linearizable:
            self._confirm_read()
        read: Callable[[], Message] = self._status if isinstance(request, pb.StatusRequest) else self._members
        return rpc.response.FromString(self._read(read).SerializeToString())

    def is_auth_enabled(self) -> bool:
        return self._read(lambda: self._member.state.auth.is_enabled)

    def with_details(self, contact: Contact) -> Contact:
        """Return `contact` with the member's metrics, clock offset and certificates added."""
        metrics = parse_metrics(self._read(lambda: exposition(self._families())))
        certificates = certificates_in(self._config.cert_file, self._config.trusted_ca_file)
        needs_certificate = metrics.flags["client-cert-auth"] == "true"
        port = (
            TlsPort(certificates=certificates, needs_certificate=needs_certificate) if certificates else None
        )
        return replace(contact, metrics=metrics, clock=ClockOffset(), port=port)

    def with_exact_clock(self, contact: Contact) -> Contact:
        """Return `contact` unchanged: the local member and the doctor share the same clock."""
        return contact

    def _status(self) -> pb.StatusResponse:
        member = self._member
        status = pb.StatusResponse.FromString(member.status())
        status.header.cluster_id = member.cluster_id
        status.header.member_id = member.member_id
        status.header.revision = member.state.store.revision
        return status

    def _members(self) -> pb.MemberListResponse:
        return pb.MemberListResponse(members=self._member.member_list())

    def _confirm_read(self) -> None:
        confirmed: Future[Exception | None] = Future()
        self._read(lambda: self._member.confirm_read(confirmed.set_result))
        if (error := self._wait_for(confirmed)) is not None:
            raise Unavailable(str(error), grpc.StatusCode.UNAVAILABLE)

    def _list_alarms(self, request: pb.AlarmRequest) -> bytes:
        """Propose the request, as the Maintenance service does, and return the encoded response."""
        applied: Future[Result] = Future()
        self._read(lambda: self._member.propose("alarm", request.SerializeToString(), applied.set_result))
        result = self._wait_for(applied)
        if result.error is not None:
            status = to_rpc_error(result.error)
            code = next(code for code in grpc.StatusCode if code.value[0] == status.code)
            raise error_from_status(code, status.message)
        return b"" if result.response is None else result.response.SerializeToString()

    def _wait_for[T](self, future: Future[T]) -> T:
        try:
            return future.result(self._timeout_s)
        except TimeoutError:
            raise DeadlineExceeded("", grpc.StatusCode.DEADLINE_EXCEEDED) from None

    def _read[T](self, read: Callable[[], T]) -> T:
        """Call a function on the event loop, and wait for its result."""
        future: Future[T] = Future()
        self._loop.call_soon_threadsafe(complete, future, read)
        return future.result(LOOP_WAIT_S)
