"""Writes `etcdpyctl` log lines to standard error."""

import sys
lazy import datetime

from etcdpy.commands.commandline.go_text import json_text
from etcdpy.commands.commandline.plain_lines import plain_line


def log_line(level: str, message: str, **fields: str) -> None:
    """Write a log line in the format of etcdctl's logger, or a sentence if a terminal shows it."""
    if sys.stderr.isatty():
        sys.stderr.write(plain_line(level, message, fields))
        return
    now = datetime.datetime.now(datetime.UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    line = {"level": level, "ts": now, "msg": message}
    line |= {name.replace("_", "-"): value for name, value in fields.items()}
    sys.stderr.write(json_text(line) + "\n")
