"""Small archives with made-up entries, for tests of the files and the catalog. They cannot be replayed.

Entry N gives revision N and is applied at second N.
"""

import hashlib
import json
from pathlib import Path

from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.catalog import TimelineCatalog
from etcdpy.operations.backup.directory_store import DirectoryStore
from etcdpy.operations.backup.format import BaseState, Mark, Timeline
from etcdpy.operations.backup.location import parse_url
from etcdpy.operations.backup.retention import Retention
from etcdpy.raft.messages import Entry
from tests.simulation.memory_store import MemoryStore
from tests.support.backups import write_base

SECOND = 10**9
TIMELINE_ID = "00000000000000aa"


class History:
    """Writes one timeline. `start` has fields of its `Timeline`."""

    def __init__(self, store=None, timeline_id=TIMELINE_ID, *, salt=b"value", start=None, **keys):
        self.store = MemoryStore() if store is None else store
        if isinstance(self.store, DirectoryStore):
            Path(parse_url(self.store.url).path).mkdir(0o700, parents=True, exist_ok=True)
        self.archive = Archive(self.store, **keys)
        self.id = timeline_id
        usual = {"cluster_id": 0xC1, "created_ns": 0, "reason": "first start"}
        self.timeline = Timeline(id=timeline_id, **usual | (start or {}))
        self.archive.create_timeline(self.timeline)
        self._salt = salt
        self._by_end = {}

    def entries(self, first, last):
        return [Entry(2, index, data=b"%b %d" % (self._salt, index)) for index in range(first, last + 1)]

    def segment(self, first, last, marks=None):
        header = self.archive.write_segment(
            self.id,
            self.entries(first, last),
            revision_before=first - 1,
            marks=marks or [Mark(index, index, index * SECOND) for index in range(first, last + 1)],
            previous=self._by_end.get(first - 1),
            release="1.0",
            lease_ttl_min_s=2,
        )
        self._by_end[header.last_index] = header
        return header

    def log(self, first, last, step=10):
        return [self.segment(one, min(one + step - 1, last)) for one in range(first, last + 1, step)]

    def base(self, index, gap=None, content=None, v2_data=b""):
        pieces = content or [b"snapshot %b %d" % (self._salt, index)]
        return write_base(self.archive, self.timeline, base_state(index, gap), pieces, v2_data)

    def catalog(self):
        return TimelineCatalog(self.archive, self.id)


def base_state(index, gap=None):
    return BaseState(
        index=index, term=2, revision=index, time_ns=index * SECOND, release="1.0", lease_ttl_min_s=2, gap=gap
    )


def back_to(second):
    """Return a retention that begins at this second."""
    return Retention(1000 * SECOND, (1000 - second) * SECOND, 1000 * SECOND)


def read_moment(catalog, **moment):
    """Read all files of a moment. Return the index of its base and the entries behind it."""
    choice = catalog.choose(**moment)
    catalog.archive.read_base(choice.base, lambda _: None)
    batches = catalog.log.entries(choice.base.index, choice.last_index)
    return choice.base.index, [entry for _, entries in batches for entry in entries]


def newest(history):
    """Read the newest state, check its entries, and return its index."""
    base, entries = read_moment(history.catalog())
    assert entries == history.entries(base + 1, base + len(entries))
    return base + len(entries)


def ranges(catalog):
    return [(span.first.revision, span.last.revision) for span in catalog.spans()]


def with_checksum(fields):
    fields = {name: value for name, value in fields.items() if name != "checksum"}
    canonical = json.dumps(fields, sort_keys=True, separators=(",", ":"))
    return fields | {"checksum": hashlib.sha256(canonical.encode()).hexdigest()}
