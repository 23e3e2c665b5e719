"""Runs the scans for `etcdpyctl usage` and the console in short steps, as a scheduler job."""

from collections import deque
from typing import Final, Protocol

from etcdpy.proto.usage_pb2 import UsageAlarm
from etcdpy.server.apply.alarms import name_of
from etcdpy.server.interfaces.errors import ServerError, TooManyRequests
from etcdpy.server.repair.damage_guard import DamageGuard
from etcdpy.server.startup.bootstrap import layout
from etcdpy.state.mvcc.usage_scan import UsageScan
from etcdpy.state.usage.sums import UsageSums
from etcdpy.storage.backend import READ_ERRORS, BackendError
from etcdpy.storage.backend.volume import Volume, volume_of
lazy from etcdpy.foundation.deployment import own_deployment_label
lazy from etcdpy.proto.usage_pb2 import DatabaseUsage, UsageReport, UsageRequest
lazy from etcdpy.server.member.member import Member

# Maximum number of concurrent scans. They run round-robin, so that a short scan does not have to wait for a
# long scan to finish. Each scan needs up to 4 MiB.
RUNNING_MAX: Final = 4
# Maximum number of queued scans. Identical requests share one scan.
WAITING_MAX: Final = 64
STEPS_PER_PROGRESS: Final = 256
# A volume is nearly full if its free space is below this fraction, or below one WAL segment plus a reserve.
FREE_SHARE_MIN: Final = 0.05
FREE_BYTES_MIN: Final = 80 << 20
FREE_BYTES_PLENTY: Final = 1 << 30
_ERRORS: tuple[type[Exception], ...] = (BackendError, ServerError, *READ_ERRORS)


class UsageCaller(Protocol):
    """Receives the progress and the result of a scan."""

    @property
    def is_gone(self) -> bool:
        """Whether the RPC has ended. A scan stops when it has no callers left."""

    def progress(self, scanned_keys: int) -> None:
        """Called periodically while the scan runs."""

    def finish(self, result: UsageReport | Exception) -> None:
        """Called at the end of the scan, unless `is_gone` is true."""


class _Scan:
    """A request, its callers and its progress."""

    def __init__(self, request: UsageRequest, caller: UsageCaller) -> None:
        self.request = request
        self.callers = [caller]
        self.sums = UsageSums(request)
        self.reader = UsageScan(request.prefix, self.sums)
        self.steps = 0
        self.compacted_at_start = 0

    def has_callers(self) -> bool:
        """Drop the callers whose RPC has ended, and return whether any are left."""
        self.callers = [caller for caller in self.callers if not caller.is_gone]
        return bool(self.callers)


class UsageScans:
    """The running and waiting scans of one member."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._running: deque[_Scan] = deque()
        self._waiting: deque[_Scan] = deque()
        self._job = member.scheduler.job("usage", self._step, self._backlog)

    def add(self, request: UsageRequest, caller: UsageCaller) -> None:
        """Start a scan for a valid request. Raises TooManyRequests."""
        self._waiting = deque(scan for scan in self._waiting if scan.has_callers())
        # Do not share a running scan: it could miss the caller's most recent writes.
        equal = next((scan for scan in self._waiting if scan.request == request), None)
        if equal is not None:
            equal.callers.append(caller)
        elif len(self._waiting) < WAITING_MAX:
            self._waiting.append(_Scan(request, caller))
            self._job.wake()
        else:
            raise TooManyRequests

    def _backlog(self) -> int:
        return len(self._running) + len(self._waiting)

    def _step(self) -> bool:
        """Run one step of the next scan in round-robin order. Return whether work remains."""
        if self._waiting and len(self._running) < RUNNING_MAX:
            scan = self._waiting.popleft()
            scan.compacted_at_start = self._member.state.store.compactor.finished_revision
            self._running.append(scan)
        if self._running:
            scan = self._running.popleft()
            if scan.has_callers() and self._continue(scan):
                self._running.append(scan)
        return self._backlog() > 0

    def _continue(self, scan: _Scan) -> bool:
        """Run one step of a scan and report its progress or result. Return whether it is unfinished."""
        result: UsageReport | Exception
        guard = DamageGuard(self._member)
        try:
            guard.check_serving()
            if scan.reader.step(self._member.state.store):
                scan.steps += 1
                if scan.steps % STEPS_PER_PROGRESS == 0:
                    for caller in scan.callers:
                        caller.progress(scan.sums.scanned_keys)
                return True
            result = scan.sums.finish()
            result.has_history = True
            self._describe_database(result.database, scan.compacted_at_start)
        except _ERRORS as error:
            result = guard.explain(error)
        for caller in scan.callers:
            caller.finish(result)
        return False

    def _describe_database(self, database: DatabaseUsage, compacted_at_start: int) -> None:
        state = self._member.state
        database.member_id = self._member.member_id
        database.members = len(state.membership)
        database.revision = state.store.revision
        database.compact_revision = max(state.store.compact_revision, 0)
        database.is_compacting = state.store.compact_revision > compacted_at_start
        database.size_bytes = state.backend.quota_bytes
        database.in_use_bytes = state.backend.live_bytes
        database.file_bytes = state.backend.size_bytes
        where = layout(self._member.config)
        data = volume_of(where.snap_dir)
        log = volume_of(where.wal_dir)
        if data is not None:
            database.volume_free_bytes = data.available_bytes
        database.is_volume_full = _is_full(data) or _is_full(log)
        database.has_auto_maintenance = self._member.config.auto_maintenance
        database.deployment = own_deployment_label()
        database.quota_bytes = state.quota.limit_bytes
        database.alarms.extend(
            UsageAlarm(member_id=alarm.memberID, name=name_of(alarm.alarm)) for alarm in state.alarms.list()
        )


def _is_full(volume: Volume | None) -> bool:
    if volume is None:
        return False
    needed = min(max(FREE_SHARE_MIN * volume.size_bytes, FREE_BYTES_MIN), FREE_BYTES_PLENTY)
    return volume.available_bytes < needed
