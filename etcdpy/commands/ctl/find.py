"""The command `find`, which searches keys or values at one revision."""

import base64
import re
import warnings
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from functools import partial
from typing import IO, Final

from etcdpy.client.errors import PermissionDenied
from etcdpy.commands.ctl.from_snapshot import open_prefix_reader
from etcdpy.commands.ctl.scan import print_scan
from etcdpy.commands.ctl.usage import ScanProgress
from etcdpy.foundation.text_input import text_bytes
from etcdpy.operations.invocation.errors import CommandError, NothingFound
from etcdpy.state.usage.labels import hex_label, key_label
from etcdpy.tools.history.keys import History, Selection
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.operations.invocation.options import Options

type Search = Callable[[bytes], object]

# A byte above 127, as an escape or as a part of an argument that is not UTF-8.
_HIGH_BYTE: Final = re.compile(r"(?<!\\)(?:\\\\)*\\x[89a-fA-F]|[\udc80-\udcff]")


def find(arguments: Sequence[str], options: Options) -> None:
    """Print the keys that match a pattern. Raises NothingFound if there are none."""
    if not 1 <= len(arguments) <= 2:
        raise CommandError("find command needs a pattern, and accepts one prefix after it")
    if options.number("rev") < 0:
        raise CommandError("--rev must be a revision, 1 or higher")
    search = _compile(arguments[0], options)
    selection = Selection(text_bytes(arguments[1]) if len(arguments) > 1 else b"", is_prefix=True)
    with closing(open_prefix_reader(options, selection.key)) as client:
        client.printer.require_format("simple", "json")
        try:
            matches, _ = print_scan(History(client, selection), "search", partial(_store, search))
        except CommandError as error:
            if isinstance(error.__cause__, PermissionDenied):
                raise CommandError(f"permission denied: this user may not read {selection.label}") from None
            raise
    if not matches:
        raise NothingFound


def _compile(pattern: str, options: Options) -> Search:
    """Return a function whose result is true for the bytes that match. Raises CommandError."""
    if options.is_set("fixed-strings"):
        pattern = re.escape(pattern)
    flags = re.MULTILINE | (re.IGNORECASE if options.is_set("ignore-case") else re.NOFLAG)
    try:
        # Python misreads grep's classes such as [[:digit:]], and only warns about them.
        with warnings.catch_warnings(action="error", category=FutureWarning):
            if _HIGH_BYTE.search(pattern):
                return re.compile(text_bytes(pattern), flags).search
            expression = re.compile(pattern, flags)
    except (re.error, FutureWarning, OverflowError, RecursionError, ValueError) as error:
        advice = "write .* for any text and \\d or [a-z] for a class, or pass -F to search for plain text"
        raise CommandError(f"the pattern is not a valid regular expression: {error}; {advice}") from None
    return lambda data: expression.search(data.decode("utf-8", "surrogateescape"))


def _store(search: Search, history: History[CommandClient], revision: int, text: IO[bytes]) -> int:
    """Write the matching keys to a file, and return their number."""
    printer = history.client.printer
    label = hex_label if printer.hex else key_label
    is_json = printer.format == "json"
    matches = 0
    if is_json:
        text.write(b'{"revision":%d,"keys":[' % revision)
    with ScanProgress("keys searched") as progress:
        for key in _matching_keys(search, history, revision, progress):
            if is_json:
                text.write(b'%b"%b"' % (b"," if matches else b"", base64.b64encode(key)))
            else:
                text.write(f"{label(key)}\n".encode())
            matches += 1
    if is_json:
        text.write(b"]}\n")
    return matches


def _matching_keys(
    search: Search, history: History[CommandClient], revision: int, progress: ScanProgress
) -> Iterator[bytes]:
    in_values = history.client.options.is_set("values")
    for pair in history.pairs(revision, keys_only=not in_values):
        progress.advance(1)
        if search(pair.value if in_values else pair.key):
            yield pair.key
