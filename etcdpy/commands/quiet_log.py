"""The log of a member that a person has started without any setting: warnings and errors, as plain lines."""

import json
import os
from collections.abc import Sequence
from typing import Final

from etcdpy.commands.commandline.plain_lines import plain_line
from etcdpy.config import image_variables
from etcdpy.config.logs.line_queue import stream_queue
from etcdpy.config.logs.logger import Level, Logger
from etcdpy.config.sources import PREFIX
lazy from etcdpy.config.logs.outputs import Sink

# `failed_start` says the same, and adds the next step.
_EXPLAINED_LATER: Final = ("failed to start etcd", "failed to verify flags", "server error")
_FOR_PROGRAMS: Final = ("level", "ts", "logger", "caller", "msg")


def is_wanted(arguments: Sequence[str]) -> bool:
    """Return whether the log goes to a terminal, and no flag or variable configures the member."""
    has_variable = any(name.startswith(PREFIX) for name in os.environ)
    return os.isatty(2) and not (arguments or has_variable or image_variables.wants_debug(os.environ))


def open_quiet_log() -> Logger:
    queue = stream_queue(2)
    log = Logger(Level.WARN, [_PlainSink(queue)])
    queue.describe_gap = log.describe_gap
    return log


class _PlainSink:
    """Converts JSON lines to plain ones."""

    def __init__(self, output: Sink) -> None:
        self._output = output

    def write(self, line: bytes) -> None:
        try:
            record = json.loads(line)
        except ValueError:  # a sink must not raise
            self._output.write(line)
            return
        if record["msg"] not in _EXPLAINED_LATER:
            fields = {name: value for name, value in record.items() if name not in _FOR_PROGRAMS}
            text = plain_line(record["level"], record["msg"], fields)
            self._output.write(text.encode(errors="backslashreplace"))

    def close(self) -> None:
        self._output.close()
