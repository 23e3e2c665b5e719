"""Prints the result of an `etcdpyutl backup` command, as text or JSON."""

import json
import sys
from collections.abc import Iterable, Mapping

from etcdpy.foundation.escaping import printable
lazy from etcdpy.operations.invocation.options import Options


def write_result(options: Options, fields: Mapping[str, object], lines: Iterable[str]) -> None:
    """Print `fields` if the output format is JSON, and `lines` otherwise."""
    if options.text("write-out") == "json":
        lines = [json.dumps(fields, separators=(",", ":"))]
    sys.stdout.write("".join(printable(line) + "\n" for line in lines))
