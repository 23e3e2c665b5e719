"""The command `ls`, which lists one level of keys and folders without reading the folders' contents."""

from collections.abc import Iterator, Sequence
from contextlib import closing
from typing import Final

from etcdpy.client import rpcs
from etcdpy.client.keys import FIRST_KEY, prefix_end
from etcdpy.commands.ctl.from_snapshot import open_prefix_reader
from etcdpy.commands.ctl.printer import Output, write
from etcdpy.foundation.text_input import text_bytes
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.usage.labels import hex_label, key_label
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.operations.invocation.options import Options

SEPARATOR: Final = b"/"
# Pages grow while they bring many entries, and shrink while most of their keys lie in one folder.
PAGE_KEYS_MIN: Final = 128
PAGE_KEYS_MAX: Final = 4096


def list_level(arguments: Sequence[str], options: Options) -> None:
    """Print the keys with a prefix, each cut after the first separator that follows the prefix."""
    if len(arguments) > 1:
        raise CommandError("ls command accepts one prefix at most", EXIT_BAD_ARGUMENTS)
    prefix = text_bytes(arguments[0]) if arguments else b""
    client = open_prefix_reader(options, prefix)
    with closing(client):
        printer = client.printer
        printer.require_format("simple", "json")
        if printer.format == "json":
            found = _as_json(prefix, list(_read_pages(client, prefix)))
            printer.show(Output(json=lambda: found))
            return
        label = hex_label if printer.hex else key_label
        for _, entries in _read_pages(client, prefix):
            write("".join(f"{label(entry)}\n" for entry in entries))


def _read_pages(client: CommandClient, prefix: bytes) -> Iterator[tuple[int, list[bytes]]]:
    """Yield the entries in order, page by page, with the one revision at which all of them are read."""
    end = prefix_end(prefix)
    request = pb.RangeRequest(key=prefix or FIRST_KEY, range_end=end, limit=PAGE_KEYS_MIN, keys_only=True)
    while True:
        response = client.call(rpcs.RANGE, request)
        request.revision = request.revision or response.header.revision
        entries = [_entry(prefix, pair.key) for pair in response.kvs]
        yield request.revision, list(dict.fromkeys(entries))
        if not response.more:
            return
        last = entries[-1]
        request.key = prefix_end(last) if _is_folder(prefix, last) else last + b"\0"
        limit = request.limit // 2 if 2 * entries.count(last) > len(entries) else request.limit * 2
        request.limit = min(max(limit, PAGE_KEYS_MIN), PAGE_KEYS_MAX)


def _entry(prefix: bytes, key: bytes) -> bytes:
    position = key.find(SEPARATOR, len(prefix))
    return key if position < 0 else key[: position + len(SEPARATOR)]


def _is_folder(prefix: bytes, entry: bytes) -> bool:
    return entry != prefix and entry.endswith(SEPARATOR)


def _as_json(prefix: bytes, pages: Sequence[tuple[int, list[bytes]]]) -> dict[str, object]:
    entries = [entry for _, page in pages for entry in page]
    return {
        "revision": pages[0][0],
        "folders": [entry for entry in entries if _is_folder(prefix, entry)],
        "keys": [entry for entry in entries if not _is_folder(prefix, entry)],
    }
