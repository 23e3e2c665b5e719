"""Runs a task whenever this client leads an election, and stops it when the leadership is lost."""

import asyncio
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
from etcdpy.client.errors import AuthFailed, Closed, EtcdError, NotHeld
from etcdpy.client.keys import Key, as_bytes
from etcdpy.client.recipes.waiting_line import REMOVAL_WAIT_S, Claim, LineCalls
from etcdpy.client.sync_async import AsyncMixin, AsyncResource, SyncResource, sync_or_async
from etcdpy.client.transport.term import Term
from etcdpy.client.view.arguments import checked_name
lazy from etcdpy.client.recipes.election import BaseElection

# The pause before the next campaign. It doubles while the task keeps failing, up to `PAUSE_S_MAX`.
CAMPAIGN_PAUSE_S: Final = 1.0
PAUSE_S_MAX: Final = 30.0
# How long a campaign must last to end its problems, a task may take to stop, and a failed login pauses.
SETTLE_S: Final = 5.0


class BaseLeaderTask(ABC):
    """Base class of `LeaderTask` and `AsyncLeaderTask`. `kind` is the class of the task's elections."""

    _current_runner: ClassVar[Callable[[], object]]
    _parameters: ClassVar[tuple[str, ...]]

    def __init__(
        self, client: LineCalls, kind: type, name: Key, task: Callable[..., Any], value: str | bytes, ttl: int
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
        self._election: BaseElection = kind(client, name, ttl, None)
        self._term = Term(client._caller)
        self._campaign_problem = client._caller.problems.reporter(f"the campaign for {self._name!r}")
        self._task_problem = client._caller.problems.reporter(f"the leader's task of {self._name!r}")
        self._runner: object = None
        """The thread or asyncio task in which the user's task runs."""
        self._stop: Callable[[], object] | None = None
        self._is_closed = False
        self._has_ended = False
        self._has_returned = False
        self._pause_s = CAMPAIGN_PAUSE_S

    @property
    def is_leader(self) -> bool:
        """Whether this client leads now."""
        return self._election.is_held

    @sync_or_async
    async def wait(self, timeout: float | None = None) -> bool:
        """Wait until the task returns, and then resign. A `close` also ends the wait. False on timeout."""
        await self._changed.wait_for(lambda: self._has_returned or self._is_over(), checked_timeout(timeout))
        if self._has_returned:
            await self._exit(None)
        return self._has_returned or self._is_over()

    @sync_or_async
    async def close(self, timeout: float | None = None) -> None:
        """Stop the task, wait until it has ended, and then resign. After `timeout` seconds, resign anyway."""
        await self._exit(None, checked_timeout(timeout))

    async def _open(self) -> Self:
        # Later errors are only reported, so check the login and the permissions now. The condition is false.
        probe = op.txn(self._election.condition, op.delete(self._name + b"/"))
        await self._client._send(rpcs.TXN, probe.request, repeatable=True)
        if self._client._caller.term is not None:
            self._client._caller.term.adopt(self)
        self._transport.run_in_background(self._run(), "leader")
        return self

    def _end(self, error: BaseException | None) -> None:
        self._is_closed = True
        self._stop_task()

    async def _exit(self, error: BaseException | None, timeout: float | None = None) -> None:
        self._end(error)
        if not self._is_over() and self._runner is not type(self)._current_runner():
            if await self._changed.wait_for(lambda: self._runner is None, timeout):
                await self._changed.wait_for(self._is_over, REMOVAL_WAIT_S)  # `_run` resigns
            else:
                with suppress(EtcdError):  # the key then expires
                    await self._election._release()
        self._campaign_problem.close()
        self._task_problem.close()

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
                    await self._run_term()
                    self._pause_s = min(2 * self._pause_s, PAUSE_S_MAX)
                except Exception as error:  # noqa: BLE001 - also an unusable TLS file, or too many threads
                    self._pause_s = SETTLE_S if isinstance(error, AuthFailed) else CAMPAIGN_PAUSE_S
                    if self._is_wanted():
                        self._campaign_problem.report(f"it has lost its place or cannot get one: {error}")
                self._stop_task()
                await self._changed.wait_for(lambda: not self._is_wanted(), self._pause_s)
        finally:
            with self._lock:
                self._has_ended = True
                self._changed.notify()

    async def _run_term(self) -> None:
        """Campaign and run the task once. Raises EtcdError if the campaign fails, or after a loss."""
        # A thread that an earlier run has left behind must not get the condition of this one.
        term = Term(self._client._caller)
        election: Any = type(self._election)(self._client._with_term(term), self._name, self._ttl, None)
        election.client = election._client
        self._election = election
        self._term = term
        if not self._is_wanted():  # `close` may have stopped the previous term instead
            return
        self._transport.run_in_background(self._supervise(election, term), "leader-problems")
        await election._acquire(self._value, None)
        claim = election._held_claim()
        term.claim = claim
        on_end = claim.lease._handle.on_end
        on_end.append(self._stop_task)
        try:
            self._transport.run_in_background(self._watch_key(election, claim), "leader-key")
            has_returned = await self._run_task(election) and not term.is_stopped
            if has_returned and not await election._is_key_gone(claim):
                # The task may have started a thread. If this client resigned, each replica would start one.
                self._has_returned = True
                self._runner = None
                self._changed.notify()
                await self._changed.wait_for(lambda: term.is_stopped, None)
            claim.check()
        finally:
            on_end.remove(self._stop_task)
            self._runner = None
            self._stop_task()
            await election._withdraw_quietly(claim)

    async def _call_task(self, *arguments: object) -> bool:
        """Call the user's task, and report its exception. Return whether it has returned."""
        try:
            result = self._task(*arguments)
            if isinstance(self, AsyncMixin):
                await result
        except (Exception, SystemExit) as error:
            if not (self._term.is_stopped and isinstance(error, Closed | NotHeld)):
                self._task_problem.report(f"it has raised {type(error).__name__}", trace=error)
            if isinstance(error, SystemExit):
                raise
            return False
        return True

    async def _supervise(self, election: BaseElection, term: Term) -> None:
        """End earlier problems while this campaign lasts, and report a task that outlasts its stop."""
        while not await self._changed.wait_for(lambda: term.is_stopped, SETTLE_S):
            if election.revision:
                self._pause_s = CAMPAIGN_PAUSE_S
                self._campaign_problem.resolve()
                self._task_problem.resolve()
            else:
                self._campaign_problem.report("it has no place, because the cluster does not respond")
        problem = self._client._caller.problems.reporter(f"stopping the leader's task of {self._name!r}")
        while not await self._changed.wait_for(lambda: not self._runner or self._term is not term, SETTLE_S):
            state = "`close` waits for it" if election.is_held else "another replica may lead"
            problem.report(f"it still runs, and {state}; let it wait only with `stop` or `election.client`")
        problem.resolve()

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
        self._term.stop(stop)
        self._changed.notify()

    @abstractmethod
    async def _run_task(self, election: BaseElection) -> bool:
        """Run the user's task. Return whether it has returned."""


class LeaderTask(BaseLeaderTask, SyncResource):
    """A task that runs whenever this client leads. Leaving its `with` block closes it."""

    _current_runner = staticmethod(threading.current_thread)
    _parameters = ("election", "stop")

    async def _run_task(self, election: BaseElection) -> bool:
        stop = threading.Event()
        return self._begin(threading.current_thread(), stop.set) and await self._call_task(election, stop)


class AsyncLeaderTask(BaseLeaderTask, AsyncResource):
    """A task that runs whenever this client leads. Leaving its `async with` block closes it."""

    _current_runner = staticmethod(asyncio.current_task)
    _parameters = ("election",)

    async def _run_task(self, election: BaseElection) -> bool:
        task = asyncio.create_task(self._call_task(election))
        if not self._begin(task, task.cancel):
            self._stop_task()
        await asyncio.wait([task])
        if task.cancelled() and not self._term.is_stopped:
            self._task_problem.report("it has raised CancelledError")
        return not task.cancelled() and task.result()
