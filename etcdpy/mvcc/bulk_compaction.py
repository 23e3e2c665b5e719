"""Fast path for the main part of a compaction, in the temporary database of a replay.

A member removes records in short steps, in an order that leaves a usable store after each one, and keeps what
the hash of the compaction needs. None of that is done here. All records are sorted in temporary files first,
so each page is written once.
"""

from collections.abc import Callable
from typing import Final

from etcdpy.backend import Backend, Bucket
from etcdpy.backend.reader import PIECE_ROWS_MAX
from etcdpy.backend.row_sorter import RowSorter
from etcdpy.mvcc.key_index import replaced_record
from etcdpy.mvcc.records import encode_main

_KEY: Final = Bucket.KEY.value
_LINKS: Final = Bucket.LINKS.value


def remove_replaced_records(backend: Backend, revision: int, after_step: Callable[[], None]) -> None:
    """Remove the links up to a compacted revision, and the records that they name.

    Tombstones that no link names are left. The compaction that `Compactor.restart` schedules removes them.

    Args:
        backend: nothing else uses it meanwhile, nor after an error.
        after_step: called after some thousand removals. It has to flush them from time to time.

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
