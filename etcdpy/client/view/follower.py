"""Keeps a view's snapshot current: runs one session after another, and applies their keys and events."""

import math
import time
from collections.abc import Callable
from typing import Any, Final, NoReturn
from weakref import WeakSet
lazy from contextlib import AbstractContextManager

import grpc

from etcdpy.client.errors import (
    Closed,
    DeadlineExceeded,
    EtcdError,
    FailedPrecondition,
    ForkError,
    OutOfRange,
)
from etcdpy.client.problems import BLIP_S
from etcdpy.client.sync_async import run_sync
from etcdpy.client.transport import forks
from etcdpy.client.transport.retry import is_stream_interrupted
from etcdpy.client.view.changes import BaseChanges, ChangeSet, backlog_bytes
from etcdpy.client.view.session import Session, ViewStream
from etcdpy.client.view.snapshot import Entry, Transition, ViewSnapshot, next_snapshot, snapshot_of
from etcdpy.proto import kv_pb2
lazy from etcdpy.client.keys import Keys
lazy from etcdpy.client.transport.caller import Caller
lazy from etcdpy.client.watch.stream import ReceivedBatch
lazy from etcdpy.proto.rpc_pb2 import RangeResponse

# Yield to the event loop after decoding this many keys.
KEYS_PER_TURN: Final = 2000
# If events arrive less than `BUSY_GAP_S` apart, batch them for `BUSY_PAUSE_S`. Waking the view and its
# readers for each event would cost more than receiving the event.
BUSY_GAP_S: Final = 0.001
BUSY_PAUSE_S: Final = 0.005
# Initial interval between progress requests while a caller waits for a revision. It doubles each time.
PROGRESS_PAUSE_S_MIN: Final = 0.01
# Reload all keys if a caller waits for a revision and the view makes no progress for this long.
STALL_S: Final = 1.0


class Follower:
    """The state of a view, and the background coroutine that updates it.

    Attributes:
        snapshot: the current contents. It is replaced as a whole, so any thread may read it without the lock.
        error: why the view is not connected.
        is_stale: whether `snapshot` is a member's local data, which no quorum has confirmed.
        changed: notified after every change of the state.
        readers: the iterators that receive changes, held by weak references.
        callbacks: the callback of each reader that has one.
        before_publish: called with the arguments of `_publish`, before any waiter sees the new snapshot.
    """

    def __init__(
        self,
        caller: Caller,
        keys: Keys,
        decode: Callable[[bytes], object] | None,
        *,
        is_async: bool,
        keep_last_good: bool = False,
        text_keys: bool = False,
        omits_invalid: bool = False,
        allow_stale: bool = False,
    ) -> None:
        self._allows_stale = allow_stale
        self.is_stale = False
        self._omits_invalid = omits_invalid
        self.keys = keys
        self.snapshot: ViewSnapshot[Any, Any] = snapshot_of(0, {})
        self.error: EtcdError | None = None
        self.has_ended = False
        self.is_closed_by_user = False
        self.readers: WeakSet[BaseChanges[Any, Any]] = WeakSet()
        self.callbacks: dict[BaseChanges[Any, Any], Callable[[ChangeSet[Any, Any]], object]] = {}
        self.before_publish: Callable[[ViewSnapshot[Any, Any], list[Transition] | None], None] | None = None
        self._caller = caller
        self._decode = decode
        self._keep_last_good = keep_last_good
        self._text_keys = text_keys
        self._is_async = is_async
        self._lock = caller.transport.new_lock()
        self.changed = caller.transport.new_condition(self._lock)
        self._session: Session | None = None
        self._is_loaded = False
        """Whether the snapshot comes from the current session."""
        self._is_running = False
        self._is_forked = False
        self._awaited: list[int] = []
        """The revisions that callers are waiting for."""
        self._load_steps = 0
        self._load_steps_max = 0
        self._undecodable: dict[bytes, Entry] = {}
        self._connection = caller.problems.reporter(f"the view of {keys!r}", survives_fork=not is_async)
        self._values = caller.problems.reporter(f"the values of {keys!r}", survives_fork=not is_async)
        self.reporters = [self._connection, self._values]  # they end with the view
        forks.register(self)

    @property
    def lock(self) -> AbstractContextManager[object]:
        """The lock that protects all state except `snapshot`."""
        forks.reset_if_forked()
        return self._lock

    @property
    def is_connected(self) -> bool:
        """Whether the snapshot was loaded in the current session, and that session's watch is alive."""
        session = self._session
        return session is not None and self._is_loaded and session.is_alive and not self._caller.is_closed

    # Methods for views and their readers.

    async def start(self, timeout: float | None) -> None:
        """Start following, and wait for the first snapshot. `timeout` applies to each step of the load."""
        if self._caller.is_closed:
            raise Closed("the client is closed")
        if self._caller.term is not None:
            self._caller.term.adopt(self)
        self._run_in_background()
        try:
            steps = -1
            while not self.snapshot.revision:
                if steps == self._load_steps_max:
                    session = self._session
                    text = f"{self.keys!r} was not loaded within {timeout} s"
                    cause = (session and session.stream.last_error) or self.error
                    raise cause or DeadlineExceeded(text, grpc.StatusCode.DEADLINE_EXCEEDED)
                steps = self._load_steps_max
                await self.changed.wait_for(lambda: bool(self.snapshot.revision) or self.has_ended, timeout)
                self.check_open()
            await self.changed.wait_for(lambda: not self.is_stale, self._caller.settings.dial_timeout)
        except BaseException:
            self.close()
            raise

    async def wait_for_revision(self, revision: int, timeout: float | None) -> None:
        """Wait until the view is connected and has reached a revision. Raises TimeoutError or Closed."""

        def is_reached() -> bool:
            return self.is_connected and self.snapshot.revision >= revision

        self.resume_if_forked()
        if is_reached():
            return
        with self.lock:
            self._awaited.append(revision)
        try:
            if (session := self._session) is not None:
                session.wake()
            if not await self.changed.wait_for(lambda: is_reached() or self.has_ended, timeout):
                state = "connected" if self.is_connected else f"not connected ({self.error or 'loading'})"
                goal = f" instead of {revision}" if revision else ""
                raise TimeoutError(
                    f"after {timeout} s, the view is at revision {self.snapshot.revision}{goal} and {state}"
                )
            self.check_open()
        finally:
            with self.lock:
                if revision in self._awaited:  # a fork clears the list
                    self._awaited.remove(revision)

    def start_callback(
        self, reader: BaseChanges[Any, Any], callback: Callable[[ChangeSet[Any, Any]], object]
    ) -> Callable[[], None]:
        """Run a callback for a reader's change sets, in its own thread or task. Return an unsubscriber."""
        self.callbacks[reader] = callback
        self._caller.transport.run_in_background(reader._run_callback(callback), "view-callback")
        return reader._close

    def check_open(self) -> None:
        """If the view has ended, raise the error that ended it."""
        if self.has_ended:
            assert self.error is not None, "`_end` sets it"
            raise self.error.with_traceback(None)

    def close(self) -> None:
        """Stop following, because the user has closed the view."""
        self.is_closed_by_user = True
        self._end(Closed("the view is closed"))

    # Forks.

    def after_fork(self) -> None:
        """Drop the parent's session. Starting threads is unsafe here, so `resume_if_forked` does that."""
        self._session = None
        self._is_loaded = False
        self._is_running = False
        self._awaited = []
        for reader in self.readers:
            reader._add(None, 0)  # the fork may have come between updating the snapshot and the backlogs
        if not self._is_async:
            self._is_forked = True
        elif not self.has_ended:
            self.error = ForkError("the view belongs to the parent process")
            self.has_ended = True

    def resume_if_forked(self) -> None:
        """After a fork, start following again and wait up to `dial_timeout` for current contents."""
        forks.reset_if_forked()
        if not self._is_forked:
            return
        with self._lock:
            if not self._is_running and not self.has_ended:
                self._run_in_background()
                for reader, callback in self.callbacks.items():
                    self.start_callback(reader, callback)
        wait_s = self._caller.settings.dial_timeout
        run_sync(self.changed.wait_for(lambda: self.is_connected or self.has_ended, wait_s))
        self._is_forked = False

    # The background coroutine.

    def _run_in_background(self) -> None:
        self._caller.transport.run_in_background(self._run(), "view")
        self._is_running = True

    async def _run(self) -> None:
        try:
            await self._run_sessions()
        except Exception as error:
            self._connection.report(f"ended by {type(error).__name__}")
            self._end(EtcdError(f"the view has failed: {error!r}"))
            raise
        finally:
            self._end(Closed("the client is closed" if self._caller.is_closed else "the view was cancelled"))

    async def _run_sessions(self) -> None:
        backoff = self._caller.new_backoff()
        while self._is_needed():
            began = time.monotonic()
            error = await self._run_session()
            if self.error is None and time.monotonic() - began > STALL_S:
                # Reset only after a long session. Otherwise, reloads would flood a flapping member.
                backoff.reset()
            self._handle_failure(error)
            if self._is_needed():
                await self._caller.transport.sleep(backoff.next_s(is_refusal=not _is_temporary(error)))

    def _is_needed(self) -> bool:
        return not self.has_ended and not self._caller.is_closed

    def _handle_failure(self, error: EtcdError) -> None:
        """Record why a session ended. Once a view has loaded successfully, it always keeps retrying."""
        with self.lock:
            if not self._is_needed():
                return
            self.error = error
        if self.snapshot.revision:
            is_blip = _is_temporary(error) and not isinstance(error, DeadlineExceeded)
            self._connection.report(f"not connected: {error}", grace_s=BLIP_S if is_blip else 0.0)
        if isinstance(error, ForkError) or not (self.snapshot.revision or _is_temporary(error)):
            self._end(error)

    async def _run_session(self) -> EtcdError:
        """Follow the cluster until something fails, and return that error."""
        session = None
        try:
            session = self._begin_session()
            # Without a quorum, a member may let the other requests time out, so read its own data first.
            needs_local = self._allows_stale and not self.snapshot.revision
            if needs_local and (pages := await session.read_local(self._count_load_step)):
                self._publish(await self._snapshot_from(pages), None, is_stale=True)
            await session.open()
            await self._load(session)
            await self._follow(session)
        except EtcdError as error:
            if session is not None and is_stream_interrupted(error) and self._is_needed():
                self._caller.mark_failed(session.stream.endpoint)
            return error
        except (OSError, RuntimeError) as cause:  # a TLS file is unusable, or no thread can be started
            return FailedPrecondition(str(cause), grpc.StatusCode.FAILED_PRECONDITION)
        finally:
            self._is_loaded = False
            if session is not None:
                session.close()

    def _begin_session(self) -> Session:
        with self.lock:
            self.check_open()
            self._session = Session(ViewStream(self._caller), self.keys)
            self._load_steps = 0
            return self._session

    async def _load(self, session: Session) -> None:
        """Reload the snapshot from the store. Only changed values are decoded."""
        self._publish(await self._snapshot_from(await session.read_all(self._count_load_step)), None)

    async def _snapshot_from(self, pages: list[RangeResponse]) -> ViewSnapshot[Any, Any]:
        revision = pages[0].header.revision
        old = self.snapshot._entries()
        entries: dict[bytes, Entry] = {}
        pages.reverse()
        while pages:
            kvs = pages.pop().kvs
            for start in range(0, len(kvs), KEYS_PER_TURN):
                for kv in kvs[start : start + KEYS_PER_TURN]:
                    entry = old.get(kv.key) if old else None
                    if entry is None or entry.stored != kv.SerializeToString():
                        entry = self._new_entry(kv, old.get)
                    entries[entry.key] = entry
                self._count_load_step()
                await self._caller.transport.sleep(0)
                self.check_open()
        self._undecodable = {key: entry for key, entry in entries.items() if entry.error is not None}
        return snapshot_of(revision, entries)

    def _count_load_step(self) -> None:
        self._load_steps += 1
        self._load_steps_max = max(self._load_steps_max, self._load_steps)

    async def _follow(self, session: Session) -> NoReturn:
        """Apply events, check the member periodically, and catch up with awaited revisions."""
        check_at = time.monotonic() + session.check_interval_s
        while True:
            if self._is_behind():
                await self._catch_up(session)
            else:
                began = time.monotonic()
                batches = await session.next_batches(max(check_at - began, 0.0))
                is_busy = bool(batches) and time.monotonic() - began < BUSY_GAP_S
                await self._apply(batches)
                if is_busy and not self._awaited:
                    await self._caller.transport.sleep(BUSY_PAUSE_S)
            if time.monotonic() >= check_at:
                await session.check_member()
                await session.check_silence(self.snapshot._entries)
                check_at = time.monotonic() + session.check_interval_s

    def _is_behind(self, limit: float = math.inf) -> bool:
        """Return whether any caller is waiting for a revision after the view's, and no later than `limit`."""
        revision = self.snapshot.revision
        return any(revision < awaited <= limit for awaited in self._awaited.copy())

    async def _catch_up(self, session: Session) -> None:
        """Advance to a later revision, even if no key in the view has changed."""
        revision = self.snapshot.revision
        pause_s = PROGRESS_PAUSE_S_MIN
        stalled_at = time.monotonic() + STALL_S
        while (left_s := stalled_at - time.monotonic()) > 0:
            await session.request_progress()
            request_at = time.monotonic() + min(pause_s, left_s)
            while (wait_s := request_at - time.monotonic()) > 0:
                await self._apply(await session.next_batches(wait_s))
                if self.snapshot.revision > revision or not self._is_behind():
                    return
            pause_s *= 2
        # Old etcd releases and etcd's gRPC proxy send no usable progress notifications, so reload instead.
        cluster_revision = await session.check_member()
        await self._apply(await session.next_batches(0))
        if self.snapshot.revision == revision and self._is_behind(cluster_revision):
            await self._load(session)

    async def _apply(self, batches: list[ReceivedBatch]) -> None:
        """Apply these batches and publish one snapshot. Events that the snapshot already has are skipped."""
        known = self.snapshot.revision
        revision = max((batch.revision for batch in batches), default=0)
        if revision <= known:
            return
        writes: list[tuple[bytes, Entry | None, int]] = []
        written: dict[bytes, Entry | None] = {}

        def find(key: bytes) -> Entry | None:
            return written[key] if key in written else self.snapshot._find(key)

        for batch in batches:
            for event in batch.events:
                kv = event.kv
                if kv.mod_revision > known:
                    self._undecodable.pop(kv.key, None)
                    entry = None if event.type == kv_pb2.Event.DELETE else self._new_entry(kv, find)
                    written[kv.key] = entry
                    writes.append((kv.key, entry, kv.mod_revision))
                    if len(writes) % KEYS_PER_TURN == 0:
                        await self._caller.transport.sleep(0)
        self._publish(*next_snapshot(self.snapshot, revision, writes))

    def _new_entry(self, kv: kv_pb2.KeyValue, find_previous: Callable[[bytes], Entry | None]) -> Entry:
        key = kv.key
        name = key.decode("utf-8", "surrogateescape") if self._text_keys else key
        entry = Entry(key, name, kv.mod_revision, kv.SerializeToString())
        try:
            entry.value = kv.value if self._decode is None else self._decode(kv.value)
            entry.has_value = True
        except Exception as error:  # noqa: BLE001 - the user's function; the error is reported with the key
            # Drop the traceback, which would keep our stack frames and everything they reference alive.
            entry.error = error.with_traceback(None)
            entry.is_listed = not self._omits_invalid
            self._undecodable[key] = entry
            if self._keep_last_good and (previous := find_previous(key)) is not None:
                entry.value = previous.value
                entry.has_value = previous.has_value
        return entry

    def _publish(
        self,
        snapshot: ViewSnapshot[Any, Any],
        transitions: list[Transition] | None,
        *,
        is_stale: bool = False,
    ) -> None:
        """Publish a snapshot. If `transitions` is None, each reader diffs it against the last one it saw."""
        if is_stale:
            grace_s = self._caller.settings.dial_timeout
            self._connection.report("started from a member's local data, and may be stale", grace_s=grace_s)
        else:
            self._connection.resolve()
        if first := next(iter(self._undecodable.values()), None):
            # Decoders quote values, which may be secrets, so the error's text is left out.
            why = f"cannot decode the value of {first.key!r}: {type(first.error).__name__}"
            self._values.report(f"{why} (invalid keys: {len(self._undecodable)})")
        else:
            self._values.resolve()
        if self.before_publish is not None:
            self.before_publish(snapshot, transitions)
        size_bytes = backlog_bytes(transitions) if transitions else 0
        with self.lock:
            self.check_open()
            self.snapshot = snapshot
            self.is_stale = is_stale
            self._is_loaded = not is_stale
            self.error = None
            for reader in self.readers:
                reader._add(transitions, size_bytes)
            self.changed.notify()

    def _end(self, error: EtcdError) -> None:
        if self.is_closed_by_user or (self._caller.term is not None and self._caller.term.is_stopped):
            for reporter in self.reporters:
                reporter.close()
        with self.lock:
            if self.has_ended:
                return
            self.error = error
            self.has_ended = True
            session, self._session = self._session, None
            self.callbacks.clear()
            self.changed.notify()
        if session is not None:
            session.close()


def _is_temporary(error: EtcdError) -> bool:
    """Return whether an immediate retry is likely to succeed after this error."""
    return is_stream_interrupted(error) or isinstance(error, OutOfRange)
