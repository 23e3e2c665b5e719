"""The log lines of `Member`.

They are in a separate module because `Member` is compiled. The logger finds its caller's module and line on
the call stack, where compiled functions do not appear.
"""

from etcdpy.config.logs.logger import Logger, error_text
from etcdpy.foundation.durations import duration_text
lazy from etcdpy.raft.messages import SoftState
lazy from etcdpy.state.mvcc.errors import Finding


def failed(log: Logger, message: str, error: Exception) -> None:
    log.error(message, error=error_text(error))


def removed(log: Logger) -> None:
    log.warn("the member has been permanently removed from the cluster")


def leader_changed(log: Logger, soft_state: SoftState, term: int) -> None:
    log.info("leader changed", leader=f"{soft_state.leader:x}", term=term, role=soft_state.role.name)


def loop_blocked(log: Logger, work: str, took_s: float) -> None:
    log.warn("event loop was blocked", work=work, took=duration_text(took_s))


def applied_slowly(log: Logger, took_s: float, expected_s: float, entries: int) -> None:
    log.warn(
        "apply request took too long",
        took=duration_text(took_s),
        expected_duration=duration_text(expected_s),
        entries=entries,
    )


def quota_exceeded(log: Logger, quota_bytes: int) -> None:
    log.warn(
        "message exceeded backend quota; raising alarm",
        quota_size_bytes=quota_bytes,
        error="etcdserver: no space",
    )


def found_damage(log: Logger, finding: Finding) -> None:
    key = {} if finding.key is None else {"key": finding.key.decode(errors="backslashreplace")}
    log.error("found damage in the database", reason=finding.reason, **key)


def flush_stalled(log: Logger) -> None:
    log.error("a flush of the database has stalled and holds back writes; check the disk")


def flush_resumed(log: Logger) -> None:
    log.info("the stalled flush of the database has ended")
