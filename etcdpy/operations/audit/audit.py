"""A member's audit log: opens it, keeps its timers and metrics, and closes it."""

import asyncio
from collections.abc import Iterator
from functools import partial
from typing import Final

from etcdpy.api.rpc.grpc.errors import to_rpc_error
from etcdpy.config.logs.outputs import ROTATED_MEGABYTES_DEFAULT, Rotation
from etcdpy.config.value_types import ConfigError
from etcdpy.foundation.metrics import Family
from etcdpy.operations.audit.calls import CallAudit, outcome_of_failure, revocation_fields
from etcdpy.operations.audit.lines import id_field
from etcdpy.operations.audit.output import AuditFile, Writer, open_output
from etcdpy.operations.audit.recorder import CHANGED, REFUSED, WRITES, Recorder
from etcdpy.operations.audit.v2 import V2Audit
lazy from etcdpy.api.rpc.grpc.member_view import MemberView
lazy from etcdpy.api.rpc.grpc.router import Observe
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.config.settings import Config
lazy from etcdpy.server.interfaces.proposals import Result

TICK_S: Final = 1.0
# Repeated failures are summed up, and lost lines reported in the ordinary log, once in this many ticks.
PERIOD_TICKS: Final = 10


class Audit:
    """The audit log of one member.

    Raises:
        ConfigError: the file cannot be opened.
    """

    def __init__(self, config: Config, log: Logger) -> None:
        # A bound logger would keep its level when the member's level is changed.
        self._warn = partial(log.warn, path=config.audit_log_path)
        size_megabytes = config.audit_log_maxsize or ROTATED_MEGABYTES_DEFAULT
        rotation = Rotation(size_megabytes=size_megabytes, backups_max=config.audit_log_maxbackup)
        try:
            output, batch_bytes = open_output(config.audit_log_path, rotation)
        except OSError as error:
            reason = error.strerror or error
            raise ConfigError(f"cannot open --audit-log-path {config.audit_log_path}: {reason}") from error
        if isinstance(output, AuditFile) and output.was_public:
            self._warn(
                "all users had access to the audit log; changing its mode to 0600",
                hint="to let a group read it, set the mode 0640",
            )
        self._writer = Writer(output, batch_bytes)
        self._recorder = Recorder(config, self._writer)
        self._calls: CallAudit | None = None
        self._ticks = 0
        self._logged_lines = 0
        self.v2 = V2Audit(self._recorder)
        self._timer = asyncio.get_running_loop().call_later(TICK_S, self._tick)

    def observer(self, member: MemberView) -> Observe:
        """Return the router's hook."""
        self._calls = CallAudit(self._recorder, member)
        return self._calls.observe

    def reopen(self) -> None:
        """Release a file that was rotated away, and open its successor. This does not block."""
        self._writer.wake()

    def lease_expired(self, lease_id: int, result: Result) -> None:
        """Record the result of a revocation that this member has proposed as the leader."""
        outcome = CHANGED if result.error is None else outcome_of_failure(result.error)
        if outcome != REFUSED:  # a client has revoked the lease first
            error = None if result.error is None else to_rpc_error(result.error)
            subject = id_field("lease", lease_id)
            nobody = self._recorder.caller("", "", "")
            fields = revocation_fields(result.response, result.revision)
            self._recorder.record(
                WRITES, "lease_expire", subject, nobody, error, outcome, fields, is_proposed=True
            )

    def _tick(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(TICK_S, self._tick)
        self._recorder.tick()
        self._ticks += 1
        if self._ticks % PERIOD_TICKS:
            return
        self._recorder.end_period()
        if self._writer.is_failing:
            self._warn("cannot write the audit log; its lines wait in memory")
        self._warn_of_lost_lines(self._recorder.dropped_lines)

    def _warn_of_lost_lines(self, total: int) -> None:
        count = total - self._logged_lines
        self._logged_lines = total
        if count:
            self._warn("dropped audit lines because the output was blocked or failed", dropped_lines=count)

    def families(self) -> Iterator[Family]:
        """Yield the metrics. A member without an audit log has none of them."""
        text = "Lines written to the audit log."
        yield Family.single("etcdpy_audit_written_lines_total", "counter", text, self._writer.written_lines)
        text = "Audit lines that were dropped because the output was blocked or failed."
        yield Family.single("etcdpy_audit_dropped_lines_total", "counter", text, self._recorder.dropped_lines)

    async def close(self) -> None:
        """Write what is left, waiting at most a second. Call this after the member has stopped."""
        self._timer.cancel()
        recorder = self._recorder
        for lines in () if self._calls is None else self._calls.unfinished:
            list(lines)
        recorder.end_period()
        recorder.report_dropped()
        await asyncio.to_thread(self._writer.close)
        self._warn_of_lost_lines(recorder.dropped_lines + recorder.queued_lines - self._writer.written_lines)
