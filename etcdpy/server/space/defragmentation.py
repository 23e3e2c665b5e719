"""Defragments the backend. Writes the same log lines as etcd, because maintenance scripts wait for them."""

from collections.abc import Callable

from etcdpy.foundation.durations import duration_text
from etcdpy.proto.sizes import human_bytes
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.storage.backend import Backend, BackendError

MEGABYTE = 1024 * 1024


def defragment(
    backend: Backend, log: Logger, clock: Callable[[], float], done: Callable[[BackendError | None], None]
) -> None:
    """Flush all writes, then copy the database to a new file without unused pages."""
    size_before = backend.quota_bytes
    in_use_before = backend.live_bytes
    started = clock()

    def begin(error: BackendError | None) -> None:
        if error is not None:
            ended(error)
            return
        log.info("defragmenting", path=str(backend.path), **_sizes(backend))
        backend.defragment(ended)

    def ended(error: BackendError | None) -> None:
        if error is not None:
            log.warn("failed to defragment", error=error)
        else:
            log.info(
                "finished defragmenting directory",
                path=str(backend.path),
                current_db_size_bytes_diff=backend.quota_bytes - size_before,
                current_db_size_in_use_bytes_diff=backend.live_bytes - in_use_before,
                **_sizes(backend),
                took=duration_text(clock() - started),
            )
        done(error)

    backend.flush_unless_full(begin)


def is_worthwhile(backend: Backend, log: Logger, threshold_megabytes: int) -> bool:
    """Return whether a defragmentation would free at least the given number of megabytes."""
    threshold = threshold_megabytes * MEGABYTE
    if (
        max(backend.size_bytes - backend.size_in_use_bytes, backend.quota_bytes - backend.live_bytes)
        >= threshold
    ):
        return True
    log.info(
        "Skipping defragmentation",
        **_sizes(backend),
        bootstrap_defrag_threshold_bytes=threshold,
        bootstrap_defrag_threshold=human_bytes(threshold),
    )
    return False


def _sizes(backend: Backend) -> dict[str, object]:
    size = backend.quota_bytes
    in_use = backend.live_bytes
    return {
        "current-db-size-bytes": size,
        "current-db-size": human_bytes(size),
        "current-db-size-in-use-bytes": in_use,
        "current-db-size-in-use": human_bytes(in_use),
    }
