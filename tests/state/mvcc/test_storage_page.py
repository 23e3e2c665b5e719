"""The example in docs/formats.md shows what a real store contains."""

from itertools import zip_longest
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.state.mvcc import Compacted
from etcdpy.state.mvcc.key_index import TOMBSTONE_BYTES, decode_meta, split_link
from etcdpy.state.mvcc.records import is_tombstone
from etcdpy.storage.backend import Bucket
from tests.support.store_rows import decode_revision

if TYPE_CHECKING:
    from tests.state.mvcc.conftest import Disk

pytestmark = pytest.mark.land

PAGE = Path(__file__).parents[3] / "docs" / "formats.md"
COLUMN = 32


def revision_text(encoded: bytes) -> str:
    main, sub = decode_revision(encoded)
    return f"{main}_{sub}"


def record_text(revision: bytes, data: bytes) -> str:
    kv = KeyValue.FromString(data)
    if is_tombstone(revision):
        return f"{revision_text(revision)}t {kv.key.decode()}"
    return f"{revision_text(revision)}  {kv.key.decode()} = {kv.value.decode()}"


def entry_text(entry: bytes) -> str:
    if len(entry) == TOMBSTONE_BYTES:
        return f"{revision_text(entry)}t"
    meta = decode_meta(entry)
    return f"{revision_text(entry)} (created {meta.create_revision}, v{meta.version})"


def link_text(revision: bytes, row: bytes) -> str:
    replaced, jump = split_link(row)
    assert not jump
    return f"{revision_text(revision)} -> {entry_text(replaced)}"


def buckets(disk: Disk) -> str:
    """Return the three buckets side by side, as a block of the page."""
    rows = disk.backend.items
    columns = (
        ["key", *(record_text(*row) for row in rows(Bucket.KEY))],
        ["index", *(f"{key.decode()} -> {entry_text(entry)}" for key, entry in rows(Bucket.INDEX))],
        ["links", *(link_text(*row) for row in rows(Bucket.LINKS))],
    )
    lines = [
        "".join(cell.ljust(COLUMN) for cell in line).rstrip() for line in zip_longest(*columns, fillvalue="")
    ]
    return "```text\n" + "\n".join(lines) + "\n```"


def value_at(disk: Disk, key: bytes, revision: int) -> bytes | None:
    kvs = disk.store.range(key, revision=revision).kvs
    return KeyValue.FromString(kvs[0]).value if kvs else None


def test_the_example_shows_the_real_rows(disk: Disk) -> None:
    page = PAGE.read_text()
    disk.put(b"a", b"red")
    disk.put(b"b", b"green")
    disk.put(b"a", b"blue")
    assert buckets(disk) in page
    assert (value_at(disk, b"a", 0), value_at(disk, b"a", 3)) == (b"blue", b"red")
    assert value_at(disk, b"b", 2) is None

    disk.delete(b"b")
    assert buckets(disk) in page
    assert (value_at(disk, b"b", 0), value_at(disk, b"b", 4)) == (None, b"green")

    disk.compact(5)
    assert buckets(disk) in page
    assert value_at(disk, b"a", 5) == b"blue"
    with pytest.raises(Compacted):
        value_at(disk, b"a", 4)

    disk.put(b"c")
    disk.compact(6)
    assert [revision_text(revision) for revision, _ in disk.backend.items(Bucket.KEY)] == ["4_0", "6_0"]
    assert [key for key, _ in disk.backend.items(Bucket.INDEX)] == [b"a", b"c"]
