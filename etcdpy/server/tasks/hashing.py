"""Hashes a member's data for `Hash` and `HashKV`, in short steps interleaved with other work."""

from collections import deque
from collections.abc import Callable
from typing import Any, Final

from etcdpy.server.interfaces.errors import DataLoss, ServerError, Stopped, TooManyRequests
from etcdpy.server.repair.damage_guard import DamageGuard
from etcdpy.state.mvcc import HashKV, MvccError, Store
from etcdpy.state.mvcc.hash import HashAllJob, HashJob
from etcdpy.storage.backend import READ_ERRORS, BackendError
lazy from etcdpy.server.member.member import Member

type Done = Callable[[Any, Exception | None], None]

# Maximum number of queued hash requests. Identical requests count as one.
WAITING_MAX: Final = 64
_ERRORS: tuple[type[Exception], ...] = (MvccError, BackendError, ServerError, *READ_ERRORS)


class _Request:
    """A queued hash request and the callbacks that wait for it."""

    def __init__(self, name: tuple[str, int], store: Store, start: Callable[[], HashJob[object]]) -> None:
        self.name = name
        self.store = store
        self.start = start
        self.running: HashJob[object] | None = None
        self.callers: list[Done] = []
        self.is_urgent = False


class Hashing:
    """Computes hashes one at a time for clients, peers and corruption checks."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._waiting: deque[_Request] = deque()
        self._job = member.scheduler.job("hashes", self._step, self._waiting.__len__)

    def hash_kv(
        self,
        revision: int,
        done: Callable[[HashKV | None, Exception | None], None],
        *,
        is_urgent: bool = False,
    ) -> None:
        """Compute HashKV at a revision, or at the current revision if `revision` is 0.

        For the revision of a recent compaction, the result is that compaction's hash, as in etcd.

        Args:
            is_urgent: a snapshot or a repair may be waiting for the hash, so it goes before those of clients.
        """
        store = self._member.state.store
        compactor = store.compactor
        known = compactor.hashes.known(revision)
        if known is not None and not self._member.state.damage.is_found:
            done(known, None)
            return
        computed_at = revision or store.revision
        is_compaction = compactor.hashes.find(revision) is not None

        def start() -> HashJob[HashKV]:
            # The compaction's hash may have been dropped while the request was queued.
            job = compactor.hash_job(revision, store.rows_max) if is_compaction else None
            return job or store.hash_kv_job(computed_at)

        name = ("compaction" if is_compaction else "HashKV", computed_at)
        self._add(_Request(name, store, start), done)
        if is_urgent:
            self._hurry(name)

    def hash(self, done: Callable[[int | None, Exception | None], None]) -> None:
        """Flush the backend, then hash all the data that a snapshot would contain."""
        store = self._member.state.store
        backend = store.backend

        def flushed(error: BackendError | None) -> None:
            if error is not None:
                done(None, error)
                return
            name = ("Hash", backend.flushed_batches)
            self._add(_Request(name, store, lambda: HashAllJob(backend.view())), done)

        backend.flush_unless_full(flushed)

    def _add(self, request: _Request, done: Done) -> None:
        for other in self._waiting:
            if other.name == request.name and other.store is request.store:
                other.callers.append(done)
                return
        if len(self._waiting) >= WAITING_MAX:
            done(None, TooManyRequests())
            return
        request.callers.append(done)
        self._waiting.append(request)
        if len(self._waiting) == 1 and self._step():
            self._job.wake()

    def _hurry(self, name: tuple[str, int]) -> None:
        """Move a request ahead of all that are neither running nor urgent."""
        for request in self._waiting:
            request.is_urgent |= request.name == name
        ordered = sorted(self._waiting, key=lambda queued: queued.running is None and not queued.is_urgent)
        self._waiting.clear()
        self._waiting.extend(ordered)

    def _step(self) -> bool:
        """Run one step of the first queued hash. Return whether work remains."""
        if not self._waiting:
            return False
        request = self._waiting[0]
        guard = DamageGuard(self._member)
        try:
            if self._member.state.damage.is_found:  # a hash that differs would raise the CORRUPT alarm
                raise guard.refusal or DataLoss("the database is damaged")
            if self._member.state.store is not request.store:
                raise Stopped  # a snapshot from the leader has replaced the store
            if request.running is None:
                request.running = request.start()
            if request.running.step():
                return True
        except _ERRORS as error:
            self._end(None, guard.explain(error))
        else:
            self._end(request.running.result, None)
        return bool(self._waiting)

    def _end(self, result: object, error: Exception | None) -> None:
        request = self._waiting.popleft()
        if request.running is not None:
            request.running.close()
        for done in request.callers:
            done(result, error)
