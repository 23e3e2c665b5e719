"""The size that counts toward the quota, including the records that are not flushed yet."""

from itertools import islice
from typing import TYPE_CHECKING, Final

from etcdpy.storage.backend.buckets import Bucket

if TYPE_CHECKING:
    from etcdpy.storage.backend.batch import Batch
    from etcdpy.storage.backend.tally import Tally

_KEY: Final = Bucket.KEY.value
# One call counts no more changes than this, to keep it short. A larger batch is due for a flush anyway.
COUNTED_CHANGES_MAX: Final = 16_384


class UnflushedSize:
    """Continues the tally of the file with the new records of later batches.

    Records are counted when the size is read, so a write costs nothing. Removals count only after their
    flush, because the size of a removed record is not known earlier.

    Attributes:
        tally: the result so far.
    """

    def __init__(self, flushed: Tally) -> None:
        self.tally = flushed.copy()
        self._flushed_bytes = flushed.live_bytes

    def restart(self, flushed: Tally, frozen: Batch, opened: Batch) -> None:
        """Continue from a later state of the same file."""
        # A compaction may have removed counted records before their flush. That must not lower the peak.
        peak_bytes = max(self.tally.peak_bytes, flushed.peak_bytes)
        self.tally = flushed.copy()
        self.tally.peak_bytes = peak_bytes
        self._flushed_bytes = flushed.live_bytes
        # The file may already contain the frozen batch. Counting it twice could raise a false alarm.
        self.skip(frozen)
        opened.counted_changes = 0

    @property
    def added_bytes(self) -> int:
        """The size of the records that were counted."""
        return self.tally.live_bytes - self._flushed_bytes

    def skip(self, batch: Batch) -> None:
        """Treat the records of a batch as counted."""
        batch.counted_changes = len(batch.values[_KEY])

    def count(self, batch: Batch) -> None:
        """Add the records that a batch has received since it was last counted."""
        changes = batch.values[_KEY]
        missing = len(changes) - batch.counted_changes
        if missing <= 0:
            return
        batch.counted_changes = len(changes)
        newest = islice(reversed(changes.items()), min(missing, COUNTED_CHANGES_MAX))
        rows = [(key, value) for key, value in newest if value is not None]
        rows.reverse()
        tally = self.tally
        tally.add_rows(rows)
        tally.peak_bytes = max(tally.peak_bytes, tally.live_bytes)
