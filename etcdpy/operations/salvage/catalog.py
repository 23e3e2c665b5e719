"""Chooses the state of the database file that a salvage starts from.

A *catalog* is the page that lists the tables of one state. The two meta pages lead to the last two, and older
ones stay in the file until their pages are reused. An older state is as good as the newest if the log
continues it.
"""

from dataclasses import dataclass

from etcdpy.operations.salvage.log import LAST, Log
from etcdpy.operations.salvage.shapes import fits
from etcdpy.storage.backend import NAMES, Bucket
from etcdpy.storage.backend.buckets import CONSISTENT_INDEX, TABLE_NAMES, TERM
from etcdpy.storage.backend.checksums import digest_of
from etcdpy.storage.backend.page_format import MAGIC, TABLE, Meta
from etcdpy.storage.backend.seal import SEAL_NAME, Seal, stored_seal
lazy from etcdpy.operations.salvage.pages import Pages


@dataclass(slots=True)
class Catalog:
    """One state of the file.

    Attributes:
        free_root: the root of the free list. It is known only if a meta page leads to the catalog.
        seal: None if it is damaged, or if an earlier release has written the state.
        position: the index of the last applied entry, if it is known.
        is_outdated: whether a newer state is lost, and the log cannot replace it.
    """

    rows: dict[bytes, bytes]
    txn_id: int = 0
    free_root: int | None = None
    seal: Seal | None = None
    position: int | None = None
    is_outdated: bool = False

    def table(self, name: bytes) -> tuple[int, int] | None:
        """Return the root and the number of rows of a table."""
        descriptor = self.rows.get(name, b"")
        if len(descriptor) != TABLE.size:
            return None
        *_, rows, root = TABLE.unpack(descriptor)
        return root, rows


def choose_catalog(pages: Pages, log: Log) -> Catalog:
    """Return the best state. Its list of tables is empty if the file has none."""
    metas = [meta for number in (0, 1) if (meta := Meta(pages.page(number))).magic == MAGIC]
    catalogs = [
        _examine(Catalog(rows, meta.txn_id, meta.free_root), pages, log)
        for meta in metas
        if (rows := _catalog_rows(pages, meta.main_root))
    ]
    is_pair = len(catalogs) == 2 and abs(catalogs[0].txn_id - catalogs[1].txn_id) == 1
    if not is_pair or (catalogs[0].seal is None) != (catalogs[1].seal is None):
        catalogs += _search(pages, log)
    if not catalogs:
        return Catalog({}, is_outdated=True)
    catalogs.sort(
        key=lambda catalog: (catalog.txn_id, catalog.seal is not None, catalog.free_root is not None),
        reverse=True,
    )
    # If the ids are consecutive, neither is damaged. Otherwise only the seals can be trusted.
    ids = [meta.txn_id for meta in metas]
    newest = max(ids) if len(ids) == 1 or (ids and max(ids) - min(ids) == 1) else 0
    for catalog in catalogs:
        is_newest = catalog is catalogs[0] and catalog.txn_id >= newest
        # A catalog with an old seal may itself be an old page.
        is_suspect = catalog.seal is None and any(_supersedes(other, catalog) for other in catalogs)
        if catalog.position is None or is_suspect:
            continue
        if is_newest or (catalog.position and log.covers(catalog.position, log.last_index)):
            return catalog
    catalogs[0].is_outdated = catalogs[0].txn_id < newest
    return catalogs[0]


def _supersedes(other: Catalog, unsealed: Catalog) -> bool:
    """Return whether a sealed catalog is newer than the seal that another one has, or has lost."""
    stored = stored_seal(unsealed.rows)
    return other.seal is not None and (stored is None or stored.txn_id < other.seal.txn_id)


def _catalog_rows(pages: Pages, root: int) -> dict[bytes, bytes]:
    """Return the rows of a catalog, which fit into one leaf, or nothing if the page is not one."""
    rows = {node.key: node.value for node in pages.leaf(root)}
    tables = [name for name in TABLE_NAMES if len(rows.get(name, b"")) == TABLE.size]
    return rows if 2 * len(tables) > len(TABLE_NAMES) else {}


def _search(pages: Pages, log: Log) -> list[Catalog]:
    """Return the catalogs anywhere in the file whose seal confirms their `meta` table."""
    found = []
    for number in range(2, pages.count):
        if SEAL_NAME in pages.page(number) and (rows := _catalog_rows(pages, number)):
            catalog = _examine(Catalog(rows), pages, log)
            if catalog.seal is not None and catalog.position:
                found.append(catalog)
    return found


def _examine(catalog: Catalog, pages: Pages, log: Log) -> Catalog:
    """Set the seal and the position of a catalog, as far as they can be trusted."""
    root, count = catalog.table(NAMES[Bucket.META]) or (0, -1)
    meta = {node.key: node.value for node in pages.leaf(root)}
    seal = stored_seal(catalog.rows)
    # Nearly every transaction changes `meta`, so its digest identifies the state if the id is lost.
    is_confirmed = seal is not None and seal.digests[Bucket.META] == digest_of(meta.items())
    if seal is not None and (is_confirmed or seal.txn_id == catalog.txn_id):
        catalog.seal = seal
        if catalog.txn_id != seal.txn_id + 1:  # an earlier release may have opened the file since
            catalog.txn_id = seal.txn_id
        else:
            catalog.seal = None
    index, term = (int.from_bytes(meta.get(name, b"")) for name in (CONSISTENT_INDEX, TERM))
    is_plausible = (
        len(meta) == count
        and all(fits(Bucket.META, key, value) for key, value in meta.items())
        and index <= LAST
        and (log.term_at(index) == term or index in (0, log.snapshot_index) or not log.exists)
    )
    if is_confirmed or (catalog.seal is None and is_plausible):
        catalog.position = index
    return catalog
