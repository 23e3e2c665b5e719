"""Filters audit events by level, user and prefix, and queues their lines unless the queue is full."""

from typing import TYPE_CHECKING, Final

from etcdpy.api.rpc.grpc.errors import GO_NAMES, TABLE
from etcdpy.foundation.addresses import host_of
from etcdpy.foundation.memory import scale_to_memory
from etcdpy.operations.audit.failures import Failures
from etcdpy.operations.audit.lines import Heads, caller_fields, text_field
from etcdpy.state.auth import errors as auth

if TYPE_CHECKING:
    from etcdpy.api.rpc.grpc.errors import RpcError
    from etcdpy.config.settings import Config
    from etcdpy.operations.audit.output import Writer

# Each level includes the lower ones.
ADMIN: Final = 0
WRITES: Final = 1
ALL: Final = 2
LEVELS: Final = {"admin": ADMIN, "writes": WRITES, "all": ALL}

CHANGED: Final = "changed"
UNCHANGED: Final = "unchanged"
REFUSED: Final = "refused"
UNKNOWN: Final = "unknown"

# How full the queue may be for a line to be added. A flood of reads and writes leaves room for the lines of
# the level `admin`, and a flood of logins and refusals for the changes among them.
QUEUE_BYTES_MAX: Final = scale_to_memory(3 << 20, 6 << 20)
ADMIN_QUEUE_BYTES_MAX: Final = QUEUE_BYTES_MAX * 7 // 6
ADMIN_CHANGE_QUEUE_BYTES_MAX: Final = QUEUE_BYTES_MAX * 8 // 6

# Only these texts are recorded, because others may quote the request.
_FIXED_TEXTS: Final = frozenset(text for _, text in TABLE.values())
# Recognized by their texts, because Lock and Election replace the code.
LACK_OF_RIGHTS: Final = frozenset(
    TABLE[error][1]
    for error in (auth.PermissionDenied, auth.UserEmpty, auth.InvalidAuthToken, auth.AuthOldRevision)
)
_OK: Final = ',"code":"OK"'


class Caller:
    """Who has sent a request. Each part is empty if it is unknown.

    Attributes:
        is_verified: false if `user` is only the name in a failed login.
        is_skipped: whether the caller's successful reads and writes are left out.
    """

    def __init__(self, user: str, certificate: str, remote: str, *, is_verified: bool = True) -> None:
        self.user = user
        self.certificate = certificate
        self.remote = remote
        self.is_verified = is_verified
        self.is_skipped = False
        self.fields = caller_fields(user, certificate, remote)


class Recorder:
    """Turns events into lines, and queues them for the writer.

    Attributes:
        queued_lines: the number of lines that were given to the writer.
        dropped_lines: the number of lines for which the queue had no room.
    """

    def __init__(self, config: Config, writer: Writer) -> None:
        self.level: int = LEVELS[config.audit_log_level]
        self.queued_lines = 0
        self.dropped_lines = 0
        self._writer = writer
        self._heads = Heads(config.name)
        self._skipped_users = frozenset(filter(None, config.audit_log_skip_users))
        prefixes = filter(None, config.audit_log_skip_prefixes)
        self._skipped_prefixes = [prefix.encode("utf-8", "surrogateescape") for prefix in prefixes]
        self._callers: dict[str, Caller] = {}
        self._queued_bytes = 0
        self._reported_lines = 0
        self._failures = Failures()

    def caller(self, user: str, certificate: str, remote: str) -> Caller:
        """Return a caller. They are cached, because a connection makes many requests."""
        known = self._callers.get(remote)
        if known is None or known.user != user or known.certificate != certificate:
            known = Caller(user, certificate, remote)
            self._callers[remote] = known
            # Kubernetes' API server has a certificate, but usually no user.
            known.is_skipped = (user or certificate) in self._skipped_users
        return known

    def skips_range(self, key: bytes, range_end: bytes) -> bool:
        """Return whether all keys of a range have a prefix that is skipped."""
        for prefix in self._skipped_prefixes:
            if key.startswith(prefix) and (not range_end or _ends_within(range_end, prefix)):
                return True
        return False

    def record(
        self,
        level: int,
        op: str,
        subject: str,
        caller: Caller,
        error: RpcError | None,
        outcome: str,
        result: str = "",
        *,
        is_skipped: bool = False,
        is_proposed: bool = False,
    ) -> None:
        """Write the line of an event, unless the level or a filter leaves it out.

        Args:
            subject, result: the encoded fields that say what was asked for, and what came of it.
            error: the status that the client got.
            is_skipped: whether `skips_range` holds for the event's keys.
            is_proposed: whether the request is in the raft log, or may be. If its outcome is unknown, it is
                never summed up.
        """
        status = _OK
        if error is not None:
            status = _status_fields(error)
            if error.message in LACK_OF_RIGHTS:
                level = ADMIN
        if level > self.level:
            return
        if level != ADMIN and (is_skipped or caller.is_skipped) and outcome in (CHANGED, UNCHANGED):
            return
        has_failed = error is not None and outcome != CHANGED and not (is_proposed and outcome == UNKNOWN)
        if has_failed and self._sums_up(op, caller, status, outcome):
            return
        bytes_max = QUEUE_BYTES_MAX
        if level == ADMIN:
            bytes_max = ADMIN_CHANGE_QUEUE_BYTES_MAX if outcome == CHANGED else ADMIN_QUEUE_BYTES_MAX
        head = self._heads.now()
        line = f'{head},"op":"{op}"{subject}{caller.fields}{status},"outcome":"{outcome}"{result}}}\n'
        self._add(line, bytes_max)

    def _sums_up(self, op: str, caller: Caller, status: str, outcome: str) -> bool:
        """Count a failure and return True if its caller has had too many."""
        host = host_of(caller.remote)
        source = caller_fields(caller.user if caller.is_verified else "", caller.certificate, host)
        if self._failures.gets_line(source):
            return False
        fields = f',"op":"{op}"{caller_fields(caller.user, caller.certificate, host)}{status}'
        self._failures.count(source, fields, f',"outcome":"{outcome}"')
        return True

    def end_period(self) -> None:
        """Write the sums of the failures that got no line."""
        for fields, count in self._failures.end_period().items():
            self._add(f'{self._heads.now()}{fields},"count":{count}}}\n', ADMIN_QUEUE_BYTES_MAX, count)

    def tick(self) -> None:
        self._callers.clear()
        if self._queued_bytes - self._writer.written_bytes < QUEUE_BYTES_MAX:
            self.report_dropped()

    def report_dropped(self) -> None:
        """Queue the line that counts the lines dropped since the last such line."""
        count = self.dropped_lines - self._reported_lines
        self._reported_lines = self.dropped_lines
        if count:
            self._queue(f'{self._heads.now()},"op":"dropped","count":{count}}}\n')

    def _add(self, line: str, bytes_max: int, events: int = 1) -> None:
        if self._queued_bytes - self._writer.written_bytes + len(line) > bytes_max:
            self.dropped_lines += events
            return
        if self.dropped_lines != self._reported_lines:
            self.report_dropped()
        self._queue(line)

    def _queue(self, line: str) -> None:
        writer = self._writer
        self._queued_bytes += len(line)
        self.queued_lines += 1
        writer.queue.append(line)
        if writer.is_idle:
            writer.wake()


def _status_fields(error: RpcError) -> str:
    text = error.message if error.message in _FIXED_TEXTS else ""
    return f',"code":"{GO_NAMES[error.code]}"{text_field("error", text)}'


def _ends_within(range_end: bytes, prefix: bytes) -> bool:
    """Return whether a range that starts with `prefix` ends before the first key without it."""
    stem = prefix.rstrip(b"\xff")
    return not stem or (range_end != b"\0" and range_end <= stem[:-1] + bytes([stem[-1] + 1]))
