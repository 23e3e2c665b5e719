"""Reads the flags that select an archive, and a moment in it."""

from pathlib import Path

from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.catalog import Catalog
from etcdpy.operations.backup.encryption import Identities
from etcdpy.operations.backup.moments import Moment
from etcdpy.operations.backup.retrying_store import RetryingStore
from etcdpy.operations.backup.store import open_store
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError
from etcdpy.operations.invocation.progress import Progress
from etcdpy.operations.invocation.time_flags import read_time
lazy from etcdpy.operations.invocation.options import Options


def open_archive(url: str, options: Options, retry_s: float) -> Archive:
    """Open the archive at a URL, with the keys of `--identity`. Raises BackupError."""
    files = options.texts("identity") if "identity" in options.given else ()
    store = RetryingStore(open_store(url), retry_s)
    return Archive(store, identities=Identities.from_files(map(Path, files)))


def open_catalog(url: str, options: Options) -> Catalog:
    """Open the archive at a URL and return its catalog."""
    archive = open_archive(url, options, options.seconds("retry-timeout"))
    with Progress("Listing the archive", in_bytes=False):
        return Catalog(archive, Progress)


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
