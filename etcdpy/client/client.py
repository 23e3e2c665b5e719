"""The two clients: `Client`, whose methods block, and `AsyncClient`, whose methods are awaited."""

from collections.abc import Awaitable, Callable, Coroutine, Iterable
from dataclasses import replace
from typing import Any, Final, Self, Unpack
lazy from threading import Event

from etcdpy.client.auth import AuthCalls
from etcdpy.client.cluster import ClusterCalls
from etcdpy.client.kv import KvCalls
from etcdpy.client.recipes.election import AsyncElection, Election
from etcdpy.client.recipes.lock import AsyncLock, Lock
from etcdpy.client.recipes.transaction import ATTEMPTS_MAX, AsyncTransaction, Transaction, conflict
from etcdpy.client.recipes.waiting_line import LineCalls
from etcdpy.client.settings import (
    DEFAULT_ENDPOINT,
    Password,
    Settings,
    SettingsArguments,
    Tls,
    check_not_plain,
    parse_endpoints,
)
from etcdpy.client.sync_async import AsyncMixin, PendingResource, SyncMixin, run_sync
from etcdpy.client.transport.async_transport import AsyncTransport
from etcdpy.client.transport.caller import Caller
from etcdpy.client.transport.sync_transport import SyncTransport
from etcdpy.client.view_calls import AsyncViewCalls, SyncViewCalls
lazy from etcdpy.client.environment import read_context_settings, read_settings
lazy from etcdpy.client.keys import Key
lazy from etcdpy.client.lease import AsyncLease, Lease
lazy from etcdpy.client.recipes.leader_task import AsyncLeaderTask, LeaderTask
lazy from etcdpy.client.recipes.semaphore import AsyncSemaphore, Semaphore
lazy from etcdpy.client.recipes.work_queue import AsyncWorkQueue, WorkQueue
lazy from etcdpy.client.transport.member_follower import MemberFollower

LOCK_TTL_S: Final = 15
RETRY_DELAY_S: Final = 1.0
_TIMEOUT_S: Final = 10.0


class AllCalls(KvCalls, LineCalls, AuthCalls, ClusterCalls):
    """Combines all API groups, which share one `Caller`."""

    _transport: SyncTransport | AsyncTransport

    def __init__(
        self,
        endpoints: str | Iterable[str] = DEFAULT_ENDPOINT,
        *,
        user: str | None = None,
        password: Password | None = None,
        tls: Tls | None = None,
        timeout: float | None = _TIMEOUT_S,
        settings: Settings | None = None,
    ) -> None:
        settings = _merge_settings(
            settings, endpoints=endpoints, user=user, password=password, tls=tls, timeout=timeout
        )
        self._check_endpoints(settings)
        self._transport = (AsyncTransport if isinstance(self, AsyncMixin) else SyncTransport)(settings)
        self._bind(Caller(settings, self._transport))
        self._watch_stream.reporter = self._caller.problems.reporter("the watches")
        self._prev_kv_stream.reporter = self._caller.problems.reporter("the watches with previous values")
        self._lease_stream.reporter = self._caller.problems.reporter("the renewals of leases")
        if settings.follow_members is not None:
            self._transport.on_channel = MemberFollower(self._caller, settings.follow_members).start

    def _check_endpoints(self, settings: Settings) -> None:
        check_not_plain(settings, settings.endpoints)

    @classmethod
    def from_env(cls, **settings: Unpack[SettingsArguments]) -> Self:
        """Return a client configured from etcdctl's environment variables, such as `ETCDCTL_ENDPOINTS`.

        This call reads the TLS files. It also queries DNS if `ETCDCTL_DISCOVERY_SRV` is set.
        Beside `http://` endpoints, the TLS variables are ignored, and are an error only with a login.

        Args:
            settings: attributes of `Settings`, which take precedence over the variables.

        Raises:
            ValueError: a variable has an invalid value, or a user is given without a password.
            OSError: a TLS file cannot be used.
            Unavailable: DNS has no SRV records for the domain.
        """
        create: Callable[..., Self] = cls
        return create(settings=read_settings(settings))

    @classmethod
    def from_context(cls, name: str, /, **settings: Unpack[SettingsArguments]) -> Self:
        """Return a client configured from the file of `etcdpyctl --context=NAME`, as by `from_env`.

        The `ETCDCTL_*` variables of the environment are ignored.

        Raises:
            ValueError: there is no such context, or its file is invalid.
            OSError: the file or a TLS file cannot be read.
        """
        create: Callable[..., Self] = cls
        return create(settings=read_context_settings(name, settings))

    def _close_streams(self) -> None:
        self._caller.is_closed = True
        self._caller.problems.is_closed = True
        self._watch_stream.close()
        self._prev_kv_stream.close()
        self._lease_stream.close()
        self._renewal_stream.close()


class Client(AllCalls, SyncViewCalls, SyncMixin):
    """A client whose methods block the calling thread. Safe for concurrent use by threads.

    Args:
        endpoints: a comma-separated string or a sequence of endpoints; see `Settings.endpoints`.
        user, password, tls, timeout: see `Settings`.
        settings: further settings, which are merged with the other arguments.

    Raises:
        ValueError: an argument contradicts a value that was set in `settings`.
    """

    _transport: SyncTransport

    def lock(self, name: Key, *, ttl: int = LOCK_TTL_S, lease: Lease | None = None) -> Lock:
        """Return a lock with this name, shared by all clients. No request is sent yet.

        Args:
            ttl: seconds after which others can acquire the lock if this client has died.
            lease: attach the lock to this existing lease. Two locks with the same name cannot share a lease.
        """
        return Lock(self, name, ttl, lease)

    def election(self, name: Key, *, ttl: int = LOCK_TTL_S, lease: Lease | None = None) -> Election:
        """Return an election with this name. No request is sent yet. See `lock` for `ttl` and `lease`."""
        return Election(self, name, ttl, lease)

    def while_leader(
        self,
        name: Key,
        task: Callable[[Leadership, Event], object],
        *,
        value: str | bytes = b"",
        ttl: int = LOCK_TTL_S,
    ) -> LeaderTask:
        """Campaign in the background, and run a task whenever this client leads.

        After a lost leadership the client campaigns again, and after an exception too, with a back-off of up
        to 30 s. Both appear in `problems`. A task that returns keeps the leadership until `wait` or `close`.

        Args:
            task: gets the election, and a `threading.Event` that is set when it must stop. With
                `AsyncClient`, it is a coroutine function that gets only the election, and is cancelled.
            value: as for `Election.campaign`.
            ttl: as for `lock`.

        Raises:
            EtcdError: the cluster cannot be reached at the start, or the user may not write under the name.
        """
        return run_sync(LeaderTask(self, Leadership, name, task, value, ttl)._open())

    def semaphore(
        self, name: Key, limit: int, *, ttl: int = LOCK_TTL_S, lease: Lease | None = None
    ) -> Semaphore:
        """Return a handle for one permit of the semaphore with this name. No request is sent yet.

        Args:
            limit: the maximum number of holders. If the holders set different limits, the lowest applies.
            ttl: seconds after which others can acquire the permit if this client has died.
            lease: attach the permit to this existing lease. Several permits can share a lease.
        """
        return Semaphore(self, name, limit, ttl, lease)

    def queue(
        self,
        name: Key,
        *,
        ttl: int = LOCK_TTL_S,
        lease: Lease | None = None,
        retry_delay: float = RETRY_DELAY_S,
        max_deliveries: int | None = None,
    ) -> WorkQueue:
        """Return the work queue with this name, shared by all clients. No request is sent yet.

        Args:
            ttl: seconds after which an item returns to the queue if its worker has died.
            lease: use this existing lease instead of granting one per item. This saves a write per item.
            retry_delay: seconds before an item is redelivered after this worker returns it to the queue. The
                delay doubles with each delivery, up to an hour or `retry_delay`, whichever is longer.
                With 0, the item returns at once, ahead of all others, which keeps their order.
            max_deliveries: an item that is not done after this many deliveries becomes a dead letter. Only
                deliveries to workers that have a `retry_delay` or `max_deliveries` are counted.
        """
        return WorkQueue(self, name, ttl, lease, retry_delay, max_deliveries)

    def transact[T](self, body: Callable[[Transaction], T]) -> T:
        """Run a function that reads and writes keys. Retry it if a key that it read changes concurrently.

        Args:
            body: the function, which is called with the transaction. It may run several times, so it must
                have no other side effects.

        Returns:
            The value that `body` returned in the successful attempt.

        Raises:
            Conflict: other clients changed the keys during every attempt.
        """
        transaction = Transaction(self)
        for _ in range(ATTEMPTS_MAX):
            result = body(transaction)
            if run_sync(transaction._commit()):
                return result
            transaction = transaction._next_attempt()
        raise conflict()

    def close(self) -> None:
        """Close this client and all its copies. This stops all RPCs, watches and lease renewals.

        Calls that are waiting for a lock, an election, a permit or an item raise `Closed`. The client spends
        up to 2 s removing their keys from the wait queues. Leases are not revoked, so they and anything that
        the client still holds expire when their TTL runs out.
        """
        run_sync(self._leave_lines())
        self._close_streams()
        self._transport.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: object, trace: object) -> None:
        self.close()


class AsyncClient(AllCalls, AsyncViewCalls, AsyncMixin):
    """A client for asyncio. It is bound to the event loop in which it sends its first request.

    Args:
        endpoints, user, password, tls, timeout, settings: as for `Client`.
    """

    _transport: AsyncTransport

    def lock(self, name: Key, *, ttl: int = LOCK_TTL_S, lease: AsyncLease | None = None) -> AsyncLock:
        """Return a lock with this name, shared by all clients. No request is sent yet.

        Args:
            ttl: seconds after which others can acquire the lock if this client has died.
            lease: attach the lock to this existing lease. Two locks with the same name cannot share a lease.
        """
        return AsyncLock(self, name, ttl, lease)

    def election(self, name: Key, *, ttl: int = LOCK_TTL_S, lease: AsyncLease | None = None) -> AsyncElection:
        """Return an election with this name. No request is sent yet. See `lock` for `ttl` and `lease`."""
        return AsyncElection(self, name, ttl, lease)

    def while_leader(
        self,
        name: Key,
        task: Callable[[AsyncLeadership], Coroutine[Any, Any, object]],
        *,
        value: str | bytes = b"",
        ttl: int = LOCK_TTL_S,
    ) -> PendingResource[AsyncLeaderTask]:
        """Run a task whenever this client leads, and cancel it otherwise; see `Client.while_leader`."""
        return PendingResource(AsyncLeaderTask(self, AsyncLeadership, name, task, value, ttl)._open())

    def semaphore(
        self, name: Key, limit: int, *, ttl: int = LOCK_TTL_S, lease: AsyncLease | None = None
    ) -> AsyncSemaphore:
        """Return a handle for one permit of the semaphore with this name. No request is sent yet.

        Args:
            limit: the maximum number of holders. If the holders set different limits, the lowest applies.
            ttl: seconds after which others can acquire the permit if this client has died.
            lease: attach the permit to this existing lease. Several permits can share a lease.
        """
        return AsyncSemaphore(self, name, limit, ttl, lease)

    def queue(
        self,
        name: Key,
        *,
        ttl: int = LOCK_TTL_S,
        lease: AsyncLease | None = None,
        retry_delay: float = RETRY_DELAY_S,
        max_deliveries: int | None = None,
    ) -> AsyncWorkQueue:
        """Return the work queue with this name, shared by all clients. No request is sent yet.

        Args:
            ttl: seconds after which an item returns to the queue if its worker has died.
            lease: use this existing lease instead of granting one per item. This saves a write per item.
            retry_delay: seconds before an item is redelivered after this worker returns it to the queue. The
                delay doubles with each delivery, up to an hour or `retry_delay`, whichever is longer.
                With 0, the item returns at once, ahead of all others, which keeps their order.
            max_deliveries: an item that is not done after this many deliveries becomes a dead letter. Only
                deliveries to workers that have a `retry_delay` or `max_deliveries` are counted.
        """
        return AsyncWorkQueue(self, name, ttl, lease, retry_delay, max_deliveries)

    async def transact[T](self, body: Callable[[AsyncTransaction], Awaitable[T]]) -> T:
        """Run a function that reads and writes keys. Retry it if a key that it read changes concurrently.

        Args:
            body: the function, which is called with the transaction. It may run several times, so it must
                have no other side effects.

        Returns:
            The value that `body` returned in the successful attempt.

        Raises:
            Conflict: other clients changed the keys during every attempt.
        """
        transaction = AsyncTransaction(self)
        for _ in range(ATTEMPTS_MAX):
            result = await body(transaction)
            if await transaction._commit():
                return result
            transaction = transaction._next_attempt()
        raise conflict()

    async def close(self) -> None:
        """Close this client and all its copies. This stops all RPCs, watches and lease renewals.

        Calls that are waiting for a lock, an election, a permit or an item raise `Closed`. The client spends
        up to 2 s removing their keys from the wait queues. Leases are not revoked, so they and anything that
        the client still holds expire when their TTL runs out.
        """
        await self._leave_lines()
        await self._transport.finish_shielded()
        self._close_streams()
        await self._transport.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: object, error: object, trace: object) -> None:
        await self.close()


class Leadership(Election):
    """The election that `while_leader` passes to its task.

    Attributes:
        client: a copy of the client. Its watches, views, registrations and waits for locks or items end with
            an error when the task must stop. Its writes raise `NotHeld` once the leadership has ended.
    """

    client: Client


class AsyncLeadership(AsyncElection):
    """The election that `AsyncClient.while_leader` passes to its task; see `Leadership`."""

    client: AsyncClient


def _merge_settings(settings: Settings | None, **arguments: Any) -> Settings:
    """Merge the explicitly passed arguments into `settings`. Raises ValueError on a contradiction."""
    defaults = Settings()
    settings = settings or defaults
    # Compare by identity, so that an explicit argument that equals its default does not count as omitted.
    omitted = {"endpoints": DEFAULT_ENDPOINT, "timeout": _TIMEOUT_S}
    given = {name: value for name, value in arguments.items() if value is not omitted.get(name)}
    if "endpoints" in given:
        given["endpoints"] = parse_endpoints(given["endpoints"])
    for name, value in given.items():
        if getattr(settings, name) not in (value, getattr(defaults, name)):
            raise ValueError(f"the argument `{name}` contradicts `settings.{name}`; pass only one of them")
    return replace(settings, **given)
