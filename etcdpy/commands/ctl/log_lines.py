"""Writes `etcdpyctl` log lines to standard error."""

from __future__ import annotations

import sys

from etcdpy.commands.commandline.go_text import json_text


def log_line(level: str, message: str, **fields: str) -> None:
    """Write a log line in the format of etcdctl's logger."""
    import datetime

    now = datetime.datetime.now(datetime.UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    line = {"level": level, "ts": now, "msg": message}
    line |= {name.replace("_", "-"): value for name, value in fields.items()}
    sys.stderr.write(json_text(line) + "\n")
