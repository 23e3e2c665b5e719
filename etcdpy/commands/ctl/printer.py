"""Prints the results of commands in the format that `--write-out` selects."""

import errno
import os
import signal
import sys
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from threading import current_thread, main_thread
from typing import Final

from etcdpy.commands.commandline.go_text import json_text
from etcdpy.foundation.escaping import printable
from etcdpy.operations.invocation.errors import EXIT_BAD_FEATURE, EXIT_ERROR, CommandError
lazy from etcdpy.commands.commandline.table import table_text
lazy from etcdpy.proto import kv_pb2 as kv

# A table's column headings and rows.
type Table = tuple[list[str], list[list[str]]]


FORMATS: Final = ("fields", "json", "protobuf", "simple", "table")


@dataclass(frozen=True, slots=True)
class Output:
    """A command's result, with a render function per supported format. Only the selected format is rendered.

    The `fields` function takes the value of `--hex` and yields lines.
    """

    simple: Callable[[], bytes | str] | None = None
    json: Callable[[], object] | None = None
    fields: Callable[[bool], Iterator[str]] | None = None
    protobuf: Callable[[], bytes] | None = None
    table: Callable[[], Table] | None = None


@dataclass(frozen=True, slots=True)
class Printer:
    """The selected output format, with the flags that change it: `--hex` and `--print-value-only`."""

    format: str = "simple"
    hex: bool = False
    values_only: bool = False

    def check_format(self) -> None:
        """Raise CommandError if the output format is unknown."""
        if self.format not in FORMATS:
            raise CommandError("unsupported output format", EXIT_BAD_FEATURE)

    def require_format(self, *formats: str) -> None:
        """Raise CommandError unless the output format is one of `formats`."""
        if self.format not in formats:
            raise CommandError(f"{self.format} not supported as output format", EXIT_BAD_FEATURE)

    def show(self, output: Output) -> None:
        """Write a result to standard output.

        Raises CommandError if this result does not support the format. Like etcdctl, a command detects that
        only after the server has processed the request.
        """
        text: bytes | str | None = None
        if self.format == "simple" and output.simple is not None:
            text = output.simple()
        elif self.format == "json" and output.json is not None:
            text = json_text(output.json()) + "\n"
        elif self.format == "fields" and output.fields is not None:
            text = "".join(f"{line}\n" for line in output.fields(self.hex))
        elif self.format == "protobuf" and output.protobuf is not None:
            text = output.protobuf()
        elif self.format == "table" and output.table is not None:
            headings, rows = output.table()
            text = table_text(headings, [[printable(cell) for cell in row] for row in rows])
        if text is None:
            raise CommandError(f"{self.format} not supported as output format", EXIT_BAD_FEATURE)
        write(text)

    def format_pair(self, pair: kv.KeyValue) -> bytes:
        """Return a key and its value in the simple format: one line each."""
        key = _hex(pair.key) if self.hex else pair.key
        value = _hex(pair.value) if self.hex else pair.value
        return value + b"\n" if self.values_only else b"%b\n%b\n" % (key, value)

    def format_pairs(self, pairs: Iterable[kv.KeyValue]) -> bytes:
        """Return key-value pairs in the simple format."""
        return b"".join(map(self.format_pair, pairs))


def write(text: bytes | str, *, may_exit: bool = True) -> None:
    """Write to standard output and flush it, because another program may be waiting for the output.

    A closed pipe ends the process in silence, if `may_exit`. Other failures raise CommandError.
    """
    data = text.encode("utf-8", "surrogateescape") if isinstance(text, str) else text
    try:
        sys.stdout.flush()
        while data:
            # With PYTHONUNBUFFERED, a full disk or a signal can end a write early without an error.
            written = sys.stdout.buffer.write(data)
            if written is None:
                raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN))
            data = data[written:]
        sys.stdout.buffer.flush()
    except OSError as error:
        if may_exit and error.errno in (errno.EPIPE, errno.EINVAL):  # EINVAL is a broken pipe on Windows
            if hasattr(signal, "SIGPIPE") and current_thread() is main_thread():
                signal.signal(signal.SIGPIPE, signal.SIG_DFL)
                signal.raise_signal(signal.SIGPIPE)
            os._exit(EXIT_ERROR)
        raise CommandError(f"write /dev/stdout: {(error.strerror or '').lower()}") from error


def _hex(value: bytes) -> bytes:
    return "".join(f"\\x{byte:02x}" for byte in value).encode()
