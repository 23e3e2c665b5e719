"""Unpacks a compressed or archived database. Formats are detected by content, not by file name.

Each layer is written to an anonymous temporary file, so nothing is left behind after an error or a crash.
"""

import errno
import importlib
import os
import re
import shutil
import stat
import subprocess
import tarfile
import zipfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from typing import IO, Any, Final, cast
lazy from pathlib import Path

from etcdpy.foundation.systems.files import posix_files, reopenable_file, volume_bytes_of
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.invocation.progress import Progress
from etcdpy.operations.offline.file_kind import (
    HEAD_BYTES,
    damaged,
    explain_unreadable,
    foreign,
    has_lmdb_magic,
    truncated,
)
from etcdpy.operations.offline.log_lines import log_warning
from etcdpy.operations.offline.unflushed import PACKED
from etcdpy.storage import bolt

type Opener = Callable[[], IO[bytes] | None]


BLOCK_BYTES: Final = 1 << 20
LAYERS_MAX: Final = 6  # limits nesting, because an archive can contain itself
ZSTD_WINDOW_LOG_MAX: Final = 31  # needed for files written by `zstd --long=31`
ZIP_MAGICS: Final = (b"PK\x03\x04", b"PK\x05\x06")
TAR_MAGIC = b"ustar"
TAR_MAGIC_OFFSET = 257
TAR_BLOCK_BYTES: Final = 512
TAR_HEADER_BYTES_MAX: Final = 16 << 20  # `tarfile` keeps long names and pax attributes in memory
LOG_SEGMENT: Final = re.compile(r"[0-9a-f]{16}-[0-9a-f]{16}\.wal")
PAGE_STARTS: Final = (0, *(1 << bits for bits in range(9, 17)))
# Unpacking must leave this many bytes or this fraction of the volume free, whichever is smaller.
KEPT_BYTES = 256 << 20
KEPT_SHARE = 0.05
# Error messages of the external decompressors that indicate truncated input.
EARLY_END_TEXTS: Final = ("premature end", "unexpected end", "ends unexpectedly", "unfinished stream")


@dataclass(frozen=True, slots=True)
class Compression:
    """A compression format. It is read with `module`, or with the program `name` if Python lacks that."""

    name: str
    magics: tuple[bytes, ...]
    module: str | None
    flags: tuple[str, ...] = ()


COMPRESSIONS: Final = (
    Compression("gzip", (b"\x1f\x8b",), "gzip"),
    Compression("bzip2", (b"BZh",), "bz2"),
    Compression("xz", (b"\xfd7zXZ\x00",), "lzma"),
    Compression(
        "zstd",
        (b"\x28\xb5\x2f\xfd", b"\x50\x2a\x4d\x18"),  # pzstd begins with a skippable frame
        "compression.zstd",
        (f"--long={ZSTD_WINDOW_LOG_MAX}",),
    ),
    Compression("lz4", (b"\x04\x22\x4d\x18",), None),
)


def is_packed(head: bytes) -> bool:
    """Return whether a file that begins with `head` is a compressed file or an archive."""
    return _compression_of(head) is not None or head.startswith(ZIP_MAGICS) or _is_tar(head)


@contextmanager
def open_unpacked(path: Path, directory: Path | None, needs_log: bool) -> Iterator[tuple[IO[bytes], str]]:
    """Yield a regular file with the innermost content of `path`, and a name to use in error messages.

    Args:
        directory: where to create temporary files; defaults to the system's temporary directory.
        needs_log: whether to refuse an archive with a member's log, instead of warning that it is not read.

    Raises:
        CommandError: a layer is truncated or damaged, or an archive does not have exactly one database.
    """
    with ExitStack() as stack:
        file: IO[bytes] = stack.enter_context(path.open("rb"))
        unpacker = _Unpacker(str(path), directory, needs_log, stack)
        if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
            file = unpacker.store(file)
        for _ in range(LAYERS_MAX):
            head = posix_files.pread(file.fileno(), HEAD_BYTES, 0)
            if not is_packed(head):
                break
            with file as outer:
                file = unpacker.unpack(outer, head)
        yield file, unpacker.name


class _Unpacker:
    """Unpacks nested compression and archive layers one at a time. `stack` owns the temporary files."""

    def __init__(self, name: str, directory: Path | None, needs_log: bool, stack: ExitStack) -> None:
        self.name = name
        self._directory = directory
        self._needs_log = needs_log
        self._stack = stack

    def unpack(self, file: IO[bytes], head: bytes) -> IO[bytes]:
        compression = _compression_of(head)
        if _is_tar(head):
            return self._read_tar(file)
        if compression is None:
            return self._read_zip(file)
        with self._explained(compression.name), _open_decompressed(compression, file, self.name) as stream:
            content = self.store(stream, file)
        self.name = f"the content of {self.name}"
        return content

    def store(self, stream: IO[bytes], source: IO[bytes] | None = None) -> IO[bytes]:
        """Copy a stream to a temporary file. If `source` is given, its read offset measures the progress."""
        progress = Progress("Reading")
        if source is not None:
            position = partial(os.lseek, source.fileno(), 0, os.SEEK_CUR)
            progress = Progress("Unpacking", os.fstat(source.fileno()).st_size, measure=position)
        with self._writing():
            target = self._stack.enter_context(reopenable_file(self._directory))
        with progress:
            while block := memoryview(stream.read(BLOCK_BYTES)):
                if source is None:
                    progress.advance(len(block))
                if len(block) == BLOCK_BYTES and not target.tell():
                    self._check_start(bytes(block))
                with self._writing():
                    _check_room(target, len(block))
                    while block:
                        block = block[target.write(block) :]
        target.seek(0)
        return target

    def _check_start(self, block: bytes) -> None:
        """Reject non-database content after the first block, because a small file can expand to any size."""
        head = block[:HEAD_BYTES]
        # bbolt falls back to its second meta page if the first is damaged, so try each page size.
        is_bbolt = any(bolt.is_database(block[start : start + HEAD_BYTES]) for start in PAGE_STARTS)
        if not (is_bbolt or has_lmdb_magic(head) or is_packed(head)):
            raise explain_unreadable(f"the content of {self.name}", head, ValueError())

    def _read_tar(self, file: IO[bytes]) -> IO[bytes]:
        size = os.fstat(file.fileno()).st_size
        with self._explained("tar"):
            try:
                with tarfile.open(fileobj=cast("IO[bytes]", _TarFile(file)), mode="r:") as archive:
                    files = [member for member in archive.getmembers() if member.isfile()]
                    if archive.offset + TAR_BLOCK_BYTES > size:  # the end-of-archive block is missing
                        raise EOFError
                    return self._extract(
                        file, {member.name: partial(archive.extractfile, member) for member in files}
                    )
            except tarfile.ReadError as error:
                if size < TAR_BLOCK_BYTES or any(
                    word in str(error) for word in ("end of", "truncated", "empty")
                ):
                    raise EOFError from error
                raise

    def _read_zip(self, file: IO[bytes]) -> IO[bytes]:
        with self._explained("zip"):
            if not zipfile.is_zipfile(file):  # a truncated zip file lacks its central directory
                raise EOFError
            with zipfile.ZipFile(file) as archive:
                files = [member for member in archive.infolist() if not member.is_dir()]
                try:
                    return self._extract(
                        file, {member.filename: partial(archive.open, member) for member in files}
                    )
                except RuntimeError as error:  # encrypted, or an unsupported compression method
                    raise CommandError(f"cannot read {self.name}: unpack it first ({error})") from error

    def _extract(self, source: IO[bytes], files: dict[str, Opener]) -> IO[bytes]:
        """Extract the database from an archive. Failing that, extract the one file that may contain it."""
        if any(map(LOG_SEGMENT.search, files)):
            if self._needs_log:
                raise CommandError(f"{self.name}: {PACKED}")
            log_warning(PACKED, path=self.name)
        heads = {}
        for name, open_file in files.items():
            with _opened(open_file) as stream:
                heads[name] = stream.read(HEAD_BYTES)
        names = [name for name, head in heads.items() if bolt.is_database(head) or has_lmdb_magic(head)]
        names = names or [name for name, head in heads.items() if is_packed(head)]
        if not names and len(heads) == 1:
            names = list(heads)
        if not names:
            raise foreign(self.name, f"none of the {len(heads)} files in this archive is a database")
        if len(names) > 1:
            raise CommandError(
                f"{self.name} contains several files that may be the snapshot; unpack the right one: "
                + ", ".join(map(repr, names))
            )
        with _opened(files[names[0]]) as stream:
            content = self.store(stream, source)
        self.name = f"{names[0]!r} in {self.name}"
        return content

    @contextmanager
    def _explained(self, kind: str) -> Iterator[None]:
        """Turn the errors of a decoder into a CommandError."""
        try:
            yield
        except EOFError as error:
            raise truncated(self.name, f"its {kind} data ends early") from error
        except CommandError:
            raise
        except MemoryError:
            raise CommandError(f"cannot unpack {self.name}: its {kind} data needs too much memory") from None
        except Exception as error:  # each decoder has its own exception types, and some are optional
            if isinstance(error, OSError) and error.errno not in (None, errno.EINVAL):
                raise
            raise damaged(self.name, f"its {kind} data cannot be unpacked ({error})") from error

    @contextmanager
    def _writing(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            place = self._directory or "the temporary directory (TMPDIR)"
            reason = (error.strerror or "").lower()
            raise CommandError(f"cannot unpack {self.name} into {place}: {reason}") from error


class _TarFile:
    """A file wrapper that caps the size of a header. Otherwise `tarfile` would load any declared size.

    Newer Pythons read a header in pieces, so reads are added up until the next seek or header block.
    """

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._read_bytes = 0
        self.tell = file.tell
        self.seekable = file.seekable

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        self._read_bytes = 0
        return self._file.seek(offset, whence)

    def read(self, size: int) -> bytes:
        self._read_bytes = self._read_bytes + size if size > TAR_BLOCK_BYTES else size
        if not 0 <= self._read_bytes <= TAR_HEADER_BYTES_MAX:
            raise ValueError(f"a header's size is not between 0 and {TAR_HEADER_BYTES_MAX >> 20} MiB")
        return self._file.read(size)


def _check_room(file: IO[bytes], size: int) -> None:
    """Raise OSError if writing `size` bytes would leave too little free space on the file's volume."""
    total_bytes, available_bytes = volume_bytes_of(file)
    if total_bytes and available_bytes - size < min(KEPT_BYTES, KEPT_SHARE * total_bytes):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def _compression_of(head: bytes) -> Compression | None:
    return next((compression for compression in COMPRESSIONS if head.startswith(compression.magics)), None)


def _is_tar(head: bytes) -> bool:
    return head.startswith(TAR_MAGIC, TAR_MAGIC_OFFSET) and head[0] != 0  # a database begins with zeros


def _opened(open_file: Opener) -> IO[bytes]:
    stream = open_file()
    assert stream is not None, "only regular files are opened"
    return stream


@contextmanager
def _open_decompressed(compression: Compression, file: IO[bytes], name: str) -> Iterator[IO[bytes]]:
    """Yield a stream of the decompressed content. Raises EOFError if the file is truncated."""
    try:
        module = importlib.import_module(compression.module) if compression.module else None
    except ImportError:
        module = None
    if module is not None:
        options: dict[str, Any] = {}
        if compression.name == "zstd":
            options["options"] = {module.DecompressionParameter.window_log_max: ZSTD_WINDOW_LOG_MAX}
        with module.open(file, "rb", **options) as stream:
            yield stream
        return
    program = shutil.which(compression.name)
    if program is None:
        raise CommandError(
            f"{name} is compressed with {compression.name}: install the program {compression.name}, "
            f"or unpack the file first with `{compression.name} -d`"
        )
    command = [program, "-d", "-c", *compression.flags]
    with subprocess.Popen(command, stdin=file, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        assert process.stdout is not None
        yield process.stdout
        text = " ".join(process.communicate()[1].decode(errors="replace").split())
    if process.returncode and any(words in text.lower() for words in EARLY_END_TEXTS):
        raise EOFError
    if process.returncode:
        raise ValueError(text or f"exit code {process.returncode}")
