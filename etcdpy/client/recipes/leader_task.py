"""Runs a task whenever this client leads an election, and stops it when the leadership is lost."""

import asyncio
import logging
import os
import threading
from abc import ABC, abstractmethod
from annotationlib import Format
from collections.abc import Callable
from contextlib import suppress
from inspect import iscoroutinefunction, signature
from typing import Any, ClassVar, Final, Self

from etcdpy.client import op, rpcs
from etcdpy.client.arguments import checked_timeout, checked_ttl
from etcdpy.client.errors import EtcdError, NotHeld
from etcdpy.client.keys import Key, as_bytes
from etcdpy.client.recipes.election import AsyncElection, BaseElection, Election
from etcdpy.client.sync_async import AsyncMixin, AsyncResource, SyncResource, sync_or_async
from etcdpy.client.view.arguments import checked_name
lazy from etcdpy.client.recipes.waiting_line import Claim, LineCalls

# The pause before the next campaign. Without it, a task that fails at once would flood the cluster.
CAMPAIGN_PAUSE_S: Final = 1.0
_WITHDRAWAL_PAUSE_S: Final = 0.1

_log: Final = logging.getLogger("etcdpy.client")


class BaseLeaderTask(ABC):
    """Base class of `LeaderTask` and `AsyncLeaderTask`."""

    _election_type: ClassVar[type[BaseElection]]
    _parameters: ClassVar[tuple[str, ...]]

    def __init__(
        self, client: LineCalls, name: Key, task: Callable[..., Any], value: str | bytes, ttl: int
    ) -> None:
        try:
            # Evaluating the annotations would fail for names that only type checkers import.
            signature(task, annotation_format=Format.FORWARDREF).bind(*self._parameters)
        except TypeError as error:
            raise TypeError(f"`task` is called as task({', '.join(self._parameters)}): {error}") from None
        if iscoroutinefunction(task) and not isinstance(self, AsyncMixin):
            raise TypeError("a coroutine function as a task needs an AsyncClient")
        self._client = client
        self._transport = client._caller.transport
        self._name = checked_name("name", name)
        self._task = task
        self._value = as_bytes(value)
        self._ttl = checked_ttl(ttl, is_positive=True)
        self._pid = os.getpid()
        self._lock = self._transport.new_lock()
        self._changed = self._transport.new_condition(self._lock)
        self._election = self._election_type(client, name, ttl, None)
        self._runner: object = None
        """The thread or asyncio task in which the user's task runs."""
        self._stop: Callable[[], object] | None = None
        self._is_closed = False
        self._has_ended = False

    @property
    def is_leader(self) -> bool:
        """Whether this client leads now."""
        return self._election.is_held

    @sync_or_async
    async def wait(self, timeout: float | None = None) -> bool:
        """Wait until the task has finished, or this object or its client is closed. False on timeout."""
        return await self._changed.wait_for(self._is_over, checked_timeout(timeout))

    @sync_or_async
    async def close(self) -> None:
        """Stop the task, wait until it has ended, and then resign."""
        await self._exit(None)

    async def _open(self) -> Self:
        # Later errors are only logged, so check the login and the permissions now. The condition is false.
        probe = op.txn(self._election.condition, op.delete(self._name + b"/"))
        await self._client._send(rpcs.TXN, probe.request, repeatable=True)
        self._transport.run_in_background(self._run(), "leader")
        return self

    async def _exit(self, error: BaseException | None) -> None:
        with self._lock:
            self._is_closed = True
            self._changed.notify()
        self._stop_task()
        # Repeat the withdrawal, because another thread may be just about to campaign.
        while not self._is_over() and self._runner is not self._current_runner():
            if self._runner is None:
                with suppress(EtcdError):  # the key then expires
                    await self._election._release()
            await self._changed.wait_for(self._is_over, _WITHDRAWAL_PAUSE_S)

    def _is_over(self) -> bool:
        # Closing an `AsyncClient` can cancel `_run` before its first step.
        is_cancelled = self._client._caller.is_closed and self._runner is None
        return self._has_ended or is_cancelled or self._pid != os.getpid()

    def _is_wanted(self) -> bool:
        return not self._is_closed and not self._client._claims.is_closing

    async def _run(self) -> None:
        try:
            while self._is_wanted():
                try:
                    if await self._run_term():
                        return
                except Exception as error:  # noqa: BLE001 - also those of the user's task
                    if not isinstance(error, EtcdError):
                        _log.exception("the leader's task of %r has failed", self._name)
                    elif self._is_wanted():
                        _log.warning("campaigning for %r again: %s", self._name, error)
                await self._changed.wait_for(lambda: not self._is_wanted(), CAMPAIGN_PAUSE_S)
        finally:
            with self._lock:
                self._has_ended = True
                self._changed.notify()

    async def _run_term(self) -> bool:
        """Campaign and run the task once. Return True if it has finished before the leadership ended."""
        # A thread that an earlier run has left behind must not get the condition of this one.
        election = self._election_type(self._client, self._name, self._ttl, None)
        self._election = election
        await election._acquire(self._value, None)
        claim = election._claim
        if claim is None or claim.lease is None:  # `close` has withdrawn it
            return False
        on_end = claim.lease._handle.on_end
        on_end.append(self._stop_task)
        try:
            self._transport.run_in_background(self._watch_key(election, claim), "leader-key")
            is_finished = await self._run_task(election)
            claim.check()
            return is_finished and not await election._is_key_gone(claim)
        finally:
            on_end.remove(self._stop_task)
            self._stop_task()
            self._runner = None
            await election._withdraw_quietly(claim)

    async def _watch_key(self, election: BaseElection, claim: Claim) -> None:
        """End the leadership if its key is deleted, which the renewals of the lease would not notice."""
        assert claim.lease is not None
        while claim.lease.is_held and not claim.is_withdrawn:
            try:
                found = await election._read(claim, op.get(claim.key))
                claim.check_key(found.kv)
                await election._wait_for_event(claim, claim.key, found.header.revision + 1, bool, "delete")
            except NotHeld:
                if not claim.is_withdrawn:
                    self._client._lease_stream.mark_gone(claim.lease.id)
            except EtcdError:  # the lease can outlast a refusal, such as that of a rate limit
                await self._transport.sleep(CAMPAIGN_PAUSE_S)

    def _begin(self, runner: object, stop: Callable[[], object]) -> bool:
        """Record how to stop a task that is about to run. Return False if it must not run."""
        with self._lock:
            self._runner = runner
            self._stop = stop
            return self._is_wanted() and self.is_leader

    def _stop_task(self) -> None:
        """Stop the task only once, because a second cancellation would interrupt its cleanup."""
        with self._lock:
            stop, self._stop = self._stop, None
        if stop is not None:
            stop()

    @abstractmethod
    async def _run_task(self, election: BaseElection) -> bool:
        """Run the user's task. Return False if it was stopped."""

    @abstractmethod
    def _current_runner(self) -> object: ...


class LeaderTask(BaseLeaderTask, SyncResource):
    """A task that runs whenever this client leads. Leaving its `with` block closes it."""

    _election_type = Election
    _parameters = ("election", "stop")

    async def _run_task(self, election: BaseElection) -> bool:
        stop = threading.Event()
        if not self._begin(threading.current_thread(), stop.set):
            return False
        self._task(election, stop)
        return not stop.is_set()

    def _current_runner(self) -> object:
        return threading.current_thread()


class AsyncLeaderTask(BaseLeaderTask, AsyncResource):
    """A task that runs whenever this client leads. Leaving its `async with` block closes it."""

    _election_type = AsyncElection
    _parameters = ("election",)

    async def _run_task(self, election: BaseElection) -> bool:
        task = asyncio.create_task(self._task(election))
        if not self._begin(task, task.cancel):
            self._stop_task()
        await asyncio.wait([task])
        if not task.cancelled():
            task.result()
        return not task.cancelled() and self._stop is not None

    def _current_runner(self) -> object:
        return asyncio.current_task()
