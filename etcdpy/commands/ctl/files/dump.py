"""Runs `dump`: reads a prefix at one revision, and prints or saves it only when all of it has been read."""

import os
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import IO

from etcdpy.commands.ctl.changes.foreign_keys import ends_inside_word
from etcdpy.commands.ctl.files.prefixes import warn
from etcdpy.commands.ctl.from_snapshot import open_prefix_reader
from etcdpy.commands.ctl.scan import print_scan, temporary_file
from etcdpy.commands.ctl.usage import ScanProgress
from etcdpy.foundation.fsync import sync_file, sync_name
from etcdpy.foundation.paths import is_file, is_present
from etcdpy.foundation.text_input import text_bytes
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError, check_argument_count
from etcdpy.operations.invocation.progress import set_output_format
from etcdpy.state.usage.labels import key_label
from etcdpy.tools.files.formats.content import FILE_BYTES_MAX
from etcdpy.tools.files.json_output import escape_for_terminal, json_parts
from etcdpy.tools.files.key_file import syntax_of
from etcdpy.tools.files.output import Fields, as_base64, as_text
from etcdpy.tools.files.yaml_output import yaml_parts
from etcdpy.tools.history.keys import History, Selection
from etcdpy.tools.wording import count_text
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.operations.invocation.options import Options
lazy from etcdpy.proto.kv_pb2 import KeyValue


def dump(arguments: Sequence[str], options: Options) -> None:
    """Print or save the keys with a prefix as YAML or JSON."""
    check_argument_count(arguments, 1, "dump command needs one argument: a prefix, or '' for all keys")
    if options.number("rev") < 0:
        raise CommandError("--rev must be a revision, 1 or higher", EXIT_BAD_ARGUMENTS)
    prefix = text_bytes(arguments[0])
    path = check_output(options)
    if not path and sys.stdout.isatty():
        set_output_format("yaml")
    with closing(open_dumping_client(options, prefix)) as client:
        if ends_inside_word(prefix):
            label = key_label(prefix)
            warn(f"the prefix {label} does not end with /, so it also covers keys such as {label}2/name")
        is_json = client.printer.format == "json"
        store = partial(_store, syntax_of(path, "dump") or ("json" if is_json else "yaml"), not path)
        history = History(client, Selection(prefix, is_prefix=True))
        leased, size = print_scan(history, "dump", store, partial(save_dump, path) if path else None)
    if leased:
        sys.stderr.write(f"Left out, because of a lease: {count_text(leased, 'key')}.\n")
    if size > FILE_BYTES_MAX:
        sys.stderr.write(f"Warning: `apply` reads at most {FILE_BYTES_MAX >> 20} MiB; dump longer prefixes\n")


def open_dumping_client(options: Options, prefix: bytes = b"") -> CommandClient:
    """Return a client whose format is `json`, or `simple` for YAML. Raises CommandError."""
    if options.text("write-out") == "yaml":
        options = replace(options, values={**options.values, "write-out": "simple"})
    client = open_prefix_reader(options, prefix)
    client.printer.require_format("simple", "json")
    return client


def check_output(options: Options) -> str:
    """Return the file of `--output`, or "" for standard output. Raises CommandError."""
    path = options.text("output")
    if "output" not in options.given or path == "-":
        return ""
    syntax = syntax_of(path, "dump")
    asked = options.text("write-out")
    if not path or (is_present(path) and not is_file(path)):
        problem = "--output needs the name of a regular file"
    elif syntax and "write-out" in options.given and (asked == "json") != (syntax == "json"):
        problem = f"`apply` would read {path} as {syntax.upper()}; leave out -w {asked}, or change the suffix"
    else:
        return path
    raise CommandError(problem, EXIT_BAD_ARGUMENTS)


def save_dump(path: str, text: IO[bytes]) -> None:
    """Replace a file in one step by one that only its owner can read. Raises CommandError."""
    target = Path(os.path.realpath(path))
    try:
        descriptor, name = tempfile.mkstemp(".part", "dump-", target.parent)
        try:
            with open(descriptor, "wb") as file:
                shutil.copyfileobj(text, file)
                file.flush()
                sync_file(descriptor)
            os.replace(name, target)
        finally:
            Path(name).unlink(missing_ok=True)
        sync_name(target)
    except OSError as error:
        raise CommandError(f"cannot write {path}: {error.strerror}") from error


def _store(syntax: str, is_printed: bool, history: History, revision: int, text: IO[bytes]) -> int:
    prefix = history.selection.key
    with ScanProgress("keys read") as progress, temporary_file() as deferred:
        entries = _Entries(prefix, deferred, progress.advance)
        fields = entries.fields(history.pairs(revision))
        if syntax == "yaml":
            parts = yaml_parts(prefix, fields)
        elif is_printed and sys.stdout.isatty():
            parts = map(escape_for_terminal, json_parts(prefix, fields))
        else:
            parts = json_parts(prefix, fields)
        for part in parts:
            text.write(part.encode())
    return entries.leased


class _Entries:
    """Divides keys between the two maps of a dump. Those of the second map wait in the file `deferred`."""

    def __init__(self, prefix: bytes, deferred: IO[bytes], advance: Callable[[int], None]) -> None:
        self.leased = 0
        self._prefix = prefix
        self._deferred = deferred
        self._advance = advance

    def fields(self, pairs: Iterable[KeyValue]) -> Fields:
        """Yield the maps. The entries of the first must be consumed before the second is requested."""
        yield "keys", self._text_entries(pairs)
        if self._deferred.tell():
            yield "base64_keys", self._deferred_entries()

    def _text_entries(self, pairs: Iterable[KeyValue]) -> Iterator[tuple[str, bytes]]:
        for pair in pairs:
            self._advance(1)
            name = pair.key.removeprefix(self._prefix)
            if pair.lease:
                self.leased += 1
            elif (text := as_text(name)) is not None:
                yield text, pair.value
            else:
                self._deferred.write(f"{as_base64(name)} {pair.value.hex()}\n".encode())

    def _deferred_entries(self) -> Iterator[tuple[str, bytes]]:
        self._deferred.seek(0)
        for line in self._deferred:
            name, _, value = line.decode().partition(" ")
            yield name, bytes.fromhex(value)
