"""Reads keys at one revision for `dump` and `find`, and prints their output only when it is complete."""

from collections.abc import Callable
from tempfile import SpooledTemporaryFile
from typing import IO, Final

from etcdpy.client.errors import CompactedError
from etcdpy.commands.ctl.client import command_errors
from etcdpy.commands.ctl.printer import write
from etcdpy.operations.invocation.errors import CommandError
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.tools.history.keys import History

type Store = Callable[[History, int, IO[bytes]], int]

# Maximum number of revisions to try if compactions keep removing the one that is being read.
ATTEMPTS_MAX: Final = 3
# A larger output is kept in a private temporary file.
MEMORY_BYTES_MAX: Final = 16 << 20
_WRITE_BYTES: Final = 1 << 20


def print_scan(
    history: History[CommandClient],
    action: str,
    store: Store,
    deliver: Callable[[IO[bytes]], None] | None = None,
) -> tuple[int, int]:
    """Print the output for `--rev`, or for the newest revision. Raises CommandError.

    Args:
        action: the word for the work in error messages, such as `dump` or `search`.
        store: writes the output for a revision to a file, and returns a count.
        deliver: receives the complete output instead of standard output.

    Returns:
        That count, and the size of the output in bytes.
    """
    try:
        with command_errors(), temporary_file() as text:
            count = _read(history, action, store, text)
            size = text.tell()
            text.seek(0)
            (deliver or _print)(text)
    except OSError as error:
        problem = f"cannot keep the {action} in a temporary file: {error.strerror}"
        raise CommandError(f"{problem}; set TMPDIR to a directory with space") from error
    return count, size


def temporary_file() -> IO[bytes]:
    """Return a private file that stays in memory while it is small."""
    return SpooledTemporaryFile(MEMORY_BYTES_MAX)


def _print(text: IO[bytes]) -> None:
    while part := text.read(_WRITE_BYTES):
        write(part)


def _read(history: History[CommandClient], action: str, store: Store, text: IO[bytes]) -> int:
    chosen = history.client.options.number("rev")
    for _ in range(ATTEMPTS_MAX):
        current = history.header().revision
        if chosen > current:
            source = "snapshot" if "from-snapshot" in history.client.options.given else "cluster"
            raise CommandError(f"--rev={chosen} is a future revision; the {source} is at {current}")
        try:
            return store(history, chosen or current, text)
        except CompactedError:
            if chosen:
                oldest = f"the oldest available revision is {history.oldest_revision()}"
                raise CommandError(f"revision {chosen} has been compacted; {oldest}") from None
            text.seek(0)
            text.truncate()
    raise CommandError(
        f"the cluster has compacted the revision that was being read, {ATTEMPTS_MAX} times; "
        f"{action} longer prefixes, or let the cluster keep more history"
    )
