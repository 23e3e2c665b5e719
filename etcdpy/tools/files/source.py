"""Reads the text of a file or of standard input, for `apply` and `auth apply`."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from typing import Final

from etcdpy.foundation.text_input import FileError
from etcdpy.operations.invocation.errors import EXIT_INVALID_INPUT, CommandError
from etcdpy.tools.files.formats.content import FILE_BYTES_MAX, SizeLimit

STANDARD_INPUT: Final = "-"


def source_name(path: str) -> str:
    """Return what errors call a file."""
    return "standard input" if path == STANDARD_INPUT else path


@contextmanager
def file_errors(path: str) -> Iterator[None]:
    """Convert an OSError or a FileError to a CommandError that names the file."""
    name = source_name(path)
    try:
        yield
    except OSError as error:
        raise CommandError(f"cannot read {error.filename or name}: {error.strerror}") from error
    except FileError as error:
        raise CommandError(f"{name}: {error}", EXIT_INVALID_INPUT) from None


def read_source(path: str) -> bytes:
    """Read a file, or standard input for `-`. Raises OSError, FileError or CommandError."""
    if path == STANDARD_INPUT and sys.stdin is None:
        raise CommandError("cannot read standard input: it is closed")
    with nullcontext(sys.stdin.buffer) if path == STANDARD_INPUT else open(path, "rb") as file:
        return SizeLimit("a file", FILE_BYTES_MAX).read(file)
