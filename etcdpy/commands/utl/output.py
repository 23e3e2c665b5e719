"""Prints the results of `etcdpyutl`.

A result is one row of named values. Each format matches etcdutl 3.7 byte for byte, because scripts parse the
output.
"""

import json
import sys
from collections.abc import Sequence
from dataclasses import dataclass

from etcdpy.commands.commandline.table import table_text
from etcdpy.operations.invocation.errors import EXIT_BAD_FEATURE, CommandError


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


def check_text_or_json(command: str, write_out: str) -> None:
    """Raise CommandError for any other format, in a command whose result is no row of values."""
    if write_out not in ("simple", "json"):
        raise CommandError(f"{command} supports the output formats simple and json", EXIT_BAD_FEATURE)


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
