"""Log lines on standard error, and the texts of errors, in etcdutl's formats."""

import datetime
import json
import sys
from collections.abc import Mapping


def os_error_text(error: OSError) -> str:
    """Format an OSError like Go's `PathError`, for example `open FILE: no such file or directory`."""
    reason = (error.strerror or str(error)).lower()
    return f"open {error.filename}: {reason}" if error.filename else reason


def log_info(message: str, **fields: object) -> None:
    """Write a log line in etcdutl's format: time, level, source, message and fields."""
    _log("info", message, fields)


def log_warning(message: str, **fields: object) -> None:
    """Write a log line at level `warn`."""
    _log("warn", message, fields)


def _log(level: str, message: str, fields: Mapping[str, object]) -> None:
    now = datetime.datetime.now(datetime.UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    named = {name.replace("_", "-"): value for name, value in fields.items()}
    ending = f"\t{json.dumps(named, default=str)}" if named else ""
    sys.stderr.write(f"{now}\t{level}\tetcdpyutl\t{message}{ending}\n")
