"""A logger that writes the same format as etcd's zap logger, so that tools for etcd's logs keep working.

Each line is a JSON object with level, ts, caller and msg, followed by the fields in argument order.
Underscores in field names become dashes (`member_id=1` becomes `"member-id":1`). `console` is zap's
tab-separated format. `caller` is the module and line of the logging call, taken from its stack frame.

A disabled level costs only one comparison. Logging must not stall a server, so lines pass through the queues
in `line_queue`, and a line that cannot be written is dropped.
"""

import json
import sys
import time
import traceback
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from enum import Enum, IntEnum
from json.encoder import encode_basestring
from types import CodeType
from typing import NoReturn

from etcdpy.config.logs.line_queue import LineQueue, stream_queue
from etcdpy.config.logs.outputs import DEFAULT, BadLogSetting, Rotation, Sink, StreamSink, is_file, open_sink
from etcdpy.foundation.durations import duration_text
from etcdpy.foundation.redaction import hide_in_message
lazy from etcdpy.config.settings import Config


class Level(IntEnum):
    """Severity of a log line."""

    DEBUG = 0
    INFO = 1
    WARN = 2
    ERROR = 3
    DPANIC = 4
    PANIC = 5
    FATAL = 6

    @classmethod
    def parse(cls, text: str) -> Level:
        """Parse a level name case-insensitively, as zap does. Raises BadLogSetting."""
        name = {"": "INFO", "WARNING": "WARN"}.get(text.upper(), text.upper())
        if name not in cls.__members__:
            raise BadLogSetting(f'unrecognized level: "{text}"')
        return cls[name]


class Logger:
    """Writes lines at or above `level` to its sinks. Loggers from `named` or `bind` share the sinks."""

    __slots__ = ("_bound", "_console", "_name", "_sinks", "level")

    def __init__(
        self, level: Level, sinks: Sequence[Sink], *, console: bool = False, name: str = "", bound: str = ""
    ) -> None:
        self.level = level
        self._sinks = tuple(sinks)
        self._console = console
        self._name = name
        self._bound = bound

    @classmethod
    def from_config(cls, config: Config) -> Logger:
        """Create the logger for the `--log-*` flags. Raises BadLogSetting."""
        rotation = Rotation.parse(config.log_rotation_config_json) if config.enable_log_rotation else None
        return open_logger(config.log_outputs, config.log_level, config.log_format, rotation, is_queued=True)

    @classmethod
    def silent(cls) -> Logger:
        """Create a logger without output, for tests."""
        return cls(Level.FATAL, ())

    def named(self, name: str) -> Logger:
        """Return a logger that tags its lines with a name (`"logger":"raft"`)."""
        joined = f"{self._name}.{name}" if self._name else name
        return Logger(self.level, self._sinks, console=self._console, name=joined, bound=self._bound)

    def bind(self, **fields: object) -> Logger:
        """Return a logger that adds these fields to every line."""
        bound = self._bound + self._encode_fields(fields)
        return Logger(self.level, self._sinks, console=self._console, name=self._name, bound=bound)

    def is_enabled_for(self, level: Level) -> bool:
        """Return whether this level is enabled, so that callers can skip computing expensive fields."""
        return level >= self.level

    def debug(self, message: str, /, **fields: object) -> None:
        """Write a line at the level `debug`."""
        if self.level <= 0:
            self._write(Level.DEBUG, message, fields)

    def info(self, message: str, /, **fields: object) -> None:
        """Write a line at the level `info`."""
        if self.level <= 1:
            self._write(Level.INFO, message, fields)

    def warn(self, message: str, /, **fields: object) -> None:
        """Write a line at the level `warn`."""
        if self.level <= 2:
            self._write(Level.WARN, message, fields)

    def error(self, message: str, /, **fields: object) -> None:
        """Write a line at the level `error`."""
        if self.level <= 3:
            self._write(Level.ERROR, message, fields)

    def fatal(self, message: str, /, **fields: object) -> NoReturn:
        """Write the line and exit the process with code 1, as etcd does."""
        self._write(Level.FATAL, message, fields)
        self.close()
        raise SystemExit(1)

    def close(self) -> None:
        """Wait briefly for queued lines to be written, then close the files."""
        for sink in self._sinks:
            sink.close()

    def _write(self, level: Level, message: str, fields: dict[str, object]) -> None:
        caller = find_caller(2)
        if level >= Level.ERROR:
            stack = stack_of(fields)
            if stack is not None:
                fields = {**fields, "stacktrace": stack}
        data = self._encode_line(level, caller, message, fields)
        for sink in self._sinks:
            sink.write(data)

    def describe_gap(self, lines: int) -> bytes:
        """Return the log line that reports dropped lines. It is written regardless of the log level."""
        message = "dropped log lines because the output was blocked or failed"
        return self._encode_line(Level.WARN, find_caller(1), message, {"dropped_lines": lines})

    def _encode_line(self, level: Level, caller: str, message: str, fields: dict[str, object]) -> bytes:
        encoded = self._bound + self._encode_fields(fields)
        line = self._console_line if self._console else self._json_line
        return line(level.name.lower(), caller, message, encoded).encode("utf-8", "backslashreplace")

    def _encode_fields(self, fields: dict[str, object]) -> str:
        # In zap's console format the JSON has a space after each separator.
        separator = ", %s: %s" if self._console else ",%s:%s"
        return "".join(
            separator % (encode_basestring(key.replace("_", "-")), hide_in_message(encode_value(value)))
            for key, value in fields.items()
        )

    def _json_line(self, level: str, caller: str, message: str, fields: str) -> str:
        name = f',"logger":{encode_basestring(self._name)}' if self._name else ""
        return (
            f'{{"level":"{level}","ts":"{timestamp()}"{name},"caller":{encode_basestring(caller)},'
            f'"msg":{encode_basestring(message)}{fields}}}\n'
        )

    def _console_line(self, level: str, caller: str, message: str, fields: str) -> str:
        name = f"{self._name}\t" if self._name else ""
        tail = f"\t{{{fields[2:]}}}" if fields else ""
        return f"{timestamp()}\t{level}\t{name}{caller}\t{message}{tail}\n"


def open_logger(
    outputs: Sequence[str] = (DEFAULT,),
    level: str = "info",
    log_format: str = "json",
    rotation: Rotation | None = None,
    *,
    is_queued: bool = False,
) -> Logger:
    """Create a logger for these outputs. Raises BadLogSetting.

    Args:
        is_queued: write lines in background threads. Required for code that runs on an event loop.
    """
    check_log_settings(outputs, level, log_format, rotation)
    sinks = [open_sink(output, rotation) for output in outputs or (DEFAULT,)]
    if not is_queued:
        return Logger(Level.parse(level), sinks, console=log_format == "console")
    queues = [
        stream_queue(sink.descriptor) if isinstance(sink, StreamSink) else LineQueue(sink) for sink in sinks
    ]
    log = Logger(Level.parse(level), queues, console=log_format == "console")
    for queue in queues:
        queue.describe_gap = log.describe_gap
    return log


def check_log_settings(
    outputs: Sequence[str], level: str, log_format: str, rotation: Rotation | None
) -> None:
    """Raise BadLogSetting if the arguments of `open_logger` are invalid. Opens nothing."""
    Level.parse(level)
    if log_format not in ("json", "console"):
        raise BadLogSetting(f"unknown log format: {log_format}, supported values json, console")
    if DEFAULT in outputs and len(outputs) > 1:
        raise BadLogSetting('multi logoutput for "default" is not supported yet')
    if rotation is not None and (len(outputs) != 1 or not is_file(outputs[0])):
        raise BadLogSetting(
            "--log-outputs requires a single file path when --log-rotate-config-json is defined"
        )


_second_text: tuple[int, str] = (-1, "")


def timestamp() -> str:
    """Return the current UTC time with microseconds. The formatted date and time are cached per second."""
    global _second_text
    second, nanoseconds = divmod(time.time_ns(), 1_000_000_000)
    kept, text = _second_text
    if kept != second:
        text = datetime.fromtimestamp(second, UTC).strftime("%Y-%m-%dT%H:%M:%S")
        _second_text = (second, text)
    return f"{text}.{nanoseconds // 1000:06d}Z"


_module_text: dict[CodeType, str] = {}


def find_caller(depth: int) -> str:
    """Return the call site that is `depth` frames above our caller, as `package/module.py:line`."""
    frame = sys._getframe(depth + 1)
    code = frame.f_code
    module = _module_text.get(code)
    if module is None:
        module = "/".join(code.co_filename.replace("\\", "/").split("/")[-2:])
        _module_text[code] = module
    return f"{module}:{frame.f_lineno}"


def stack_of(fields: dict[str, object]) -> str | None:
    """Return the stack trace of the first exception among the fields, or None if there is none."""
    for value in fields.values():
        if isinstance(value, BaseException) and value.__traceback__ is not None:
            return "".join(traceback.format_tb(value.__traceback__)).rstrip()
    return None


def encode_value(value: object) -> str:
    """Encode a field's value as JSON. Non-JSON types are converted with `plain` or `str`."""
    if isinstance(value, str):
        return encode_basestring(str(value.value) if isinstance(value, Enum) else value)
    if value is None or value is True or value is False or isinstance(value, int | float):
        return json.dumps(plain(value))
    return json.dumps(plain(value), ensure_ascii=False, separators=(",", ":"), default=str)


def plain(value: object) -> object:
    """Convert a value to JSON types: bytes to text, durations to Go's format, errors to their message."""
    if isinstance(value, Enum):
        return value.name
    if isinstance(value, float):
        # JSON has no infinity and no NaN. zap writes them as text, too.
        return value if abs(value) != float("inf") and value == value else str(value)
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value).decode("utf-8", "backslashreplace")
    if isinstance(value, timedelta):
        return duration_text(value.total_seconds())
    if isinstance(value, BaseException):
        return error_text(value)
    if isinstance(value, dict):
        return {str(key): plain(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [plain(item) for item in value]
    if isinstance(value, set | frozenset):
        return sorted(str(plain(item)) for item in value)
    return value


def error_text(error: BaseException) -> str:
    """Return the message of an exception, or the name of its type if the message is empty."""
    return str(error) or type(error).__name__
