"""Read a database file that no member has open, such as a copy, without modifying or creating any file.

A copy may be truncated, or may mix pages from different times if a member was writing during the copy. LMDB
would crash on such a file or return wrong rows, so all pages of the needed tables are validated first.
"""

import os
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from typing import Any, Final
lazy from pathlib import Path

import lmdb

from etcdpy.storage.backend.buckets import DIGESTED, ETCD_BUCKETS, NAMES, TAILS_NAME, Bucket
from etcdpy.storage.backend.checksums import digest_of
from etcdpy.storage.backend.environment import ENGINE
from etcdpy.storage.backend.errors import BackendCorrupt, translate
from etcdpy.storage.backend.file_check import BadPages
from etcdpy.storage.backend.reader import Reader
from etcdpy.storage.backend.seal import Seal, stored_seal
from etcdpy.storage.backend.structure import TableCheck

_NAMES: Final = (*(NAMES[bucket] for bucket in sorted(ETCD_BUCKETS)), TAILS_NAME)
_SUMS_NAME: Final = NAMES[Bucket.SUMS]


class MissingTable(Exception):
    """A required table is missing, so the LMDB file belongs to another program."""


@contextmanager
def open_read_only(
    path: Path, descriptor: int, on_read: Callable[[int], None], warn: Callable[[str], None]
) -> Iterator[Reader]:
    """Validate an open file and yield a view of etcd's buckets. Records are checked when they are read.

    Damage to the other tables does not matter, so a member's last copy can be restored despite it.

    Args:
        on_read: called with the number of bytes that were checked since its last call.
        warn: called for each small bucket that is damaged, and if the records cannot be checked.

    Raises:
        BadPages: the file is damaged. The subclass MissingPages means that it is truncated.
        MissingTable: the file is not an etcdpy database.
    """
    names = list(_NAMES)
    with TableCheck(descriptor, on_read) as check:
        for name in names:
            if name not in check.tables:
                raise MissingTable(name.decode())
        for name in names:
            check.check_table(name)
        if _SUMS_NAME in check.tables:
            try:
                check.check_table(_SUMS_NAME)
                names.append(_SUMS_NAME)
            except BadPages as error:
                warn(f"the records cannot be checked, because their checksums are damaged ({error})")
    with open_tables(path, descriptor, names, warn) as view:
        yield view


@contextmanager
def open_tables(
    path: Path, descriptor: int, names: Collection[bytes], warn: Callable[[str], None]
) -> Iterator[Reader]:
    """Yield a view in which only these tables may be read. They must have passed a `TableCheck`.

    Args:
        warn: called for each small bucket that differs from its digest. The view then accepts the bucket.

    Raises:
        BadPages: LMDB has reported damage.
        BackendError: the file cannot be opened or mapped.
    """
    try:
        env = lmdb.open(
            bytes(path),  # see `open_environment`
            subdir=False,
            readonly=True,
            lock=False,
            map_size=os.fstat(descriptor).st_size,
            max_dbs=len(names),
            lib_version=ENGINE,
        )
    except lmdb.Error as error:
        if not isinstance(translated := translate(error, path), BackendCorrupt):
            raise translated from error
        raise BadPages(str(error)) from error
    try:
        tables: list[Any] = [
            env.open_db(NAMES[bucket], create=False) if NAMES[bucket] in names else None for bucket in Bucket
        ]
        if _SUMS_NAME not in names:
            del tables[Bucket.SUMS :]
        tails = env.open_db(TAILS_NAME, create=False)
        with Reader(env, tables, tails, None, _accepted_seal(env, tables, tails, warn)) as view:
            yield view
    except lmdb.Error as error:
        raise BadPages(str(error)) from error
    finally:
        env.close()


def _accepted_seal(env: Any, tables: list[Any], tails: Any, warn: Callable[[str], None]) -> Seal | None:
    """Return the seal with the digests that the buckets really have, or None if it is missing or stale."""
    with env.begin() as txn:
        stored = stored_seal(txn)
        if stored is None or stored.txn_id != txn.id():
            return None
    seal = stored.copy()
    with Reader(env, tables, tails) as view:
        for bucket in DIGESTED:
            if tables[bucket] is not None:
                seal.digests[bucket] = 0
                for rows in view.pieces(bucket, b"", None):
                    seal.digests[bucket] = digest_of(rows, seal.digests[bucket])
                if seal.digests[bucket] != stored.digests[bucket]:
                    warn(f"the bucket {NAMES[bucket].decode()} does not match its checksum")
    return seal
