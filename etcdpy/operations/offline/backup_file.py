"""Opens a backup file: a snapshot, or a copy of `member/snap/db` from etcd or etcdpy.

The file may be compressed, inside an archive, or a pipe. It is opened read-only, and nothing is written next
to it.
"""

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import IO

from etcdpy.foundation.paths import is_directory, is_present
from etcdpy.foundation.systems.files import posix_files
from etcdpy.foundation.systems.locks import try_lock
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.invocation.progress import Progress
from etcdpy.operations.offline.database import Contents, is_lmdb, map_bbolt, read_contents
from etcdpy.operations.offline.file_kind import HEAD_BYTES, damaged, foreign, has_lmdb_magic, truncated
from etcdpy.operations.offline.log_lines import log_warning
from etcdpy.operations.offline.unflushed import check_against_log
from etcdpy.operations.offline.unpacking import open_unpacked
from etcdpy.server.interfaces.extension import Extension
from etcdpy.server.snapshots import database, describe
from etcdpy.storage import bolt
from etcdpy.storage.backend import NAMES, BackendCorrupt, Bucket
from etcdpy.storage.backend.buckets import CONSISTENT_INDEX
from etcdpy.storage.backend.file_check import BadPages, MissingPages
from etcdpy.storage.backend.read_only import MissingTable, open_read_only


@contextmanager
def open_backup(
    path: Path,
    *,
    needs_digest: bool = False,
    checks_digest: bool = False,
    needs_all_writes: bool = False,
    directory: Path | None = None,
    releases_pages: bool = False,
) -> Iterator[Contents]:
    """Check the pages of a backup and yield its contents. Records are checked when they are read.

    Args:
        needs_digest: whether the file must end with a valid SHA-256 checksum, which only snapshots have.
        checks_digest: whether anything after the last page must be such a checksum.
        needs_all_writes: whether to refuse a member's database whose log has, or may have, later writes.
        directory: where to create temporary files; defaults to the system's temporary directory.
        releases_pages: see `BoltFile`.

    Raises:
        CommandError: the file is empty, truncated, damaged or of another format. The message says which.
        bolt.CorruptFile: a page of a bbolt file is damaged.
    """
    if is_directory(path):
        inner = path / "member" / "snap" / "db"
        hint = f": {path} is a data directory, whose database is {inner}" if is_present(inner) else ""
        if hint and is_lmdb(inner):
            hint += ". `etcdpyutl recover` takes the directory, and also keeps the writes in its log"
        raise CommandError(f"invalid database{hint}")
    with open_unpacked(path, directory, needs_all_writes) as (file, name):
        is_ours = has_lmdb_magic(posix_files.pread(file.fileno(), HEAD_BYTES, 0))
        open_bbolt = partial(_open_bbolt, checks_digest=checks_digest, releases_pages=releases_pages)
        opener = partial(_open_lmdb, needs_all_writes=needs_all_writes) if is_ours else open_bbolt
        with opener(file, name, needs_digest) as contents:
            if needs_all_writes and not is_ours:  # etcd's manual restores such a file, so this only warns
                index = int.from_bytes(dict(contents.items(Bucket.META)).get(CONSISTENT_INDEX, b""))
                check_against_log(Path(name), index, needs_all_writes=False)
            yield contents


@contextmanager
def _open_bbolt(
    file: IO[bytes], name: str, needs_digest: bool, *, checks_digest: bool, releases_pages: bool
) -> Iterator[Contents]:
    size = os.fstat(file.fileno()).st_size
    with map_bbolt(file, name) as reader:
        reader.releases_pages = releases_pages
        # A plain database copy consists of whole pages.
        has_trailer = size % reader.meta.page_bytes != 0
        needs_digest |= checks_digest and has_trailer
        if needs_digest and reader.size_bytes < size < reader.size_bytes + bolt.DIGEST_BYTES:
            raise truncated(name, "it ends inside its hash; --skip-hash-check restores it without the check")
        if needs_digest and bolt.has_digest(size):
            _check_digest(file, size)
        if NAMES[Bucket.KEY] not in reader.buckets():
            raise foreign(name, "it is a bbolt database of another program")
        if needs_digest and not bolt.has_digest(size):
            rest = f": {name} ends with bytes that are neither a page nor a hash" if has_trailer else ""
            raise CommandError(bolt.MISSING_DIGEST + rest)
        if checks_digest and not has_trailer:
            log_warning("the file has no hash to verify, so a restore needs --skip-hash-check", path=name)
        yield read_contents(reader)


def _check_digest(file: IO[bytes], size: int) -> None:
    try:
        with Progress("Checking the hash", size - bolt.DIGEST_BYTES) as progress:
            bolt.check_digest(_path_of(file), progress.advance)
    except bolt.CorruptFile as error:
        raise CommandError(str(error)) from error


@contextmanager
def _open_lmdb(
    file: IO[bytes], name: str, needs_digest: bool, *, needs_all_writes: bool
) -> Iterator[Contents]:
    descriptor = file.fileno()
    if not try_lock(descriptor, Path(name), is_shared=True):
        raise CommandError(
            f"{name} is in use by another process: stop the member first, or use `etcdpyctl snapshot save`"
        )
    size = os.fstat(descriptor).st_size
    try:
        with ExitStack() as stack:
            with Progress("Checking pages") as progress:
                view = stack.enter_context(
                    open_read_only(_path_of(file), descriptor, progress.advance, log_warning)
                )
            if needs_digest:
                raise CommandError(
                    f"{bolt.MISSING_DIGEST}: {name} is the database of a member, which has no hash; "
                    "add --skip-hash-check"
                )
            head, version = describe(view, Extension)
            check_against_log(Path(name), head.index, needs_all_writes=needs_all_writes)
            yield Contents(database(view, head.conf_state, version), view.entries(Bucket.KEY), size)
    except MissingTable as error:
        raise foreign(name, "it is an LMDB database of another program") from error
    except MissingPages as error:
        raise truncated(name, str(error)) from error
    except BackendCorrupt as error:
        raise damaged(name, str(error)) from error
    except BadPages as error:
        raise damaged(name, f"{error}. Was it copied while its member was writing?") from error


def _path_of(file: IO[bytes]) -> Path:
    """Return a path that can be used to reopen the file, even if the file is anonymous."""
    name: object = file.name
    return Path(name if isinstance(name, str) else f"/dev/fd/{file.fileno()}")
