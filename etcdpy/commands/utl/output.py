"""Output of `etcdpyutl`: results on standard output, log lines on standard error.

A result is one row of named values. Each format matches etcdutl 3.7 byte for byte, because scripts parse the
output.
"""

import datetime
import json
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from etcdpy.commands.commandline.errors import EXIT_BAD_FEATURE, CommandError
from etcdpy.commands.commandline.table import table_text


@dataclass(frozen=True, slots=True)
class ResultValue:
    """One value of a result, with the name it has in each output format."""

    column: str
    text: str
    field_name: str
    json_name: str
    raw: int | str


def check_format(write_out: str) -> None:
    """Raise CommandError unless `--write-out` names a supported format. Called before any work is done."""
    if write_out == "protobuf":
        raise CommandError("protobuf not supported as output format", EXIT_BAD_FEATURE)
    if write_out not in ("simple", "json", "fields", "table"):
        raise CommandError("unsupported output format", EXIT_BAD_FEATURE)


def print_result(values: Sequence[ResultValue], write_out: str) -> None:
    """Write a result to standard output in a format that `check_format` has accepted."""
    match write_out:
        case "simple":
            output = ", ".join(value.text for value in values) + "\n"
        case "json":
            members = {value.json_name: value.raw for value in values}
            output = json.dumps(members, separators=(",", ":")) + "\n"
        case "fields":
            output = "".join(f'"{value.field_name}" : {value.raw}\n' for value in values)
        case _:
            output = table_text([value.column for value in values], [[value.text for value in values]])
    sys.stdout.write(output)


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
