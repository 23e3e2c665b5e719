"""Sends RPCs to the cluster: chooses the endpoint, adds the token, enforces the deadline and retries.

`Caller` decides what happens when an RPC fails. A `Transport` sends one request to one endpoint.
"""

import copy
import os
import time
from collections.abc import AsyncIterator, Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final
lazy import random

import grpc
lazy from google.protobuf.message import Message

from etcdpy.client import rpcs
from etcdpy.client.errors import (
    TEXT_AUTH_NOT_ENABLED,
    AuthFailed,
    Cancelled,
    Closed,
    DeadlineExceeded,
    EtcdError,
    Unavailable,
    error_from_rpc,
    error_from_status,
)
from etcdpy.client.problems import Problems
from etcdpy.client.settings import BadEndpoint, Endpoint, Settings, needs_tls
from etcdpy.client.transport import forks
from etcdpy.client.transport.cluster_choice import ClusterChoice
from etcdpy.client.transport.retry import Attempts, Backoff, Decision, is_unprocessed
from etcdpy.client.transport.token_cache import TokenCache
from etcdpy.foundation.text_input import find_wrapping, read_password_file
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.client.namespace import Namespace
lazy from etcdpy.client.transport import Metadata, Transport
lazy from etcdpy.client.transport.term import Term

# After these errors the next RPC goes to another endpoint, even if the failed RPC is not retried.
_MEMBER_IN_TROUBLE: Final = frozenset({grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED})


class Default:
    """The type of `DEFAULT`, which selects the client's own timeout, whereas None means no limit."""

    def __repr__(self) -> str:
        return "DEFAULT"


DEFAULT: Final = Default()
Timeout = float | Default | None


@dataclass(slots=True)
class _SharedState:
    """State that a `Caller` shares with its copies."""

    is_closed: bool = False
    password: str = field(default="", repr=False)


class Caller:
    """Sends RPCs to the current endpoint, and fails over to the next endpoint on errors.

    Attributes:
        term: the leadership with which the writes, watches and views of this copy end, if any.
        on_failure: called with the endpoint after each attempt that could not reach it or got no response.
        namespace: translates the keys of all requests and responses; None leaves them unchanged.
        problems: what is wrong in the client's background parts.
    """

    def __init__(self, settings: Settings, transport: Transport) -> None:
        self.settings = settings
        self.transport = transport
        self.term: Term | None = None
        self.rng = random.Random()
        self.namespace: Namespace | None = None
        self.problems = Problems(forks.new_lock())
        forks.register(self.problems)
        self._shared = _SharedState()
        self.on_failure: Callable[[Endpoint], None] | None = None
        self._endpoints = [Endpoint.parse(text) for text in settings.endpoints]
        if needs_tls(settings):
            self._endpoints = [other for other in self._endpoints if not other.is_plain(settings.tls)]
        self._endpoints_lock = transport.new_lock()
        self._metadata: Metadata = ()
        self._token_cache = TokenCache(transport, self._authenticate)
        self.clusters = ClusterChoice(self)

    def with_metadata(self, metadata: Metadata) -> Caller:
        """Return a copy that adds this metadata to each RPC, for example another user's token.

        The copy shares the connections and the current endpoint, so all copies fail over together.
        """
        caller = copy.copy(self)
        caller._metadata = tuple(metadata)
        return caller

    def with_namespace(self, prefix: bytes) -> Caller:
        """Return a copy that shares the connections and appends `prefix` to the current namespace."""
        caller = copy.copy(self)
        caller.namespace = Namespace(self.cluster_key(prefix))
        return caller

    def cluster_key(self, key: bytes) -> bytes:
        """Return a key as the cluster stores it, including the namespace prefix."""
        return key if self.namespace is None else self.namespace.prefix + key

    @property
    def is_closed(self) -> bool:
        """Whether the client was closed, through this caller or one of its copies."""
        return self._shared.is_closed

    @is_closed.setter
    def is_closed(self, is_closed: bool) -> None:
        self._shared.is_closed = is_closed

    # Endpoints.

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The endpoints as they were passed to the client, starting with the current one."""
        return tuple(endpoint.text for endpoint in self._endpoints)

    @property
    def current_endpoint(self) -> Endpoint:
        """The endpoint that RPCs use until it fails."""
        return self._endpoints[0]

    def mark_failed(self, failed: Endpoint) -> None:
        """Switch to the next endpoint, unless another RPC has already switched."""
        if self.on_failure is not None:
            self.on_failure(failed)
        with self._endpoints_lock:
            if self.current_endpoint is failed:
                self._endpoints[:] = [*self._endpoints[1:], failed]

    def set_endpoints(self, endpoints: Iterable[str]) -> None:
        """Replace all endpoints. Raises BadEndpoint."""
        parsed = [Endpoint.parse(text) for text in endpoints]
        if not parsed:
            raise BadEndpoint("a client needs an endpoint")
        with self._endpoints_lock:
            self._endpoints[:] = parsed

    def add_endpoint(self, endpoint: Endpoint) -> None:
        """Append an endpoint to the failover order."""
        with self._endpoints_lock:
            self._endpoints.append(endpoint)

    def remove_endpoint(self, endpoint: Endpoint) -> None:
        """Remove an endpoint, unless it is the only one."""
        with self._endpoints_lock:
            self._endpoints[:] = [other for other in self._endpoints if other != endpoint] or [endpoint]

    def find_endpoint(self, text: str) -> Endpoint:
        """Return the client's endpoint with this text, or else parse the text. Raises BadEndpoint."""
        return next(
            (endpoint for endpoint in self._endpoints if endpoint.text == text), None
        ) or Endpoint.parse(text)

    # RPCs.

    async def call[Request: Message, Response: Message](
        self,
        rpc: rpcs.UnaryRpc[Request, Response] | rpcs.BidirectionalRpc[Request, Response],
        request: Request,
        *,
        timeout: Timeout = DEFAULT,
        endpoint: str | None = None,
        repeatable: bool | None = None,
        writes: bool = False,
    ) -> Response:
        """Send a request and return its response. Retry until the timeout, if the rules in `retry` allow.

        Args:
            rpc: for a bidirectional stream, the first response is returned and the stream is cancelled.
            timeout: the total time for all attempts, in seconds; None for no limit.
            endpoint: use only this endpoint.
            repeatable: overrides `rpc.repeatable`, which is explained in `rpcs`.
            writes: the RPC changes state although it is repeatable, so its errors must set `maybe_applied`.

        Raises:
            EtcdError: the request failed. The subclass depends on the gRPC status.
        """
        fixed = None if endpoint is None else self.find_endpoint(endpoint)
        deadline = self.deadline(timeout)
        if self.namespace is not None:
            request = self.namespace.enter_copy(request)
        if repeatable is None:
            repeatable = getattr(rpc, "repeatable", False)
        has_user = self.settings.user is not None
        attempts: Attempts | None = None  # created lazily, like `backoff`: most RPCs succeed at once
        backoff: Backoff | None = None
        try:
            while True:
                target = fixed or self._endpoints[0]
                token = await self._token_for(rpc, deadline) if has_user or self.settings.token else ""
                metadata = self.metadata(token=token) if token else self._metadata
                try:
                    if fixed is None:
                        self.clusters.check(target)
                    if isinstance(rpc, rpcs.UnaryRpc):
                        sender = self.term or self.transport
                        response = await sender.send(target, rpc, request, _left(deadline), metadata)
                    else:
                        response = await self.first_response(target, rpc, request, _left(deadline), metadata)
                    if fixed is None:
                        await self.clusters.accept(target, response, deadline)
                except (grpc.RpcError, Unavailable, ValueError) as raw:
                    error = self._error_of_attempt(raw, deadline)
                    is_refused = is_unprocessed(raw)
                else:
                    if self.namespace is not None:
                        self.namespace.leave(response)
                    return response
                attempts = attempts or self._new_attempts(repeatable=repeatable)
                backoff = backoff or self.new_backoff(fixed)
                if is_refused:
                    has_other = fixed is None and len(self._endpoints) > 1
                    decision = attempts.decide_unprocessed(has_other_endpoint=has_other)
                else:
                    decision = attempts.decide(error)
                await self._prepare_retry(error, decision, target, token, backoff, deadline)
        except EtcdError as last:
            last.maybe_applied = (
                attempts is not None and attempts.maybe_executed and (writes or not repeatable)
            )
            raise

    def _new_attempts(self, *, repeatable: bool) -> Attempts:
        settings = self.settings
        return Attempts(repeatable=repeatable, has_user=settings.user is not None, token=settings.token)

    async def first_response[Request: Message, Response: Message](
        self,
        target: Endpoint,
        rpc: rpcs.BidirectionalRpc[Request, Response],
        request: Request,
        timeout: float | None,
        metadata: Metadata,
    ) -> Response:
        """Send one request on a new stream, and return the first response. Raises the transport's errors."""
        stream = await self.transport.open_stream(target, rpc, metadata, timeout)
        try:
            stream.send(request)
            async for response in stream.responses():
                return response
        finally:
            stream.cancel()
        raise error_from_status(grpc.StatusCode.UNAVAILABLE, "the stream has ended without a response")

    def _error_of_attempt(
        self, raw: grpc.RpcError | Unavailable | ValueError, deadline: float | None
    ) -> EtcdError:
        """Convert a transport exception to an EtcdError. Raises Closed."""
        if isinstance(raw, grpc.RpcError):
            error = error_from_rpc(raw)
            if isinstance(error, Cancelled) and deadline is not None and time.monotonic() >= deadline:
                # The server also enforces the deadline, and its stream reset can arrive before grpcio's timer
                # fires.
                return error_from_status(grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded")
            return error
        if isinstance(raw, Unavailable):
            return raw
        # grpcio raises ValueError for a channel that was closed during the RPC.
        raise (Closed("the client is closed") if self.is_closed else raw) from None

    async def _prepare_retry(
        self,
        error: EtcdError,
        decision: Decision,
        target: Endpoint,
        token: str,
        backoff: Backoff,
        deadline: float | None,
    ) -> None:
        """Back off and select the endpoint for the next attempt, or raise if no retry is allowed."""
        if decision is Decision.RAISE:
            if error.code in _MEMBER_IN_TROUBLE:
                self.mark_failed(target)
            raise error
        if decision is Decision.AUTHENTICATE:
            self.discard_token(token)
            return
        self.mark_failed(target)
        pause_s = backoff.next_s()
        if deadline is not None and time.monotonic() + pause_s >= deadline:
            raise error
        if pause_s:
            await self.transport.sleep(pause_s)
            if deadline is not None and time.monotonic() >= deadline:
                raise error  # the sleep overran the deadline; another attempt would only hide the cause

    async def receive[Request: Message, Response: Message](
        self,
        rpc: rpcs.ServerStreamRpc[Request, Response],
        request: Request,
        *,
        timeout: Timeout = None,
        endpoint: str | None = None,
    ) -> AsyncIterator[Response]:
        """Send a request and iterate over the stream of responses.

        Until the first response arrives, the request is retried like a read. Later errors are raised. This
        method cannot share the retry loop in `call`, because only a generator can yield between attempts.
        """
        fixed = None if endpoint is None else self.find_endpoint(endpoint)
        deadline = self.deadline(timeout)
        if self.namespace is not None:
            request = self.namespace.enter_copy(request)
        attempts = self._new_attempts(repeatable=True)
        backoff = self.new_backoff(fixed)
        while True:
            target = fixed or self.current_endpoint
            token = await self._token_for(rpc, deadline)
            has_begun = False
            try:
                if fixed is None:
                    self.clusters.check(target)
                stream = self.transport.receive(
                    target, rpc, request, _left(deadline), self.metadata(token=token)
                )
                async for response in stream:
                    has_begun = True
                    if self.namespace is not None:
                        self.namespace.leave(response)
                    yield response
            except (grpc.RpcError, Unavailable, ValueError) as raw:
                error = self._error_of_attempt(raw, deadline)
            else:
                return
            decision = Decision.RAISE if has_begun else attempts.decide(error)
            await self._prepare_retry(error, decision, target, token, backoff, deadline)

    def deadline(self, timeout: Timeout) -> float | None:
        """Return the deadline on the monotonic clock for an RPC that starts now."""
        seconds = self.settings.timeout if isinstance(timeout, Default) else timeout
        return None if seconds is None else time.monotonic() + seconds

    def new_backoff(self, fixed: Endpoint | None = None) -> Backoff:
        """Return a new backoff for the attempts of one RPC."""
        return Backoff(1 if fixed else len(self._endpoints), self.rng)

    def metadata(self, *, token: str = "", require_leader: bool = False) -> Metadata:
        """Return the gRPC metadata for an RPC."""
        pairs = [*self._metadata]
        if token:
            pairs.append(("token", token))
        if require_leader:
            pairs.append(("hasleader", "true"))
        return tuple(pairs)

    # Tokens.

    @property
    def has_token(self) -> bool:
        """Whether a token is cached, so that the next RPC does not have to fetch one."""
        return self._token_cache.has_token

    def discard_token(self, token: str) -> None:
        """Drop a token that the server has rejected."""
        self._token_cache.discard(token)

    async def token(self, deadline: float | None) -> str:
        """Return the auth token, fetching it if necessary. The result is empty if no token is needed.

        Raises:
            AuthFailed: the user or the password is wrong.
            EtcdError: the token could not be fetched.
        """
        if self.settings.token:
            return self.settings.token
        return "" if self.settings.user is None else await self._token_cache.get(deadline)

    async def _authenticate(self, deadline: float | None) -> str:
        """Log in with the last password. Read it again only if that fails, as its file may be ahead."""
        password = self._shared.password or await self._read_password()
        try:
            return await self._log_in(password, deadline)
        except AuthFailed:
            if (new := await self._read_password()) == password:
                raise
        return await self._log_in(new, deadline)

    async def _read_password(self) -> str:
        source = self.settings.password
        read = partial(read_password_file, os.fspath(source)) if isinstance(source, os.PathLike) else source
        if not callable(read):
            return read or ""
        try:
            found: object = await self.transport.run_blocking(read)
            if not isinstance(found, str):
                raise AuthFailed(f"its function has returned {type(found).__name__} instead of str")
        except Exception as error:  # that of a user's function may quote the password
            is_ours = read is not source or isinstance(error, AuthFailed)
            cause = error if is_ours else f"its function has raised {type(error).__name__}"
            text = f"cannot read the password: {cause}"
            raise AuthFailed(text, grpc.StatusCode.INVALID_ARGUMENT) from error
        self._shared.password = found
        return found

    async def _log_in(self, password: str, deadline: float | None) -> str:
        left = None if deadline is None else max(deadline - time.monotonic(), 0.0)
        request = pb.AuthenticateRequest(name=self.settings.user, password=password)
        try:
            return (await self.call(rpcs.AUTHENTICATE, request, timeout=left)).token
        except AuthFailed as error:
            if extra := find_wrapping(request.password):
                raise AuthFailed(f"{error.text} (the password has {extra})", error.code) from None
            raise
        except EtcdError as error:
            if error.text != TEXT_AUTH_NOT_ENABLED:
                raise
        return ""

    async def _token_for(self, rpc: Any, deadline: float | None) -> str:
        return "" if rpc is rpcs.AUTHENTICATE else await self.token(deadline)


def _left(deadline: float | None) -> float | None:
    """Return the seconds until the deadline. Raises DeadlineExceeded if it has passed."""
    if deadline is None:
        return None
    left = deadline - time.monotonic()
    if left <= 0:
        raise DeadlineExceeded("no time was left to send the call", grpc.StatusCode.DEADLINE_EXCEEDED)
    return left
