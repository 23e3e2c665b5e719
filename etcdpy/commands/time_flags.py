"""Reads the flags of `etcdpyctl` and `etcdpyutl` that take a time or an age."""

from __future__ import annotations

import sys
import time
from typing import TYPE_CHECKING

from etcdpy.operations.backup.catalog import time_text
from etcdpy.operations.backup.moments import parse_age, parse_time

if TYPE_CHECKING:
    from etcdpy.commands.commandline.parser import Options


def read_time(options: Options, name: str) -> int:
    """Return a flag's time in Unix nanoseconds. For an age, print that time to standard error.

    Raises SettingError.
    """
    time_ns = parse_age(options.text(name), time.time_ns())
    if time_ns is None:
        return parse_time(options.text(name))
    sys.stderr.write(f"--{name} means {time_text(time_ns)}, by this machine's clock.\n")
    return time_ns
