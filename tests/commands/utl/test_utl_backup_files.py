"""`etcdpyutl` reads copies of databases and packed snapshots, and says what is wrong with other files."""

import bz2
import gzip
import io
import lzma
import mmap
import os
import random
import subprocess
import tarfile
import threading
import zipfile
from compression import zstd
from dataclasses import replace

import lmdb
import pytest

from etcdpy.operations.offline import unpacking
from etcdpy.operations.offline.database import open_lmdb
from etcdpy.operations.offline.unflushed import PACKED
from etcdpy.storage.backend import Backend, Bucket
from etcdpy.storage.backend.environment import ENGINE
from etcdpy.storage.bolt import write_snapshot
from tests.support.backups import sample_snapshot
from tests.support.tiers import installed_program, sized

from .conftest import Utl

pytestmark = pytest.mark.land

RESTORE = ("snapshot", "restore", "--data-dir=outer/new", "--bump-revision=0")
SKIP = "--skip-hash-check"
FAULTS = ("is empty", "is truncated", "is a foreign file", "is damaged")


def tar(files):
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, data in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            archive.addfile(entry, io.BytesIO(data))
    return buffer.getvalue()


def zipped(files):
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, data in files.items():
            archive.writestr(name, data)
    return buffer.getvalue()


PACKERS = {
    "plain": bytes,
    "gzip": gzip.compress,
    "gzip in parts": lambda data: gzip.compress(data[:999]) + gzip.compress(data[999:]),
    "bzip2": bz2.compress,
    "xz": lambda data: lzma.compress(data, preset=0),
    "zip": lambda data: zipped({"backup/": b"", "backup/state": b"{}", "backup/etcd": data}),
    "tar": lambda data: tar({"ca.crt": b"text", "pki.gz": gzip.compress(b"text"), "../etcd": data}),
    "tar.gz": lambda data: gzip.compress(tar({"etcd": data})),
    "gzip in tar": lambda data: tar({"README": b"text", "etcd.gz": gzip.compress(data)}),
}


@pytest.fixture(scope="module")
def sample(tmp_path_factory):
    """A snapshot, the database of etcdpy that is restored from it, its rows, and its hash."""
    utl = Utl(tmp_path_factory.mktemp("sample"))
    (utl.directory / "file").write_bytes(sample_snapshot())
    utl.run_ok(*RESTORE, "file")
    database = utl.directory / "outer/new/member/snap/db"
    with open_lmdb(database) as backend:
        used_bytes = backend.size_bytes  # on Windows, the file is as long as its map
    return {
        "snapshot": sample_snapshot(),
        "database": database.read_bytes()[:used_bytes],
        "rows": restored_rows(utl),
        "hashkv": utl.run_ok("hashkv", "file"),
    }


def restored_rows(utl):
    with open_lmdb(utl.directory / "outer/new/member/snap/db") as backend:
        return {bucket: list(backend.items(bucket)) for bucket in Bucket}


def refusal(utl, data, *command):
    """Run a command that must fail on a file and leave nothing. Return its error."""
    (utl.directory / "file").write_bytes(data)
    done = utl.run(*command, "file")
    assert (done.code, done.output) == (1, "")
    assert [path.name for path in utl.directory.iterdir()] == ["file"]
    assert (utl.directory / "file").read_bytes() == data
    return done.error_text


def faults(text):
    return [fault for fault in FAULTS if fault in text]


@pytest.mark.release
@pytest.mark.parametrize(
    ("kind", "packer"),
    [*(("snapshot", name) for name in PACKERS), ("database", "plain"), ("database", "tar.gz")],
)
def test_backup_is_read_whatever_its_name(sample, utl, kind, packer):
    backup = utl.directory / "backups" / "db"
    backup.parent.mkdir()
    data = PACKERS[packer](sample[kind])
    backup.write_bytes(data)
    backup.chmod(0o400)
    before = [path.stat().st_mtime_ns for path in (backup, backup.parent)]
    utl.run_ok(*RESTORE, backup, *([SKIP] if kind == "database" else []))
    assert restored_rows(utl) == sample["rows"]
    assert utl.run_ok("hashkv", backup) == sample["hashkv"]
    assert utl.run_ok("snapshot", "status", backup).split(", ")[1:3] == ["301", "100"]
    assert [path.stat().st_mtime_ns for path in (backup, backup.parent)] == before
    assert backup.read_bytes() == data
    assert [path.name for path in (utl.directory / "outer/new").iterdir()] == ["member"]


def member_files(database, root):
    return {f"{root}snap/db": database, f"{root}wal/{0:016x}-{0:016x}.wal": b"log"}


@pytest.mark.parametrize(
    ("kind", "pack"),
    [
        ("database", lambda data: gzip.compress(tar(member_files(data, "./member/")))),
        ("database", lambda data: zipped(member_files(data, "m1.etcd/member/"))),
        ("database", lambda data: zipped({"m1.tar.zst": zstd.compress(tar(member_files(data, "")))})),
        ("snapshot", lambda data: tar(member_files(data[:-32], "var/lib/etcd/member/"))),
    ],
    ids=["tar.gz", "zip", "nested", "etcd's"],
)
def test_a_packed_data_directory_is_not_restored_without_its_log(sample, utl, kind, pack):
    data = pack(sample[kind])
    for command in (RESTORE, (*RESTORE, SKIP), ("recover", "--data-dir=new", SKIP)):
        assert PACKED in refusal(utl, data, *command)
    for command in (("hashkv",), ("snapshot", "status")):
        done = utl.run(*command, "file")
        assert (done.code, PACKED in done.errors) == (0, True)


def test_a_packed_data_directory_is_refused_from_a_pipe(utl):
    reading, writing = os.pipe()
    with open(writing, "wb") as pipe:
        pipe.write(gzip.compress(tar(member_files(b"database", "member/"))))
    with open(reading, "rb"):
        done = utl.run("recover", f"/dev/fd/{reading}", "--data-dir=new", SKIP)
    assert (done.code, PACKED in done.errors) == (1, True)


def test_snapshot_is_read_from_a_pipe(sample, utl):
    pipe = utl.directory / "pipe"
    os.mkfifo(pipe)
    for command in (RESTORE, ("hashkv",)):
        writer = threading.Thread(
            target=pipe.write_bytes, args=[gzip.compress(sample["snapshot"])], daemon=True
        )
        writer.start()
        output = utl.run_ok(*command, pipe)
        writer.join()
    assert output == sample["hashkv"]
    assert restored_rows(utl) == sample["rows"]


def test_error_for_a_copy_names_the_flag(sample, utl):
    for data in (sample["database"], sample["snapshot"][:-32], gzip.compress(sample["database"])):
        text = refusal(utl, data, *RESTORE)
        assert SKIP in text
        assert not faults(text)


def test_snapshot_that_was_transferred_as_text_is_refused(sample, utl):
    assert "neither a page nor a hash" in refusal(utl, sample["snapshot"] + b"\n", *RESTORE)
    for kind in ("snapshot", "database"):
        assert faults(refusal(utl, sample[kind].replace(b"\n", b"\r\n"), *RESTORE, SKIP)) == ["is damaged"]


def test_hash_of_a_compressed_snapshot_is_checked(sample, utl):
    changed = sample["snapshot"].replace(b"value 7 ", b"value 8 ")
    assert "expected sha256" in refusal(utl, gzip.compress(changed), *RESTORE)


def test_database_of_a_running_member_is_refused(sample, utl):
    (utl.directory / "db").write_bytes(sample["database"])
    backend = Backend.open(utl.directory / "db")
    done = utl.run(*RESTORE, SKIP, "db")
    backend.abandon()
    assert done.code == 1
    assert "stop the member first" in done.error_text


@pytest.mark.parametrize(
    ("kind", "packer"), [*(("snapshot", name) for name in PACKERS), ("database", "plain")]
)
def test_truncated_file_is_called_so(sample, utl, kind, packer):
    data = PACKERS[packer](sample[kind])
    end = len(data.rstrip(b"\0")) if packer in ("tar", "gzip in tar") else len(data)
    sizes = [300, 512, 1024, end // 2, end - 40]
    if packer == "plain":
        sizes += [1, 19, 20, 100, 4096, 8192, 8192 + 32, end - 4096]
    for size in sizes[:: sized(3, 1)]:
        assert faults(refusal(utl, data[:size], *RESTORE)) == ["is truncated"], size
    for command in ((*RESTORE, SKIP), ("snapshot", "status"), ("hashkv",)):
        assert faults(refusal(utl, data[: end // 2], *command)) == ["is truncated"], command
    assert faults(refusal(utl, data[: end - 1], *RESTORE)) == ["is truncated"]


def test_empty_and_foreign_files_are_called_so(utl, tmp_path_factory):
    other_bbolt, other_lmdb = io.BytesIO(), tmp_path_factory.mktemp("lmdb") / "db"
    write_snapshot(other_bbolt, {b"logs": list})
    with (
        lmdb.open(str(other_lmdb), subdir=False, lib_version=ENGINE) as env,
        env.begin(write=True) as txn,
    ):
        txn.put(b"key", b"value")
    foreign = [
        b"<Error><Code>AccessDenied</Code></Error>",
        random.Random(1).randbytes(4096 + 32),
        bytes(8192),
        b"age-encryption.org/v1\n",
        gzip.compress(b"text"),
        tar({"one": b"1", "two": b"2"}),
        zipped({}),
        other_bbolt.getvalue(),
        other_lmdb.read_bytes(),
    ]
    for command in (RESTORE, ("snapshot", "status"), (*RESTORE, SKIP), ("hashkv",))[: sized(2, 4)]:
        for data in (b"", gzip.compress(b""), zipped({"etcd": b""})):
            assert faults(refusal(utl, data, *command)) == ["is empty"]
        for data in foreign:
            assert faults(refusal(utl, data, *command)) == ["is a foreign file"], data[:20]


@pytest.mark.parametrize("packer", ["gzip", "bzip2", "xz", "zip"])
def test_damaged_compression_is_called_so(sample, utl, packer):
    data = bytearray(PACKERS[packer](sample["snapshot"]))
    data[len(data) // 2] ^= 0x55
    assert faults(refusal(utl, bytes(data), *RESTORE, SKIP)) == ["is damaged"]


@pytest.mark.parametrize("packer", ["gzip", "xz", "zip"])
def test_compressed_junk_is_refused_before_it_is_stored(utl, monkeypatch, packer):
    monkeypatch.setattr(unpacking, "_check_room", lambda *_: pytest.fail("it is written"))
    assert faults(refusal(utl, PACKERS[packer](bytes(3 << 20)), *RESTORE)) == ["is a foreign file"]


def test_unpacking_leaves_room_on_the_volume(sample, utl, monkeypatch):
    monkeypatch.setattr(unpacking, "KEPT_BYTES", 1 << 60)
    monkeypatch.setattr(unpacking, "KEPT_SHARE", 1.0)
    assert "no space left" in refusal(utl, gzip.compress(sample["snapshot"]), *RESTORE)


def test_huge_declared_sizes_are_refused(utl, monkeypatch):
    pax = tarfile.TarInfo("pax")
    pax.type, pax.size = tarfile.XHDTYPE, 4 << 30
    assert "size is not between 0 and 16 MiB" in refusal(utl, pax.tobuf() + bytes(17 << 20), *RESTORE)

    def lack_memory(*_):
        raise MemoryError  # as for a dictionary of 4 GB under a limit

    monkeypatch.setattr(lzma.LZMAFile, "read", lack_memory)
    assert "its xz data needs too much memory" in refusal(utl, lzma.compress(b"", preset=0), *RESTORE)


@pytest.mark.release
def test_file_in_an_archive_may_be_larger_than_a_header(sample, utl):
    packed, empty_block = gzip.compress(sample["snapshot"]), b"\0\0\0\xff\xff"
    padding = empty_block * (2 * unpacking.TAR_HEADER_BYTES_MAX // len(empty_block))
    padded = packed[:10] + padding + packed[10:]  # after gzip's header; zeros at the end are skipped slowly
    (utl.directory / "file").write_bytes(tar({"etcd.gz": padded}))
    assert utl.run_ok("hashkv", "file") == sample["hashkv"]


def test_archive_with_two_snapshots_is_refused(sample, utl):
    text = refusal(utl, tar({"monday": sample["snapshot"], "tuesday": sample["snapshot"]}), *RESTORE)
    assert "'monday', 'tuesday'" in text


def test_database_with_a_wrong_page_is_refused_or_read_whole(sample, utl):
    """A copy of a running member's file can have pages that were reused while it was made."""
    rng, whole, page = random.Random(1), sample["database"], mmap.PAGESIZE
    refused = 0
    for start in range(2 * page, len(whole), sized(3, 1) * page):
        other = rng.randrange(2, len(whole) // page) * page
        content = whole[other + 8 : other + page] if start // page % 2 else rng.randbytes(page - 8)
        (utl.directory / "file").write_bytes(whole[: start + 8] + content + whole[start + page :])
        done = utl.run("hashkv", "file")
        refused += done.code
        assert faults(done.error_text) if done.code else done.output == sample["hashkv"], start // page
    assert refused


def test_other_places_are_explained(sample, utl):
    (utl.directory / "file").write_bytes(sample["snapshot"])
    assert "snapshot restore" in utl.run("import", "--from=file", "--data-dir=new").error_text
    utl.run_ok("snapshot", "restore", "file", "--data-dir=old")
    assert os.path.normpath("old/member/snap/db") in utl.run(*RESTORE, "old").error_text


def test_missing_decoder_is_explained(utl, monkeypatch):
    monkeypatch.setenv("PATH", "")
    monkeypatch.setattr(
        unpacking, "COMPRESSIONS", [replace(one, module=None) for one in unpacking.COMPRESSIONS]
    )
    assert "`zstd -d`" in refusal(utl, b"\x28\xb5\x2f\xfd" + bytes(100), *RESTORE)


@pytest.mark.parametrize(
    "program",
    ["lz4", *(pytest.param(name, marks=pytest.mark.release) for name in ("gzip", "bzip2", "xz", "zstd"))],
)
def test_program_decompresses_if_python_cannot(sample, utl, monkeypatch, program):
    path = installed_program(program)
    monkeypatch.setattr(
        unpacking, "COMPRESSIONS", [replace(one, module=None) for one in unpacking.COMPRESSIONS]
    )
    data = subprocess.run([path, "-c"], input=sample["snapshot"], capture_output=True, check=True).stdout
    check_decoder(sample, utl, data)


def test_zstd_module_decompresses(sample, utl, monkeypatch):
    monkeypatch.setenv("PATH", "")
    check_decoder(sample, utl, zstd.compress(sample["snapshot"]))


def check_decoder(sample, utl, data):
    assert faults(refusal(utl, data[: len(data) // 2], *RESTORE)) == ["is truncated"]
    assert faults(refusal(utl, data[:6] + b"\xff" * 20 + data[26:], *RESTORE)) == ["is damaged"]
    (utl.directory / "file").write_bytes(data)
    utl.run_ok(*RESTORE, "file")
    assert restored_rows(utl) == sample["rows"]


SPOILERS = {
    "a value": lambda data: flip(data, data.index(b"value 299 ")),
    "the hash": lambda data: flip(data, len(data) - 1),
    "a part of the hash": lambda data: data[:-1],
    "a line after the hash": lambda data: data + b"\n",
}


def flip(data, position):
    return data[:position] + bytes([data[position] ^ 1]) + data[position + 1 :]


@pytest.mark.parametrize("packer", ["plain", "tar.gz"])
@pytest.mark.parametrize("spoiler", SPOILERS)
def test_status_rejects_what_the_hash_makes_a_restore_reject(sample, utl, spoiler, packer):
    data = PACKERS[packer](SPOILERS[spoiler](sample["snapshot"]))
    assert refusal(utl, data, "snapshot", "status") == refusal(utl, data, *RESTORE)


def test_status_says_that_a_database_has_no_hash(sample, utl):
    (utl.directory / "file").write_bytes(sample["snapshot"][:-32])
    done = utl.run("snapshot", "status", "file")
    assert (done.code, "has no hash" in done.errors) == (0, True)
