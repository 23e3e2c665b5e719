"""Searches the file of `--from-snapshot`, which has the history since its last compaction."""

import sqlite3
from contextlib import closing
from functools import partial

from etcdpy.commands.ctl.changes.steps import error_text
from etcdpy.commands.ctl.from_snapshot import reading_snapshot
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.tools.history.changes import Findings
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.commands.ctl.kube.search import DeletionSearch
lazy from etcdpy.tools.history.keys import History


def search_snapshot(history: History[CommandClient], search: DeletionSearch) -> Findings:
    """Add the snapshot's steps to `search`. Raises CommandError."""

    def read_previous(key: bytes) -> KeyValue:
        row = newest.execute("SELECT pair FROM pairs WHERE key = ?", (key,)).fetchone()
        return KeyValue.FromString(row[0] if row else b"")

    # The snapshot is sorted by revision and cannot be searched by key, so `newest` keeps each key's last
    # value.
    try:
        with (
            reading_snapshot(history.client.options) as snapshot,
            closing(temporary_pairs("key UNIQUE, pair")) as newest,
        ):
            begins_after = max(snapshot.compacted, 1)
            last = begins_after
            for pair in snapshot.records():
                last = max(last, pair.mod_revision)
                if not history.selection.contains(pair.key):
                    continue
                if pair.mod_revision > begins_after:
                    search.add([search.find_step(pair, partial(read_previous, pair.key))])
                newest.execute("REPLACE INTO pairs VALUES (?, ?)", (pair.key, pair.SerializeToString()))
    except sqlite3.Error as error:
        raise CommandError(error_text(error, "")) from error
    return Findings(last, begins_after, notes=[f"The snapshot lacks the deletions after revision {last}."])


def temporary_pairs(columns: str) -> sqlite3.Connection:
    """Return a private temporary database with the table `pairs`."""
    database = sqlite3.connect("")
    # With the default page size, a typical object would leave half of its page empty.
    database.executescript("PRAGMA page_size = 16384; PRAGMA journal_mode = OFF")
    database.execute(f"CREATE TABLE pairs ({columns})")
    return database
