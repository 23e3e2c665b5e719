"""Reads the tables that have one digest instead of a checksum for each row, and corrects a flipped bit."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import chain
from typing import Final

from google_crc32c import extend

from etcdpy.operations.salvage.shapes import fits
from etcdpy.storage.backend import NAMES, Bucket
from etcdpy.storage.backend.checksums import digest_of, row_sum
lazy from etcdpy.operations.salvage.pages import Node
lazy from etcdpy.operations.salvage.report import SalvageReport
lazy from etcdpy.operations.salvage.tables import Tables

# Each bit that is tried matches by chance once in four billion, so larger tables are not corrected.
_CORRECTED_BYTES_MAX: Final = 128 << 10

Rows = dict[bytes, bytes]


@dataclass(slots=True)
class SmallTable:
    """The well-formed rows of a table.

    Attributes:
        digest: None if the database has no usable seal.
        is_intact: whether the rows match the digest or, without one, show no damage.
        lacks_pages: whether unreadable pages explain the damage, so that the rows are probably right.
    """

    rows: Rows
    digest: int | None
    is_intact: bool
    lacks_pages: bool = False

    def accept(self, rows: Rows) -> bool:
        """Replace the rows if these match the digest. Return whether they do."""
        if digest_of(rows.items()) != self.digest:
            return False
        self.rows = rows
        self.is_intact = True
        return True


def read_small_table(tables: Tables, bucket: Bucket, report: SalvageReport) -> SmallTable:
    """Return the rows that match the table's digest, or else those that are well-formed."""
    seal = tables.catalog.seal
    reached = list(tables.reached(bucket))
    adopted = list(tables.adopted(bucket))
    nodes = reached + adopted
    table = SmallTable({}, None if seal is None else seal.digests[bucket], False)
    for version in chain((reached, nodes, adopted, []), tables.spare(bucket)):
        if table.accept(_rows_of(version)):
            return table
    _, count = tables.catalog.table(NAMES[bucket]) or (0, -1)
    if table.digest is not None and len(nodes) == count:
        versions = _corrections([(node.key, node.value) for node in nodes], table.digest)
        corrections = [rows for rows in versions if sum(fits(bucket, *row) for row in rows.items()) == count]
        if len(corrections) == 1 and table.accept(corrections[0]):
            report.warn(f"one bit in the table {NAMES[bucket].decode()} was corrected by its digest")
            return table
    gaps = tables.gaps[bucket]
    table.is_intact = table.digest is None and not gaps
    table.lacks_pages = (
        not tables.is_mixed
        and len(nodes) < count
        and all(node.is_sound and node.key not in gaps for node in reached)
        and not adopted
    )
    if gaps and not tables.knows_free_pages:
        spare = [node for node in chain.from_iterable(tables.spare(bucket)) if node.key in gaps]
        nodes = spare + nodes
        table.lacks_pages &= not spare
    table.rows = _rows_of(node for node in nodes if fits(bucket, node.key, node.value))
    return table


def _rows_of(nodes: Iterable[Node]) -> Rows:
    return {node.key: node.value for node in nodes}


def _corrections(rows: list[tuple[bytes, bytes]], digest: int) -> Iterator[Rows]:
    """Yield each version of the rows that differs in one bit and has the digest."""
    sizes = [len(key) + len(value) for key, value in rows]
    if not rows or sum(sizes) > _CORRECTED_BYTES_MAX:
        return
    flips = _flips(max(sizes))
    difference = digest - digest_of(rows)
    for place, (key, value) in enumerate(rows):
        found = row_sum(key, value)
        distance, bit = flips.get(found ^ (found + difference), (0, 0))
        if 0 < distance <= sizes[place]:
            data = bytearray(key + value)
            data[-distance] ^= bit
            corrected = (bytes(data[: len(key)]), bytes(data[len(key) :]))
            yield dict([*rows[:place], corrected, *rows[place + 1 :]])


def _flips(size: int) -> dict[int, tuple[int, int]]:
    """Map the change of a CRC to the flipped bit that causes it: its byte from the end, and its mask.

    A CRC is linear, so the change does not depend on the other bits.
    """
    flips = {}
    for bit in (1 << shift for shift in range(8)):
        plain = extend(0, b"\0")
        flipped = extend(0, bytes((bit,)))
        for distance in range(1, size + 1):
            flips[plain ^ flipped] = (distance, bit)
            plain = extend(plain, b"\0")
            flipped = extend(flipped, b"\0")
    return flips
