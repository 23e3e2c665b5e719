"""The status of a bbolt file, as `snapshot status` computes it."""

from functools import partial

from etcdpy.storage.bolt import BoltFile, Status, summarize


def read_status(reader: BoltFile) -> Status:
    """Verify a database and return its status. Raises CorruptFile."""
    reader.check()
    return summarize({name: partial(reader.items, name) for name in reader.buckets()}, reader.size_bytes)
