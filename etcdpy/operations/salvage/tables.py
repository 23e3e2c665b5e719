"""Collects the rows of each table: those that its tree leads to, and those on pages that no tree leads to.

A leaf below a damaged branch page is intact, but unreachable. If the free list is intact and lacks the leaf,
it is in use. The other unreachable leaves are *spare*: they may be older versions, whose rows were removed.
"""

from array import array
from collections import defaultdict
from collections.abc import Callable, Iterator
from hashlib import blake2b
from typing import Final
lazy from sqlite3 import Connection

from etcdpy.operations.salvage.pages import END, Gaps, Node, Pages
from etcdpy.operations.salvage.shapes import fits, owner_of
from etcdpy.state.mvcc.records import REVISION_BYTES
from etcdpy.storage.backend import NAMES, Bucket
from etcdpy.storage.backend.buckets import TAILS_NAME
from etcdpy.storage.backend.long_keys import CHUNK, DIGEST_BYTES
from etcdpy.storage.backend.page_format import NO_PAGE
lazy from etcdpy.operations.salvage.catalog import Catalog

_UNUSED: Final = (Bucket.HISTORY, Bucket.ATTACHMENTS, Bucket.COUNTS)


class Tables:
    """The leaves of all tables in one state of the file.

    Attributes:
        gaps: where each table's tree is damaged.
        is_mixed: whether the leaves may belong to different states, so that none is known to be in use.
        knows_free_pages: whether all spare leaves are known to be free.
        damaged_record_pages: the leaves of KEY whose headers may hide rows.
        large_values: the first page of each large value, if the leaf of one may be lost.
    """

    def __init__(
        self, scratch: Connection, pages: Pages, catalog: Catalog, on_read: Callable[[int], None]
    ) -> None:
        self.pages = pages
        self.catalog = catalog
        self._scratch = scratch
        self._on_read = on_read
        self.gaps: dict[Bucket, Gaps] = defaultdict(Gaps)
        self._reached: dict[Bucket, array[int]] = defaultdict(lambda: array("Q"))
        self._adopted: dict[Bucket, array[int]] = defaultdict(lambda: array("Q"))
        self._spare: dict[Bucket, array[int]] = defaultdict(lambda: array("Q"))
        self._unsound: dict[int, tuple[bytes, bytes]] = {}
        self.damaged_record_pages: list[int] = []
        self.large_values = array("Q")
        self._is_claimed = bytearray(pages.count)
        self._has_all_tails = self._read_tails()
        for bucket in Bucket:
            self._walk(bucket)
        has_gaps = any(self.gaps[bucket] for bucket in (Bucket.KEY, Bucket.INDEX))
        # If no meta page leads to the catalog, a gap may be a page that a later state has reused.
        may_be_reused = catalog.free_root is None and has_gaps
        self.is_mixed = catalog.is_outdated or (may_be_reused and not self._has_last_revision())
        if self.is_mixed:
            for bucket in (Bucket.KEY, Bucket.SUMS, Bucket.INDEX, Bucket.LINKS):
                self.gaps[bucket].add()
        is_free = None if self.is_mixed else self._read_free_list()
        self.knows_free_pages = is_free is not None
        self._sort_unreached(is_free)

    def reached(self, bucket: Bucket) -> Iterator[Node]:
        """Yield the rows that the table's tree leads to."""
        for number in self._reached[bucket]:
            if bounds := self._unsound.get(number):
                nodes = [node for leaf in self.pages.walk(number) for node in leaf.nodes]
                nodes = [
                    node._replace(is_sound=node.is_sound and bounds[0] <= node.key < bounds[1])
                    for node in nodes
                ]
            else:
                nodes = self.pages.leaf(number)
            yield from self._expand(bucket, nodes)

    def adopted(self, bucket: Bucket) -> Iterator[Node]:
        """Yield the rows of the unreachable leaves that are in use."""
        for number in self._adopted[bucket]:
            yield from self._expand(bucket, self.pages.leaf(number))

    def spare(self, bucket: Bucket) -> Iterator[list[Node]]:
        """Yield the rows of each spare leaf."""
        for number in self._spare[bucket]:
            yield list(self._expand(bucket, self.pages.leaf(number)))

    def _walk(self, bucket: Bucket) -> None:
        gaps = self.gaps[bucket]
        table = self.catalog.table(NAMES[bucket])
        if table is None:
            gaps.add()
            return
        rows = 0
        for leaf in self.pages.walk(table[0]):
            self._on_read(self.pages.page_bytes)
            if bucket not in _UNUSED and owner_of(leaf.nodes, bucket) not in (bucket, None):
                gaps.add(leaf.low, leaf.high)
                continue
            if not leaf.is_sound or not all(fits(bucket, node.key, node.value) for node in leaf.nodes):
                gaps.add(leaf.low, leaf.high)
                self._unsound[leaf.number] = (leaf.low, leaf.high)
            if leaf.nodes:
                rows += len(leaf.nodes)
                self._reached[bucket].append(leaf.number)
                self._is_claimed[leaf.number] = bucket not in _UNUSED or owner_of(leaf.nodes) is None
            if bucket is Bucket.KEY and leaf.number != NO_PAGE and leaf.number in self._unsound:
                self.damaged_record_pages.append(leaf.number)
        if rows != table[1] and not gaps:  # an old version of some page
            gaps.add()
            if bucket is Bucket.KEY:
                self.damaged_record_pages += self._reached[bucket]

    def _has_last_revision(self) -> bool:
        """Return whether no page of the file has a later revision than the end of this state's trees."""
        ends = [
            node.key[:REVISION_BYTES]
            for bucket in (Bucket.KEY, Bucket.SUMS)
            if self._reached[bucket] and END not in self.gaps[bucket]
            for node in self.pages.leaf(self._reached[bucket][-1])[-1:]
        ]
        if not ends:
            return False
        last = min(ends)
        for number in range(2, self.pages.count):
            nodes = self.pages.leaf(number)
            bucket = owner_of(nodes)
            if bucket in (Bucket.KEY, Bucket.SUMS, Bucket.LINKS, Bucket.INDEX):
                rows = (node for node in nodes if fits(bucket, node.key, node.value))
                revisions = (node.value if bucket is Bucket.INDEX else node.key for node in rows)
                if any(revision[:REVISION_BYTES] > last for revision in revisions):
                    return False
        return True

    def _read_tails(self) -> bool:
        """Copy the tails of long keys to the scratch database. Return whether their table is intact."""
        self._scratch.execute("DROP TABLE IF EXISTS tails")
        self._scratch.execute("CREATE TABLE tails (container, chunk, value, PRIMARY KEY (container, chunk))")
        root, missing = self.catalog.table(TAILS_NAME) or (0, 0)
        is_sound = True
        for leaf in self.pages.walk(root):
            is_sound &= leaf.is_sound
            missing -= len(leaf.nodes)
            rows = [(node.key[:DIGEST_BYTES], node.key[DIGEST_BYTES:], node.value) for node in leaf.nodes]
            self._scratch.executemany("INSERT OR IGNORE INTO tails VALUES (?, ?, ?)", rows)
            if leaf.is_sound:
                self._is_claimed[leaf.number] = 1
        return is_sound and not missing

    def _expand(self, bucket: Bucket, nodes: list[Node]) -> Iterator[Node]:
        """Yield the rows, with the long keys in place of their marks (see `long_keys`)."""
        for node in nodes:
            pending = [(b"", node.key, node.value)]
            while pending:
                prefix, chunk, value = pending.pop()
                if len(chunk) <= CHUNK:
                    yield node._replace(key=prefix + chunk, value=value) if prefix else node
                    continue
                prefix += chunk[:CHUNK]
                container = blake2b(bytes((bucket,)) + prefix, digest_size=DIGEST_BYTES).digest()
                query = "SELECT chunk, value FROM tails WHERE container = ?"
                rows = self._scratch.execute(query, (container,)).fetchall()
                pending += [(prefix, row[0], row[1]) for row in rows]
                if not rows or not self._has_all_tails:
                    self.gaps[bucket].add()

    def _read_free_list(self) -> bytearray | None:
        """Return a flag for each free page, or None if the list is damaged."""
        if self.catalog.free_root is None:
            return None
        is_free = bytearray(self.pages.count)
        for leaf in self.pages.walk(self.catalog.free_root, is_ordered=False):
            if not leaf.is_sound:
                return None
            for node in leaf.nodes:
                if len(node.key) != 8 or len(node.value) % 8 or not node.value:
                    return None
                numbers = memoryview(node.value).cast("Q")
                free = numbers[1 : 1 + numbers[0]].tolist()
                if len(free) != numbers[0] or free != sorted(set(free), reverse=True):
                    return None
                for number in free:
                    if number < len(is_free):
                        is_free[number] = 1
        return is_free

    def _sort_unreached(self, is_free: bytearray | None) -> None:
        for number in range(2, self.pages.count):
            if not self._is_claimed[number] and (bucket := owner_of(self.pages.leaf(number))) is not None:
                # An intact tree has all its pages, so the free list is wrong about this one.
                is_used = is_free is not None and not is_free[number] and bool(self.gaps[bucket])
                (self._adopted if is_used else self._spare)[bucket].append(number)
            elif self.gaps[Bucket.KEY] and self.pages.begins_value(number):
                self.large_values.append(number)
