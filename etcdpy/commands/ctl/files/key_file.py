"""Reads the input of `apply` in the format of `--format`."""

from __future__ import annotations

import os
import sys
from contextlib import nullcontext
from typing import TYPE_CHECKING, Final

from etcdpy.commands.commandline.errors import EXIT_BAD_ARGUMENTS, EXIT_INVALID_INPUT, CommandError
from etcdpy.commands.commandline.progress import Progress
from etcdpy.commands.ctl.files.formats.content import FILE_BYTES_MAX, SizeLimit
from etcdpy.commands.ctl.files.formats.dump_fields import parse_dump
from etcdpy.commands.ctl.files.formats.env import parse_env
from etcdpy.commands.ctl.files.formats.exports import parse_consul, parse_etcdctl
from etcdpy.commands.ctl.files.formats.folder import read_folder
from etcdpy.commands.ctl.files.formats.guess import format_hint
from etcdpy.commands.ctl.files.formats.traefik import parse_traefik
from etcdpy.commands.ctl.files.formats.tree import parse_tree
from etcdpy.commands.ctl.files.tokens import FileError
from etcdpy.foundation.text_input import BOM, decode_text

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.commands.ctl.files.formats.content import KeyFile

STANDARD_INPUT: Final = "-"
# The formats that can have several documents.
NESTED_PARSERS: Final = {"tree": parse_tree, "traefik": parse_traefik}
_PARSERS: Final[dict[str, Callable[[str, Callable[[int], None]], KeyFile]]] = {
    "dump": parse_dump,
    **NESTED_PARSERS,
    "env": parse_env,
    "etcdctl": parse_etcdctl,
    "consul": parse_consul,
}
FORMATS: Final = (*_PARSERS, "dir")


def source_name(path: str) -> str:
    """Return what errors call a file."""
    return "standard input" if path == STANDARD_INPUT else path


def read_key_file(path: str, format_name: str = "dump", document: int = 0) -> KeyFile:
    """Read a file, a folder, or standard input for `-`. Raises CommandError."""
    name = source_name(path)
    if format_name == "dir" and path == STANDARD_INPUT:
        raise CommandError("--format=dir needs a folder, and cannot read standard input", EXIT_BAD_ARGUMENTS)
    if format_name != "dir" and path != STANDARD_INPUT and os.path.isdir(path):
        raise CommandError(f"cannot read {name}: it is a folder; pass --format=dir for one key per file")
    try:
        if format_name == "dir":
            return read_folder(path)
        return parse_key_file(_read_bytes(path), format_name, document)
    except OSError as error:
        raise CommandError(f"cannot read {error.filename or name}: {error.strerror}") from error
    except FileError as error:
        raise CommandError(f"{name}: {error}", EXIT_INVALID_INPUT) from None
    except MemoryError:
        pass  # leaving this block frees what has been read
    raise CommandError(f"cannot read {name}: out of memory; raise the memory limit, or split it by prefix")


def parse_key_file(data: bytes, format_name: str = "dump", document: int = 0) -> KeyFile:
    """Parse text in UTF-8, UTF-16 or UTF-32. Only a tree can have a `document`. Raises FileError."""
    text = _decode(data)
    del data  # frees a large file early
    try:
        with Progress("Reading the file", text.count("\n"), in_bytes=False) as progress:
            if document:
                return NESTED_PARSERS.get(format_name, parse_tree)(text, progress.advance_to, document)
            return _PARSERS[format_name](text, progress.advance_to)
    except FileError as error:
        if hint := format_hint(text, format_name):
            raise FileError(None, f"{error}\n{hint}") from None
        raise


def _read_bytes(path: str) -> bytes:
    if path == STANDARD_INPUT and sys.stdin is None:
        raise CommandError("cannot read standard input: it is closed")
    with nullcontext(sys.stdin.buffer) if path == STANDARD_INPUT else open(path, "rb") as file:
        return SizeLimit("a file", FILE_BYTES_MAX).read(file)


def _decode(data: bytes) -> str:
    try:
        text = decode_text(data)
    except UnicodeDecodeError as error:
        line = _with_line_feeds(error.object[: error.start].decode(error.encoding)).count("\n") + 1
        encoding = error.encoding.upper().removesuffix("-LE").removesuffix("-BE")
        raise FileError(line, f"the text is not valid {encoding}; save the file as UTF-8") from None
    return _with_line_feeds(text.lstrip(BOM))


def _with_line_feeds(text: str) -> str:
    return text.replace("\r\n", "\n").replace("\r", "\n")
