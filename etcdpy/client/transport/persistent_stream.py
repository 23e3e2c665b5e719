"""Base class of the streams for watches and lease renewals, which are reopened whenever they break.

A broken stream is reopened at another endpoint if necessary. Subclasses send the initial requests of each new
stream and handle the responses.
"""

import asyncio
from abc import ABC, abstractmethod
lazy from contextlib import AbstractContextManager

import grpc
lazy from google.protobuf.message import Message

from etcdpy.client.errors import AuthFailed, Cancelled, Closed, EtcdError, error_from_rpc
from etcdpy.client.problems import BLIP_S
from etcdpy.client.transport import Stream, forks
from etcdpy.client.transport.retry import (
    AUTHENTICATIONS_MAX,
    Backoff,
    is_stream_interrupted,
    is_token_refused,
)
lazy from etcdpy.client.rpcs import BidirectionalRpc
lazy from etcdpy.client.settings import Endpoint
lazy from etcdpy.client.transport.caller import Caller


class PersistentStream[Request: Message, Response: Message](ABC):
    """Keeps one stream open while `is_needed` returns True. All hooks are called with `lock` held.

    Args:
        caller: supplies the endpoint and the token.
        rpc: the RPC to open.
        name: the name of the background thread or task.
    """

    def __init__(self, caller: Caller, rpc: BidirectionalRpc[Request, Response], name: str) -> None:
        self.caller = caller
        self._lock = caller.transport.new_lock()
        self.last_error: EtcdError | None = None
        """The error that ended the last stream. Reset to None when a new stream gets a response."""
        self.reporter = caller.problems.reporter(name)
        self.reporter.close()  # most owners of a stream report its failures in their own way
        self._rpc = rpc
        self._name = name
        self._stream: Stream[Request, Response] | None = None
        self._target: Endpoint | None = None
        """The endpoint of the latest stream."""
        self._is_running = False
        self._token = ""
        self._is_token_confirmed = False
        self._rejected_tokens = 0
        forks.register(self)

    @property
    def lock(self) -> AbstractContextManager[object]:
        """The lock for all state of the stream."""
        forks.reset_if_forked()
        return self._lock

    def after_fork(self) -> None:
        """Drop the parent's stream and background coroutine. Subclasses also drop watches or leases."""
        self._stream = None
        self._is_running = False

    # Hooks for subclasses.

    @abstractmethod
    def is_needed(self) -> bool:
        """Return whether a stream is needed."""

    @abstractmethod
    def on_open(self) -> None:
        """Send the requests that a new stream needs."""

    @abstractmethod
    def on_response(self, response: Response) -> None:
        """Handle one response."""

    @abstractmethod
    def on_failure(self, error: EtcdError) -> None:
        """End all watches or leases with this permanent error, so that no stream is needed anymore."""

    def can_reopen(self, error: EtcdError) -> bool:
        """Return whether to open a new stream after this error, instead of calling `on_failure`."""
        if isinstance(error, Closed):
            return False
        if isinstance(error, AuthFailed):  # a fixed password never gets better
            return self.is_needed() and not isinstance(self.caller.settings.password, str | bytes)
        if is_token_refused(error):
            return self._can_authenticate()
        return is_stream_interrupted(error)

    # Methods for subclasses.

    def ensure_running(self) -> None:
        """Start the background coroutine unless it is already running. Raises Closed."""
        if self.caller.is_closed:
            raise Closed("the client is closed")
        if not self._is_running:
            self.caller.transport.run_in_background(self._run(), self._name)
            self._is_running = True

    def send(self, request: Request) -> None:
        """Send a request if a stream is open. Otherwise drop it: `on_open` sends what a new stream needs."""
        if self._stream is not None:
            self._stream.send(request)

    def confirm_token(self) -> None:
        """Record that the server has accepted the token of this stream."""
        self._is_token_confirmed = True
        self._rejected_tokens = 0
        self.reporter.resolve()

    @property
    def is_token_unconfirmed(self) -> bool:
        """Whether this stream uses a cached token that the server has not accepted yet."""
        return bool(self._token) and not self._is_token_confirmed

    def reopen_with_new_token(self) -> bool:
        """Reopen the stream with a new token, since the server rejected the old one.

        Return False if there is no user, or if too many tokens in a row were rejected.
        """
        if self._stream is None:
            return True  # an earlier response has already triggered the reopening
        if not self._can_authenticate():
            return False
        self._discard_token(self._token)
        self.reopen()
        return True

    def reopen(self) -> None:
        """Cancel the stream, so that it is reopened at the next endpoint."""
        if self._stream is not None:
            self._stream.cancel()
            self._stream = None

    def close_if_idle(self) -> None:
        """Close the stream if it is no longer needed."""
        if not self.is_needed():
            self.reporter.drop()
            if self._stream is not None:
                self._stream.cancel()

    def close(self) -> None:
        """End the stream because the client is being closed."""
        with self.lock:
            self.on_failure(Closed("the client is closed"))
            self.close_if_idle()

    def background_error(self, error: BaseException) -> EtcdError:
        """Convert the exception that ended a background coroutine to the error that callers get."""
        text = f"the client's {self._name} stream has failed: {error!r}"
        if isinstance(error, asyncio.CancelledError):
            return Cancelled(text, grpc.StatusCode.CANCELLED)
        return EtcdError(text)

    def _can_authenticate(self) -> bool:
        return self.caller.settings.user is not None and self._rejected_tokens < AUTHENTICATIONS_MAX

    # The background coroutine.

    async def _run(self) -> None:
        try:
            await self._run_streams()
        except BaseException as error:
            # Fail all watches or leases, or their users would wait forever.
            with self.lock:
                self._is_running = False
                self.on_failure(self.background_error(error))
            raise
        finally:
            self.reporter.drop()

    async def _run_streams(self) -> None:
        backoff = self.caller.new_backoff()
        while self._continue_if_needed():
            target = self.caller.current_endpoint
            error = await self._run_stream(target, backoff)
            with self.lock:
                self._stream = None
                self.last_error = error
                if not self.is_needed():
                    continue
                if error is not None and not self.can_reopen(error):
                    self.on_failure(error)
                    continue
                self.reporter.report(f"not connected: {error or 'the stream has ended'}", grace_s=BLIP_S)
            if error is None or not is_token_refused(error):
                self.caller.mark_failed(target)
            pause_s = backoff.next_s(is_refusal=isinstance(error, AuthFailed))
            if pause_s:
                await self.caller.transport.sleep(pause_s)

    def _continue_if_needed(self) -> bool:
        with self.lock:
            self._is_running = self.is_needed()
            return self._is_running

    async def _run_stream(self, target: Endpoint, backoff: Backoff) -> EtcdError | None:
        """Handle one stream until it ends. Return its error, or None if the server closed it."""
        caller = self.caller
        stream = None
        try:
            caller.clusters.check(target)
            self._is_token_confirmed = not caller.has_token
            self._token = await caller.token(caller.deadline(caller.settings.timeout))
            metadata = caller.metadata(token=self._token, require_leader=caller.settings.require_leader)
            stream = await caller.transport.open_stream(target, self._rpc, metadata)
            with self.lock:
                self._stream = stream
                self._target = target
                self.on_open()
                self.close_if_idle()
            async for response in stream.responses():
                await caller.clusters.accept(target, response, None)
                with self.lock:
                    backoff.reset()
                    self.last_error = None
                    self.on_response(response)
        except grpc.RpcError as raw:
            error = error_from_rpc(raw)
            if is_token_refused(error):
                self._discard_token(self._token)
            return error
        except EtcdError as found:
            return found
        except ValueError:
            # grpcio raises ValueError for a channel that was closed during the RPC.
            return Closed("the client is closed")
        finally:
            if stream is not None:
                stream.cancel()  # even if the RPC has ended, grpcio is still waiting for our next request
        return None

    def _discard_token(self, token: str) -> None:
        self._rejected_tokens += 1
        self.caller.discard_token(token)
