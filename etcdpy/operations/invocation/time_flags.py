"""Reads the flags of `etcdpyctl` and `etcdpyutl` that take a time or an age."""

import sys
import time

from etcdpy.operations.backup.catalog import time_text
from etcdpy.operations.backup.errors import NotRestorableError
from etcdpy.operations.backup.moments import parse_age, parse_time
lazy from etcdpy.operations.backup.decision import Choice
lazy from etcdpy.operations.invocation.options import Options


def read_time(options: Options, name: str) -> int:
    """Return a flag's time in Unix nanoseconds. For an age, print that time to standard error.

    Raises SettingError.
    """
    time_ns = parse_age(options.text(name), time.time_ns())
    if time_ns is None:
        return parse_time(options.text(name))
    sys.stderr.write(f"--{name} means {time_text(time_ns)}, by this machine's clock.\n")
    return time_ns


def certain_revision(choice: Choice, flag: str) -> int:
    """Return the chosen revision. Raise NotRestorableError if the time may mean another one.

    Args:
        flag: the command's flag that takes a revision instead of a time.
    """
    if choice.has_late_writes or choice.is_clock_wrong:
        doubts = "; ".join(choice.time_warnings())
        raise NotRestorableError(
            f"that time leads to revision {choice.revision}, but {doubts}. "
            f"To use it anyway, pass --{flag}={choice.revision} instead of the time"
        )
    return choice.revision
