"""Records what a store reads from its backend."""

from etcdpy.state.mvcc.records import REVISION_BYTES
from etcdpy.storage.backend import Bucket

KEY, INDEX, LINKS = Bucket.KEY, Bucket.INDEX, Bucket.LINKS


class Spy:
    """A backend or a view that lists the (bucket, key) of its lookups and of the rows of its pages."""

    def __init__(self, target):
        self.target, self.lookups, self.scanned = target, [], []

    def __getattr__(self, name):
        return getattr(self.target, name)

    def take(self):
        """Return and forget the rows so far. A tombstone is next to the place of a put of its revision."""
        rows, self.lookups, self.scanned = self.lookups + self.scanned, [], []
        return {
            (bucket, key[:REVISION_BYTES]) for bucket, key in rows if bucket not in (Bucket.META, Bucket.SUMS)
        }

    def get(self, bucket, key):
        self.lookups.append((bucket, key))
        return self.target.get(bucket, key)

    def find(self, bucket, key, check_row):
        self.lookups.append((bucket, key))
        return self.target.find(bucket, key, check_row)

    def unchecked_record(self, key):
        return self.get(KEY, key)

    def page(self, bucket, *arguments):
        rows, position = self.target.page(bucket, *arguments)
        return self._scan(bucket, rows), position

    def value_page(self, *arguments):
        rows, position = self.page(*arguments)
        return [value for _, value in rows], position

    def sized_page(self, bucket, *arguments):
        return self._scan(bucket, self.target.sized_page(bucket, *arguments))

    def pieces(self, bucket, *arguments):
        return (self._scan(bucket, rows) for rows in self.target.pieces(bucket, *arguments))

    def _scan(self, bucket, rows):
        self.scanned += [(bucket, key) for key, _ in rows]
        return rows
