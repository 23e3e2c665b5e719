"""Rewrites the database of a stopped member without its free pages."""

import time
from collections.abc import Callable
from functools import partial
lazy from pathlib import Path

from etcdpy.foundation.durations import duration_text
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.invocation.progress import file_progress
from etcdpy.operations.offline.database import is_lmdb, open_lmdb, require_exists, rewrite_bbolt
from etcdpy.operations.offline.lock import lock_data_directory
from etcdpy.operations.offline.log_lines import log_info, os_error_text
from etcdpy.operations.offline.ownership import find_owner, hand_over
from etcdpy.proto.sizes import human_bytes
from etcdpy.storage import bolt
from etcdpy.storage.backend import BackendError, explained
from etcdpy.storage.backend.replacement import COPY_SUFFIX
lazy from etcdpy.server.startup.bootstrap import Layout


def defragment(layout: Layout, lock_timeout_s: float) -> None:
    """Rewrite the database of a data directory and log how its size has changed."""
    path = layout.backend
    started = time.monotonic()
    try:
        require_exists(path)
        with lock_data_directory(layout, lock_timeout_s) as unlock, explained(path):
            log_info("defragmenting", path=path)
            before, after = _rewrite(path, unlock)
    except (CommandError, BackendError, bolt.BoltError, OSError) as error:
        reason = os_error_text(error) if isinstance(error, OSError) else str(error)
        raise CommandError(f"Failed to defragment etcd data[{layout.data_dir}] ({reason})") from error
    log_info(
        "finished defragmenting directory",
        path=path,
        current_db_size_bytes_diff=after - before,
        current_db_size_bytes=after,
        current_db_size=human_bytes(after),
        took=duration_text(time.monotonic() - started),
    )


def _rewrite(path: Path, unlock: Callable[[], None]) -> tuple[int, int]:
    """Rewrite a database. Return its size in bytes before and after."""
    if not is_lmdb(path):
        before = path.stat().st_size
        rewrite_bbolt(path, unlock)
        return before, path.stat().st_size
    failures: list[BackendError] = []
    copy = path.with_name(path.name + COPY_SUFFIX)
    with open_lmdb(path) as backend, file_progress("Rewriting", copy, backend.defragmented_bytes):
        before = backend.size_bytes
        backend.database.prepare_replacement = partial(hand_over, find_owner(path))
        backend.defragment(lambda error: failures.append(error) if error is not None else None)
        if failures:
            raise failures[0]
        return before, backend.size_bytes
