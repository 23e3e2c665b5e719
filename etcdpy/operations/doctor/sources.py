"""Queries one member over the network. No request changes data, and each has a timeout."""

import time
from dataclasses import dataclass, field, replace
from typing import Final, Protocol

import grpc
lazy from google.protobuf.message import Message

from etcdpy.client import rpcs
from etcdpy.client.errors import (
    TEXT_INVALID_TOKEN,
    TEXT_OLD_AUTH_REVISION,
    TEXT_PERMISSION_DENIED,
    TEXT_USER_EMPTY,
    EtcdError,
    NoLeader,
    error_from_rpc,
)
from etcdpy.client.settings import Endpoint
from etcdpy.client.sync_async import run_sync
from etcdpy.client.transport.caller import Caller
from etcdpy.client.transport.sync_transport import SyncTransport
from etcdpy.operations.doctor.causes import Failure, FailureCause
from etcdpy.operations.doctor.connection import diagnose
from etcdpy.operations.doctor.metrics import parse_command_line, parse_metrics
from etcdpy.operations.doctor.observations import ClockOffset, Contact
from etcdpy.operations.doctor.sockets import Dialer
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.client.settings import Settings
lazy from etcdpy.operations.doctor.observations import TlsPort

# With this metadata, a member does not treat the client certificate's common name as the user.
WITHOUT_CERTIFICATE_USER: Final = (("grpcgateway-accept", "application/json"),)
AUTH_ERRORS: Final = (TEXT_USER_EMPTY, TEXT_PERMISSION_DENIED, TEXT_INVALID_TOKEN, TEXT_OLD_AUTH_REVISION)
CLOCK_POLL_S: Final = 0.1


class Source(Protocol):
    """A member that doctor can query. All methods block."""

    @property
    def url(self) -> str:
        """The member's address, including the scheme."""

    def connect(self) -> Contact:
        """Request the status without a token. Return a contact with the status or the error."""

    def call[Request: Message, Response: Message](
        self, rpc: rpcs.UnaryRpc[Request, Response], request: Request, token: str
    ) -> Response:
        """Send a request that changes no data. Raises EtcdError."""

    def is_auth_enabled(self) -> bool | None:
        """Return whether reading keys requires a login; None if unknown."""

    def with_details(self, contact: Contact) -> Contact:
        """Return the contact with the member's metrics, clock offset and certificate added."""

    def with_exact_clock(self, contact: Contact) -> Contact:
        """Return the contact with the clock offset measured to a fraction of a second."""


@dataclass(frozen=True, slots=True)
class Access:
    """The settings for connecting to members.

    Attributes:
        settings: the given endpoints, TLS, the user or token, and the timeout of each step.
        uses_certificate_user: whether requests run as the user named in the client certificate.
        hash_timeout_s: the timeout for hashes; None skips them.
        hashes_only_if_cheap: skip hashes for large databases, and tolerate a refused hash request.
        tries_writes: whether to send a test write through each member.
        ports: cached handshakes without a certificate, by URL. A member logs each handshake that it rejects,
            so repeated examinations share this cache.
    """

    settings: Settings
    uses_certificate_user: bool = True
    hash_timeout_s: float | None = None
    hashes_only_if_cheap: bool = False
    tries_writes: bool = True
    ports: dict[str, TlsPort | None] = field(default_factory=dict)

    def dialer(self, url: str) -> Dialer:
        """Return a dialer for a URL. Raises BadEndpoint."""
        return Dialer.like_client(self.settings, Endpoint.parse(url), self.settings.dial_timeout)

    def port_without_certificate(self, url: str) -> TlsPort | None:
        """Inspect a port without a client certificate; None if the handshake fails. Raises BadEndpoint."""
        if self.ports.get(url) is None:
            self.ports[url] = self.dialer(url).inspect(as_stranger=True)
        return self.ports[url]


class RemoteSource:
    """The member at one endpoint. The constructor raises BadEndpoint."""

    def __init__(self, endpoint: str, access: Access) -> None:
        self._access = access
        self._dialer = access.dialer(endpoint)
        self._endpoint = self._dialer.endpoint
        self._timeout_s = access.settings.timeout or access.settings.dial_timeout
        settings = replace(access.settings, endpoints=(endpoint,), user=None, password=None, token=None)
        self._transport = SyncTransport(settings)
        self._caller = Caller(settings, self._transport)
        self.url = self._dialer.url

    def close(self) -> None:
        self._transport.close()

    def connect(self) -> Contact:
        """Request the status without a token. Return a contact with the status or the error."""
        try:
            # No retries, so that a closed port fails immediately.
            sending = self._transport.send(
                self._endpoint, rpcs.STATUS, pb.StatusRequest(), self._timeout_s, self._metadata("")
            )
            return Contact(url=self.url, status=run_sync(sending))
        except grpc.RpcError as raised:
            text = error_from_rpc(raised).text
        except (EtcdError, OSError, ValueError) as raised:  # the channel could not be opened
            text = str(raised)
        if text.startswith("etcdserver: "):
            return Contact(url=self.url, refusal=text)
        if (failure := diagnose(self._dialer)) is not None:
            return Contact(url=self.url, failure=failure)
        try:
            return Contact(url=self.url, status=self.call(rpcs.STATUS, pb.StatusRequest(), ""))
        except EtcdError as error:
            if str(error).startswith("etcdserver: "):
                return Contact(url=self.url, refusal=str(error))
            return Contact(url=self.url, failure=_call_failure(error))

    def call[Request: Message, Response: Message](
        self, rpc: rpcs.UnaryRpc[Request, Response], request: Request, token: str
    ) -> Response:
        """Send an RPC, retrying only as `etcdpy.client.transport.retry` allows. Raises EtcdError."""
        is_hash = isinstance(request, pb.HashKVRequest)
        timeout_s = self._access.hash_timeout_s if is_hash else self._timeout_s
        caller = self._caller.with_metadata(self._metadata(token))
        try:
            # A member whose data is damaged or wrong refuses a hash with an error that invites a retry. The
            # retries would go on until the timeout, so send a hash request only once.
            return run_sync(
                caller.call(rpc, request, timeout=timeout_s, repeatable=False if is_hash else None)
            )
        except OSError as error:  # an unusable TLS file
            raise EtcdError(str(error)) from error
        except ValueError:  # this error's message would contain the token
            raise EtcdError(TEXT_INVALID_TOKEN if token else "the call cannot be sent") from None

    def _metadata(self, token: str) -> tuple[tuple[str, str], ...]:
        metadata = () if self._access.uses_certificate_user else WITHOUT_CERTIFICATE_USER
        return (*metadata, ("token", token)) if token else metadata

    def is_auth_enabled(self) -> bool | None:
        """Try an anonymous read. AuthStatus is avoided because it writes to the log and needs a quorum."""
        request = pb.RangeRequest(key=b"health", serializable=True, count_only=True)
        caller = self._caller.with_metadata(WITHOUT_CERTIFICATE_USER)
        try:
            run_sync(caller.call(rpcs.RANGE, request, timeout=self._timeout_s, repeatable=False))
        except EtcdError as error:
            return True if error.text in AUTH_ERRORS else None
        return False

    def with_details(self, contact: Contact) -> Contact:
        """Return the contact with the member's metrics, clock offset and certificate added."""
        try:
            page = self._dialer.get("/metrics", self._timeout_s)
            metrics = parse_metrics(page.text)
        except (OSError, ValueError) as error:
            contact = replace(contact, metrics_problem=str(error))
        else:
            if contact.member_id in (0, metrics.member_id):
                metrics = replace(metrics, flags=metrics.flags or self._command_line())
                contact = replace(contact, metrics=metrics, clock=page.clock)
            else:
                contact = replace(contact, metrics_problem="the endpoint leads to several members")
        if contact.has_leader is None:
            contact = replace(contact, reports_no_leader=self._reports_no_leader())
        return replace(contact, port=self._port(contact)) if self._dialer.is_secure else contact

    def _reports_no_leader(self) -> bool:
        """Send an RPC that requires a leader. A member checks for a leader before it checks the login."""
        caller = self._caller.with_metadata(self._caller.metadata(require_leader=True))
        try:
            run_sync(caller.call(rpcs.STATUS, pb.StatusRequest(), timeout=self._timeout_s, repeatable=False))
        except EtcdError as error:
            return isinstance(error, NoLeader)
        return False

    def _command_line(self) -> dict[str, str]:
        try:
            return parse_command_line(self._dialer.get("/debug/vars", self._timeout_s).text)
        except OSError, ValueError, RecursionError:
            return {}

    def _port(self, contact: Contact) -> TlsPort | None:
        """Inspect the TLS port. Connect without a certificate only if `--client-cert-auth` is unknown."""
        port = self._dialer.inspect(as_stranger=False)
        if port is None or not self._dialer.has_certificate:
            return port
        flag = contact.metrics.flags.get("client-cert-auth") if contact.metrics else None
        if flag in ("true", "false"):
            return replace(port, needs_certificate=flag == "true")
        # With TLS 1.2, a rejected client never completes the handshake, and `stranger` is then None.
        stranger = self._access.port_without_certificate(self.url)
        return replace(port, needs_certificate=stranger is None or stranger.needs_certificate)

    def with_exact_clock(self, contact: Contact) -> Contact:
        """Poll the HTTP Date header for one second. Its resolution is 1 s; each sample narrows the offset."""
        clock = contact.clock
        end = time.monotonic() + 1
        while clock is not None and time.monotonic() < end:
            try:
                other = self._dialer.get("/version", self._timeout_s).clock or clock
            except OSError:
                break
            least_s = max(clock.least_s, other.least_s)
            most_s = min(clock.most_s, other.most_s)
            if least_s > most_s:  # a clock was adjusted, or the server caches its Date header
                break
            clock = ClockOffset(least_s, most_s)
            time.sleep(CLOCK_POLL_S)
        return replace(contact, clock=clock)


def _call_failure(error: EtcdError) -> Failure:
    """Return the failure to report for a server that speaks HTTP/2 but returns no status."""
    if error.code is grpc.StatusCode.DEADLINE_EXCEEDED:
        return Failure(FailureCause.NO_RESPONSE)
    if error.code is grpc.StatusCode.UNIMPLEMENTED:
        return Failure(FailureCause.NOT_ETCD)
    # grpcio's message for a failed connection is long, and ends with the actual reason.
    return Failure(FailureCause.CALL_FAILED, str(error).rpartition("last error: ")[2])
