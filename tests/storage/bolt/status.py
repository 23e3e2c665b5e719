"""The status of a bbolt file, as `snapshot status` computes it."""

from collections import deque
from functools import partial

from etcdpy.storage.bolt import BoltFile, Status, summarize


def check_whole(reader: BoltFile) -> None:
    """Check all pages, and read all records. Raises CorruptFile."""
    reader.check_pages()
    for bucket in reader.buckets():
        deque(reader.items(bucket), maxlen=0)


def read_status(reader: BoltFile) -> Status:
    """Verify a database and return its status. Raises CorruptFile."""
    check_whole(reader)
    return summarize({name: partial(reader.items, name) for name in reader.buckets()}, reader.size_bytes)
