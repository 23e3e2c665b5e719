"""Converts a base snapshot into a temporary database.

It uses the same code as a follower that receives a snapshot from its leader.
"""

import errno
import gc
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final
lazy from pathlib import Path

from etcdpy.api.v2.extension import V2Extension
from etcdpy.operations.backup.applying import finish_compactions, offline_state
from etcdpy.operations.backup.errors import DamagedError
from etcdpy.proto.sizes import human_bytes
from etcdpy.raft.messages import ConfState, Snapshot
from etcdpy.server.snapshots import CONSISTENT_INDEX, BadSnapshot, IncomingFile, ReceivedDatabases
from etcdpy.storage import bolt
from etcdpy.storage.backend import NAMES, Backend, Bucket
from etcdpy.storage.backend.environment import readers_of
from etcdpy.storage.backend.volume import volume_of
lazy from etcdpy.operations.backup.archive import Archive
lazy from etcdpy.operations.backup.format import BaseManifest
lazy from etcdpy.operations.backup.progress import ShowProgress
lazy from etcdpy.server.member.state import State

GC_THRESHOLD: Final = 100_000
HEAD_BYTES: Final = 32  # enough to recognise a database


@contextmanager
def opened_base(
    archive: Archive, base: BaseManifest, directory: Path, progress: ShowProgress
) -> Iterator[State]:
    """Yield the state of a base, in a database that is removed afterwards. Raises DamagedError."""
    databases = ReceivedDatabases(directory)
    head = Snapshot(base.index, base.term, ConfState(), archive.read_v2(base))
    with (
        unpacked_base(archive, base, directory, progress) as file,
        progress("Indexing the base", in_bytes=False),
    ):
        databases.convert(file, head, V2Extension)
    with temporary_backend(databases.path(base.index)) as backend, _rare_garbage_collection():
        state = offline_state(backend, base.lease_ttl_min_s)
        _check_fits(base, "revision", state.store.revision, base.revision)
        finish_compactions(state)
        yield state


@contextmanager
def unpacked_base(
    archive: Archive, base: BaseManifest, directory: Path, progress: ShowProgress
) -> Iterator[IncomingFile]:
    """Yield a base's snapshot in a temporary file. Raises DamagedError, including if a later read fails."""
    name = base.name_of(base.snapshot)
    size = base.snapshot.content_bytes
    if (volume := volume_of(directory)) is not None and size > volume.available_bytes:
        raise OSError(errno.ENOSPC, f"no space left for the {human_bytes(size)} that {base.name} declares")
    with IncomingFile(directory, releases_pages=True) as file:
        with progress("Reading the base", size) as shown:
            head = bytearray()

            def write(piece: bytes) -> None:
                if len(head) < HEAD_BYTES:
                    head.extend(piece[:HEAD_BYTES])
                    if len(head) >= HEAD_BYTES and not bolt.is_database(bytes(head)):
                        raise DamagedError(name, "is not a valid snapshot: it does not begin like one")
                file.write(piece)
                shown.advance(len(piece))

            archive.read_base(base, write)
        file.end()
        try:
            with file.open() as reader:
                index = dict(reader.items(NAMES[Bucket.META])).get(CONSISTENT_INDEX, b"")
            _check_fits(base, "index", int.from_bytes(index, "big"), base.index)
            yield file
        except (BadSnapshot, bolt.BoltError, ValueError) as error:
            raise DamagedError(name, f"is not a valid snapshot: {error}") from error


@contextmanager
def temporary_backend(path: Path) -> Iterator[Backend]:
    """Open or create a database that is never synced, and remove it at the end."""
    backend = Backend.open(path, sync=False)
    try:
        yield backend
    finally:
        backend.abandon()
        path.unlink(missing_ok=True)
        readers_of(path).unlink(missing_ok=True)


@contextmanager
def _rare_garbage_collection() -> Iterator[None]:
    """Run the garbage collector less often. By default it takes 10 % of a replay's time and frees little."""
    thresholds = gc.get_threshold()
    gc.set_threshold(GC_THRESHOLD)
    try:
        yield
    finally:
        gc.set_threshold(*thresholds)


def _check_fits(base: BaseManifest, what: str, found: int, listed: int) -> None:
    if found != listed:
        raise DamagedError(base.name_of(base.snapshot), f"has {what} {found}, but its manifest says {listed}")
