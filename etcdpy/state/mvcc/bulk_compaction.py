"""Fast bulk compaction for the temporary database in which a log is replayed.

A live member compacts in short steps, keeps the store usable after each one, and collects digests for the
compaction's hash. A replay needs none of that. This module first sorts all obsolete records in temporary
files, so that each page is written only once.
"""

from collections.abc import Callable
from typing import Final

from etcdpy.state.mvcc.key_index import replaced_record
from etcdpy.state.mvcc.records import encode_main
from etcdpy.storage.backend import Backend, Bucket
from etcdpy.storage.backend.reader import PIECE_ROWS_MAX
from etcdpy.storage.backend.row_sorter import RowSorter

_KEY: Final = Bucket.KEY.value
_LINKS: Final = Bucket.LINKS.value


def remove_replaced_records(backend: Backend, revision: int, after_step: Callable[[], None]) -> None:
    """Remove the links up to a compacted revision, and the replaced records that they point to.

    Tombstones that no link points to are left for the compaction that `Compactor.restart` schedules.

    Args:
        backend: must not be used concurrently, or after an error.
        after_step: called after every few thousand removals. It must flush the backend periodically.

    Raises:
        OSError: a temporary file cannot be written.
    """
    end = encode_main(revision + 1)
    with RowSorter(backend.path.parent) as records:
        position: bytes | None = b""
        while position is not None:
            links, position = backend.page(_LINKS, position, end, PIECE_ROWS_MAX)
            for key, link in links:
                records.add(replaced_record(link))
                backend.delete(_LINKS, key)
            after_step()
        for piece in records.pieces():
            for record in piece:
                backend.delete(_KEY, record)
            after_step()
