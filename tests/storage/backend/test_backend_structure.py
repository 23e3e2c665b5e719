"""The checks of LMDB's trees, free list and meta pages."""

import os
import struct
from typing import TYPE_CHECKING
from unittest.mock import Mock

import pytest

from etcdpy.storage.backend import Backend, BackendCorrupt, Bucket
from etcdpy.storage.backend.file_check import PageFile
from etcdpy.storage.backend.page_format import NODE, PAGE
from etcdpy.storage.backend.structure import check_structure
from etcdpy.storage.backend.transaction import Transaction
from tests.support.bad_sector import bad_sector

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.land


def write_some(path: Path, value: bytes) -> None:
    backend = Backend.open(path, map_bytes=1 << 28, sync=False)
    for _ in range(3):
        for number in range(300):
            backend.put(Bucket.INDEX, b"%d" % number, value * 50)
        backend.flush_sync()
    backend.close()


def pages_of(path: Path) -> tuple[PageFile, list[int]]:
    with path.open("rb") as file:
        pages = PageFile(file.fileno())
        return pages, next(pages.free_lists())


def test_deleted_file_is_found_while_running(tmp_path: Path) -> None:
    backend = Backend.open(tmp_path / "db", map_bytes=1 << 28)
    (tmp_path / "db").unlink()
    with pytest.raises(BackendCorrupt, match="No such file"):
        list(backend.check_free_pages())
    backend.abandon()


def test_a_free_list_under_the_wrong_transaction_is_found_while_running(tmp_path: Path) -> None:
    path = tmp_path / "db"
    write_some(path, b"a")
    pages, _ = pages_of(path)
    assert pages.meta.free_rows > 1
    start = pages.meta.free_root * pages.page_bytes
    (first_row,) = struct.unpack_from("=H", path.read_bytes(), start + PAGE.size)
    backend = Backend.open(path, map_bytes=1 << 28)
    assert list(backend.check_table_pages())
    with path.open("r+b") as file:
        file.seek(start + first_row + NODE.size)
        file.write(struct.pack("=Q", 1 << 40))
    with pytest.raises(BackendCorrupt, match=r"free list.*not in order"):
        list(backend.check_table_pages())
    backend.abandon()


def test_a_long_free_list_is_checked_in_parts_while_it_changes(tmp_path: Path) -> None:
    backend = Backend.open(tmp_path / "db", map_bytes=1 << 28, sync=False)

    def write(rows: int) -> None:
        for number in range(rows):
            backend.put(Bucket.INDEX, b"%d" % number, bytes(5000))
        backend.flush_sync()

    steps_before = len(list(backend.check_table_pages()))
    with backend.view():  # no page is reused
        for rows in [1] * 800 + [400] * 2:
            write(rows)
    assert len([write(3) for _ in backend.check_table_pages()]) > steps_before
    backend.close()


def test_steps_do_not_read_the_free_list_of_a_file_that_ends_in_unwritten_pages(tmp_path, monkeypatch):
    path = tmp_path / "db"
    write_some(path, b"a")
    backend = Backend.open(path, map_bytes=1 << 28)
    with Transaction(backend.database) as transaction:
        for value in (bytes(1 << 20), None):
            transaction.write(Bucket.INDEX, {b"large": value}, [b"large"])
    assert path.stat().st_size < backend.database.size_bytes
    assert list(backend.check_free_pages())
    free_root = PageFile(backend.database.descriptor).meta.free_root * backend.database.page_bytes
    monkeypatch.setattr(os, "pread", pread := Mock(wraps=os.pread))
    assert list(backend.check_table_pages())
    assert [call.args[2] for call in pread.call_args_list].count(free_root) == 1  # in its own step
    backend.abandon()


def test_missing_end_of_the_file_is_found_while_running(tmp_path):
    path = tmp_path / "db"
    write_some(path, b"a")
    backend = Backend.open(path, map_bytes=1 << 28)
    backend.put(Bucket.INDEX, b"large", bytes(1 << 20))
    backend.flush_sync()
    os.truncate(path, path.stat().st_size - backend.database.page_bytes)
    with pytest.raises(BackendCorrupt, match="before its last page"):
        list(backend.check_free_pages())
    with pytest.raises(BackendCorrupt, match="refers to page"):
        list(backend.check_table_pages())
    backend.abandon()


@pytest.mark.parametrize("damage", ["order", "count", "meta"])
def test_damage_to_lmdbs_own_pages_is_found_while_running(tmp_path: Path, damage: str) -> None:
    path = tmp_path / "db"
    write_some(path, b"a")
    pages, free = pages_of(path)
    data = path.read_bytes()
    listed = struct.pack("=3Q", len(free), *free[:2])
    backend = Backend.open(path, map_bytes=1 << 28)
    try:
        assert list(backend.check_free_pages())
        with path.open("r+b") as file:
            if damage == "meta":
                with backend.view() as view:
                    file.seek((view.txn_id + 1) % 2 * pages.page_bytes)
                file.write(bytes(pages.page_bytes))
            else:
                file.seek(data.index(listed, pages.meta.free_root * pages.page_bytes))
                file.write(struct.pack("=2Q", len(free) - (damage == "count"), free[damage == "order"]))
        with pytest.raises(BackendCorrupt, match="is damaged"):
            list(backend.check_free_pages())
    finally:
        backend.abandon()
    with pytest.raises(BackendCorrupt):
        check_structure(path)


def test_outdated_main_page_is_not_taken_for_the_work_of_an_earlier_release(tmp_path: Path) -> None:
    path = tmp_path / "db"
    write_some(path, b"a")
    pages, _ = pages_of(path)
    size = pages.page_bytes
    old = path.read_bytes()[pages.meta.main_root * size :][:size]
    backend = Backend.open(path, map_bytes=1 << 28, sync=False)
    backend.put(Bucket.INDEX, b"1", b"new")
    backend.close()
    root = pages_of(path)[0].meta.main_root
    with path.open("r+b") as file:
        file.seek(root * size)
        file.write(struct.pack("=Q", root) + old[8:])
    with pytest.raises(BackendCorrupt, match="is in use"):
        Backend.open(path, map_bytes=1 << 28)


def test_each_unreadable_page_that_is_in_use_is_damage(tmp_path: Path) -> None:
    path = tmp_path / "db"
    write_some(path, b"a")
    backend = Backend.open(path, map_bytes=1 << 28, sync=False)
    for bucket in (Bucket.KEY, Bucket.LEASE, Bucket.LINKS):
        backend.put(bucket, b"long" * (200 if bucket is Bucket.LEASE else 1), bytes(40_000))
    backend.flush_sync()
    pages = PageFile(backend.database.descriptor)
    free = {number for numbers in pages.free_lists() for number in numbers}
    assert free
    for number in range(pages.stored_pages):
        with bad_sector(path, number * pages.page_bytes + 1000):
            if number in free:
                check_structure(path)
                continue
            with pytest.raises(BackendCorrupt, match="the disk cannot read"):
                check_structure(path)
            with pytest.raises(BackendCorrupt, match="the disk cannot read"):
                list(backend.check_table_pages())
    backend.abandon()


def test_a_step_reads_a_limited_number_of_large_values(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    backend = Backend.open(tmp_path / "db", map_bytes=1 << 28, sync=False)
    for number in range(20):
        backend.put(Bucket.INDEX, b"%d" % number, bytes(400_000))
    backend.flush_sync()
    monkeypatch.setattr(os, "pread", pread := Mock(wraps=os.pread))
    sizes = []
    for _ in backend.check_table_pages():
        sizes.append(sum(call.args[1] for call in pread.call_args_list))
        pread.reset_mock()
    assert max(sizes) < 1_500_000
    assert sum(sizes) > 8_000_000
    backend.abandon()
