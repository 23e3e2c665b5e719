"""Reads the input of `apply` with the parser that its suffix or a flag chooses.

The *format* says how a file's content becomes keys. The *syntax* is YAML, JSON or TOML, for the formats that
exist in several. Many broken JSON and TOML files are valid YAML, so no second parser is ever tried.
"""

import re
from collections.abc import Callable
from pathlib import PurePath
from typing import Final

from etcdpy.foundation.env_file import parse_env
from etcdpy.foundation.paths import is_directory
from etcdpy.foundation.text_input import FileError, decode_source
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError
from etcdpy.operations.invocation.progress import Progress
from etcdpy.tools.files.formats.content import KeyFile
from etcdpy.tools.files.formats.dump_fields import parse_dump
from etcdpy.tools.files.formats.exports import parse_consul, parse_etcdctl
from etcdpy.tools.files.formats.folder import read_folder
from etcdpy.tools.files.formats.traefik import parse_traefik
from etcdpy.tools.files.formats.tree import parse_tree
from etcdpy.tools.files.source import STANDARD_INPUT, file_errors, read_source, source_name

# The formats that can have several documents.
NESTED_PARSERS: Final = {"tree": parse_tree, "traefik": parse_traefik}
_FLAT_PARSERS: Final[dict[str, Callable[[str, Callable[[int], None]], KeyFile]]] = {
    "env": lambda text, show_line: KeyFile(values=parse_env(text, show_line)),
    "etcdctl": parse_etcdctl,
    "consul": parse_consul,
}
FORMATS: Final = ("dump", *NESTED_PARSERS, *_FLAT_PARSERS, "dir")
SYNTAXES: Final = {"dump": ("yaml", "json"), **dict.fromkeys(NESTED_PARSERS, ("yaml", "json", "toml"))}
_SYNTAX_BY_SUFFIX: Final = {
    ".yaml": "yaml",
    ".yml": "yaml",
    ".json": "json",
    ".jsonc": "json",
    ".toml": "toml",
}
_FORMAT_BY_SUFFIX: Final = {".env": "env", ".toml": "tree"}
# A pipe has no suffix, and `dump -w json | apply -` must work. Only the JSON form of a dump begins so.
_JSON_DUMP: Final = re.compile(r'\s*\{\s*"')


def format_of(path: str) -> str:
    """Return the format of a file for which `--format` is not given."""
    return _FORMAT_BY_SUFFIX.get(_suffix(path), "dump")


def syntax_of(path: str, format_name: str) -> str:
    """Return the syntax that a file's suffix names, or "" if it names none that the format has."""
    syntax = _SYNTAX_BY_SUFFIX.get(_suffix(path), "")
    return syntax if syntax in SYNTAXES.get(format_name, ()) else ""


def syntax_of_dump(text: str) -> str:
    """Return the syntax of a dump whose file has no suffix."""
    return "json" if _JSON_DUMP.match(text) else "yaml"


def _suffix(path: str) -> str:
    name = PurePath(path.lower())
    return name.suffix or name.name  # `.env` has no suffix


def read_key_file(path: str, format_name: str = "dump", syntax: str = "", document: int = 0) -> KeyFile:
    """Read a file, a folder, or standard input for `-`. Raises CommandError."""
    name = source_name(path)
    if format_name == "dir" and path == STANDARD_INPUT:
        raise CommandError("--format=dir needs a folder, and cannot read standard input", EXIT_BAD_ARGUMENTS)
    if format_name != "dir" and path != STANDARD_INPUT and is_directory(path):
        raise CommandError(f"cannot read {name}: it is a folder; pass --format=dir for one key per file")
    try:
        with file_errors(path):
            if format_name == "dir":
                return read_folder(path)
            return parse_key_file(read_source(path), format_name, syntax, document)
    except MemoryError:
        pass  # leaving this block frees what has been read
    raise CommandError(f"cannot read {name}: out of memory; raise the memory limit, or split it by prefix")


def parse_key_file(data: bytes, format_name: str = "dump", syntax: str = "", document: int = 0) -> KeyFile:
    """Parse text in UTF-8, UTF-16 or UTF-32. A tree needs a `syntax`. Raises FileError."""
    text = decode_source(data)
    del data  # frees a large file early
    if format_name == "dump" and not syntax:
        syntax = syntax_of_dump(text)
    try:
        with Progress("Reading the file", text.count("\n"), in_bytes=False) as progress:
            if format_name == "dump":
                return parse_dump(text, progress.advance_to, syntax)
            if format_name in NESTED_PARSERS:
                return NESTED_PARSERS[format_name](text, progress.advance_to, syntax, document)
            return _FLAT_PARSERS[format_name](text, progress.advance_to)
    except FileError as error:
        flags = f"--format={format_name}{f' --syntax={syntax}' if syntax else ''}"
        raise FileError(None, f"{error} (read with {flags})") from None
