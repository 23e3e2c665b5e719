"""Caches the client's auth token. Concurrent RPCs that need a token share a single login.

Checking a password costs the server tens of milliseconds, and when a token expires, all RPCs need a new token
at the same time.
"""

import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import grpc

from etcdpy.client.errors import AuthFailed, DeadlineExceeded, EtcdError
from etcdpy.client.transport import Transport, forks


@dataclass(slots=True, eq=False)
class _Fetch:
    """One token request in progress, and its error if the password was rejected."""

    is_over: bool = False
    refusal: EtcdError | None = None


class TokenCache:
    """Caches a token until the server rejects it.

    Args:
        transport: the client's transport.
        fetch: requests a new token. Its argument is a deadline on the monotonic clock.
    """

    def __init__(self, transport: Transport, fetch: Callable[[float | None], Awaitable[str]]) -> None:
        self._request = fetch
        self._lock = transport.new_lock()
        self._changed = transport.new_condition(self._lock)
        self._value: str | None = None
        self._fetch: _Fetch | None = None
        forks.register(self)

    def after_fork(self) -> None:
        """Drop the parent's pending token request, whose response never reaches the child."""
        self._fetch = None

    @property
    def has_token(self) -> bool:
        """Whether a token is cached."""
        return self._value is not None

    def discard(self, token: str) -> None:
        """Discard a token that the server has rejected."""
        with self._lock:
            if self._value == token:
                self._value = None

    async def get(self, deadline: float | None) -> str:
        """Return the token, fetching it if necessary. Raises AuthFailed or another EtcdError."""
        own = _Fetch()
        while True:
            with self._lock:
                if self._value is not None:
                    return self._value
                if self._fetch is None:
                    self._fetch = own
                fetch = self._fetch
            if fetch is own:
                return await self._fetch_token(own, deadline)
            await self._wait(fetch, deadline)

    async def _fetch_token(self, fetch: _Fetch, deadline: float | None) -> str:
        try:
            token = await self._request(deadline)
            self._value = token
        except AuthFailed as error:
            fetch.refusal = error
            raise
        finally:
            with self._lock:
                fetch.is_over = True
                self._fetch = None
                self._changed.notify()
        return token

    async def _wait(self, fetch: _Fetch, deadline: float | None) -> None:
        """Wait until another caller's token request has finished.

        A rejected password fails all waiting callers. After any other error each caller tries again, because
        the failed request may simply have had a shorter deadline.
        """
        left = None if deadline is None else max(deadline - time.monotonic(), 0.0)
        if not await self._changed.wait_for(lambda: fetch.is_over, left):
            raise DeadlineExceeded("the token was not fetched in time", grpc.StatusCode.DEADLINE_EXCEEDED)
        if fetch.refusal is not None:
            raise AuthFailed(fetch.refusal.text, fetch.refusal.code)
