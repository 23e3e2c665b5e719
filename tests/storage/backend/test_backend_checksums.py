"""A changed, missing or stale row is noticed by whoever reads it, and an earlier release's writes are not."""

from itertools import pairwise
from unittest.mock import patch

import lmdb
import pytest

from etcdpy.foundation.systems.files import posix_files
from etcdpy.state.mvcc.records import encode_revision
from etcdpy.storage.backend import Backend, BackendCorrupt, Bucket, DamagedRecord
from etcdpy.storage.backend.budget import StepBudget
from etcdpy.storage.backend.environment import ENGINE
from etcdpy.storage.backend.file_check import PageFile
from etcdpy.storage.backend.transaction import Transaction

RECORDS = 200
VICTIM = encode_revision(100)
END = b"\xff"


@pytest.fixture
def path(tmp_path):
    backend = Backend.open(tmp_path / "db", sync=False)
    for number in range(1, RECORDS + 1):
        backend.put(Bucket.KEY, encode_revision(number), b"record %04d;" % number)
    backend.put(Bucket.AUTH_ROLES, b"role", b"may read")
    backend.close()
    return tmp_path / "db"


@pytest.fixture
def reopen(path):
    opened = []

    def open_backend():
        opened.append(Backend.open(path, sync=False))
        return opened[-1]

    yield open_backend
    for backend in opened:
        backend.abandon()


def overwrite(path, old, new):
    data = path.read_bytes()
    assert old in data
    with path.open("r+b") as file:
        file.write(data.replace(old, new))


def in_view(read):
    def run(backend):
        with backend.view() as view:
            return read(view)

    return run


READS = {
    "get": lambda backend: backend.get(Bucket.KEY, VICTIM),
    "get_many": lambda backend: backend.get_many(Bucket.KEY, [VICTIM]),
    "items": lambda backend: list(backend.items(Bucket.KEY)),
    "page": lambda backend: backend.page(Bucket.KEY, VICTIM, END, 5),
    "end of a range": lambda backend: backend.page(Bucket.KEY, encode_revision(99), encode_revision(101), 5),
    "value_page": lambda backend: backend.value_page(Bucket.KEY, VICTIM, END, 5),
    "sized_page": in_view(
        lambda view: view.sized_page(Bucket.KEY, b"", END, StepBudget(RECORDS, may_wait=True))
    ),
    "whole": in_view(lambda view: list(view.items(Bucket.KEY))),
}
DAMAGES = {
    "value": (b"record 0100;", b"record 0180;"),
    "revision": (VICTIM + b"record", encode_revision(100, 1) + b"record"),
}


@pytest.mark.parametrize("damage", DAMAGES)
@pytest.mark.parametrize("read", READS)
def test_every_read_notices_a_damaged_record(path, reopen, read, damage):
    overwrite(path, *DAMAGES[damage])
    backend = reopen()
    with pytest.raises(DamagedRecord) as raised:
        READS[read](backend)
    assert raised.value.record == VICTIM
    assert backend.get(Bucket.KEY, encode_revision(7)) == b"record 0007;"


def test_a_damaged_record_fails_a_defragmentation_until_it_is_removed(path, reopen):
    overwrite(path, *DAMAGES["value"])
    backend, errors = reopen(), []
    backend.defragment(errors.append)
    backend.delete(Bucket.KEY, VICTIM)
    backend.flush_sync()
    backend.defragment(errors.append)
    assert [type(error) for error in errors] == [DamagedRecord, type(None)]
    assert len(list(backend.items(Bucket.KEY))) == backend.entries(Bucket.SUMS) == RECORDS - 1


def test_overwriting_a_damaged_row_does_not_hide_the_damage(path, reopen):
    overwrite(path, b"may read", b"may rule")
    backend = reopen()
    backend.put(Bucket.AUTH_ROLES, b"role", b"may rule and write")
    backend.flush_sync()
    with pytest.raises(BackendCorrupt, match="authRoles does not match its checksum"):
        backend.check_buckets()


def test_a_renamed_table_is_not_created_anew(path, reopen):
    overwrite(path, b"authRoles", b"authRolds")
    with pytest.raises(BackendCorrupt, match="a table is missing"):
        reopen()


def test_stale_meta_pages_are_neither_read_nor_written_on(path, reopen):
    backend = reopen()
    backend.flush_sync()
    metas = path.read_bytes()[: 2 * backend.database.page_bytes]
    backend.put(Bucket.AUTH_ROLES, b"role", b"may write")
    backend.flush_sync()
    with path.open("r+b") as file:
        file.write(metas)
    with pytest.raises(lmdb.CorruptedError):
        backend.view()
    with pytest.raises(BackendCorrupt, match="lost its latest changes"):
        backend.flush_sync()


def test_a_write_that_cannot_read_the_seal_ends_its_transaction(path, reopen):
    database = reopen().database
    with path.open("r+b") as file:
        file.seek(PageFile(database.descriptor).meta.main_root * database.page_bytes)
        file.write(bytes(database.page_bytes))
    with pytest.raises(lmdb.CorruptedError) as kept:  # a backend keeps its failure, and so the traceback
        Transaction(database)
    database.env.begin(write=True).abort()
    assert kept.traceback


def test_a_stale_main_page_is_not_taken_for_the_work_of_an_earlier_release(path, reopen):
    backend, states = reopen(), []
    size = backend.database.page_bytes
    for number in range(1, 20):
        backend.put(Bucket.LEASE, b"%d" % (number // 3), b"")
        backend.set_consistent(number, 1)
        backend.flush_sync()
        states.append((PageFile(backend.database.descriptor).meta.main_root * size, path.read_bytes()))
    backend.abandon()
    for (_, before), (root, data) in pairwise(states[5:]):
        path.write_bytes(data[:root] + before[root : root + size].ljust(size, b"\0") + data[root + size :])
        with pytest.raises(BackendCorrupt):
            reopen()


def test_writes_without_checksums_are_no_damage_and_old_checksums_still_count(path, reopen):
    with lmdb.open(str(path), subdir=False, max_dbs=2, lib_version=ENGINE) as env:
        records, roles = env.open_db(b"key"), env.open_db(b"authRoles")
        with env.begin(write=True) as txn:
            txn.delete(encode_revision(1), db=records)
            txn.put(encode_revision(RECORDS + 1), b"added", db=records)
            txn.put(b"other", b"may write", db=roles)
    overwrite(path, *DAMAGES["value"])
    for _ in range(2):
        backend = reopen()
        backend.check_buckets()
        assert not backend.has_all_sums
        assert backend.get(Bucket.KEY, encode_revision(1)) is None
        assert backend.page(Bucket.KEY, encode_revision(RECORDS), END, 5)[0][-1][1] == b"added"
        with pytest.raises(DamagedRecord):
            list(backend.items(Bucket.KEY))
        backend.close()


def test_a_walk_in_steps_visits_every_page_while_the_file_changes(reopen):
    backend = reopen()
    for number in range(RECORDS + 1, RECORDS + 150):
        backend.put(
            Bucket.KEY, encode_revision(number), b"mark %04d;" % number + bytes(900 + number % 2 * 4000)
        )
    backend.flush_sync()
    for step, _ in enumerate(backend.check_table_pages()):
        backend.delete(Bucket.KEY, encode_revision(step + 1))
        backend.put(Bucket.INDEX, b"%d" % step, bytes(700))
        backend.flush_sync()
    backend.defragment(lambda _: None)  # leaves one copy of each record
    data, size = backend.path.read_bytes(), backend.database.page_bytes
    for number in range(RECORDS + 1, RECORDS + 150, 3):
        page = data.index(b"mark %04d;" % number) // size * size
        posix_files.pwrite(backend.database.descriptor, bytes([data[page] ^ 1]), page)
        with pytest.raises(BackendCorrupt, match="wrong page number"):
            list(backend.check_table_pages())
        posix_files.pwrite(backend.database.descriptor, data[page : page + 1], page)


@pytest.mark.patches
def test_a_record_keeps_the_checksum_that_it_had_when_it_was_applied(reopen):
    """Bad memory can change it before the flush. A record that replaces it gets a checksum of its own."""
    backend, changed, replaced = reopen(), encode_revision(RECORDS + 1), encode_revision(RECORDS + 2)
    with patch("etcdpy.storage.backend.checksums._crc", return_value=7):
        backend.put_record(changed, b"changed")
        backend.put_record(replaced, b"first")
    backend.put(Bucket.KEY, replaced, b"second")
    backend.flush_sync()
    assert backend.get(Bucket.KEY, replaced) == b"second"
    with pytest.raises(DamagedRecord):
        backend.get(Bucket.KEY, changed)
