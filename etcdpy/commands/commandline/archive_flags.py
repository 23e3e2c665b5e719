"""Reads the flags of `etcdpyctl` and `etcdpyutl` that select an archive, a time or an age."""

import sys
import time

from etcdpy.operations.backup.catalog import time_text
from etcdpy.operations.backup.moments import Moment, parse_age, parse_time
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError
lazy from etcdpy.operations.backup.retrying_store import RETRY_S
lazy from etcdpy.operations.invocation.options import Options
lazy from etcdpy.operations.offline.archives import ArchiveAccess
lazy from etcdpy.operations.past import ClusterArchive


def read_time(options: Options, name: str) -> int:
    """Return a flag's time in Unix nanoseconds. For an age, print that time to standard error.

    Raises SettingError.
    """
    time_ns = parse_age(options.text(name), time.time_ns())
    if time_ns is None:
        return parse_time(options.text(name))
    sys.stderr.write(f"--{name} means {time_text(time_ns)}, by this machine's clock.\n")
    return time_ns


def read_access(options: Options, retry_s: float | None = None) -> ArchiveAccess:
    """Return `--identity` and `--retry-timeout`. A command without the latter passes `retry_s`."""
    files = options.texts("identity") if "identity" in options.given else ()
    values = {word.rpartition("=")[2] for word in options.argv}
    if "-" in files and (others := values & {"/dev/stdin", "/dev/fd/0"}):
        raise CommandError(f"--identity=- cannot share standard input with {min(others)}", EXIT_BAD_ARGUMENTS)
    return ArchiveAccess(files, options.seconds("retry-timeout") if retry_s is None else retry_s)


def read_cluster_archive(options: Options) -> ClusterArchive:
    """Return the archive of `etcdpyctl --from-backup`."""
    url = options.text("from-backup").strip()
    return ClusterArchive(url, read_access(options, RETRY_S), options.text("timeline").strip())


def read_timeline_id(options: Options) -> str | None:
    return options.text("timeline") if "timeline" in options.given else None


def read_moment(options: Options) -> Moment:
    """Return the recovery target from the flags. An empty or zero value is an error, not "latest"."""
    numbers = {name: options.number(name) for name in ("revision", "index") if name in options.given}
    for name, number in numbers.items():
        if number < 1:
            text = f"--{name} must be at least 1; leave it out for the newest state"
            raise CommandError(text, EXIT_BAD_ARGUMENTS)
        if "time" in options.given:
            raise CommandError(f"--time and --{name} cannot be combined", EXIT_BAD_ARGUMENTS)
    time_ns = read_time(options, "time") if "time" in options.given else None
    return Moment(numbers.get("revision"), time_ns, numbers.get("index"))
