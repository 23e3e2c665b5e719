"""Finds what the spans of `--revert=17-20,23` have changed, without the writes between them.

Comparing all keys before and after each span would read the prefix twice for each one, and a busy prefix
gives a large run hundreds of spans. So one watch lists the revisions at which each key was written.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from itertools import groupby
from operator import itemgetter

from etcdpy.operations.invocation.errors import CommandError
from etcdpy.tools.changes.plan import KeyState, Plan
from etcdpy.tools.history.keys import Cursor, History
from etcdpy.tools.history.past_events import PastEvents
from etcdpy.tools.rollback.merge import merge_key
lazy from etcdpy.tools.changes.revisions import RunRevisions


def merge_own_writes(history: History, plan: Plan, run: RunRevisions, current: int) -> None:
    """Add the keys that the run has changed to the plan. Raises CommandError or EtcdError."""
    befores, afters, nows = (Cursor(history.pairs(revision)) for revision in (run.before, run.last, current))
    for key, revisions in _revisions_by_key(history, run):
        own = [revision for revision in revisions if revision in run]
        if not own:
            continue
        before = befores.find(key) if own[0] == revisions[0] else history.pair(key, own[0] - 1)
        after = afters.find(key) if own[-1] == revisions[-1] else history.pair(key, own[-1])
        if any(own[0] < revision < own[-1] and revision not in run for revision in revisions):
            plan.add(key, before, after, KeyState.MODIFIED)
        else:
            merge_key(plan, key, before, after, nows.find(key))


def _revisions_by_key(history: History, run: RunRevisions) -> Iterator[tuple[bytes, list[int]]]:
    """Yield each key that was written from the run's first revision to its last, in order."""
    request = history.selection.watch_request(run.before)
    past = PastEvents(history)
    with closing(sqlite3.connect("")) as database, closing(past.read([request], run.last)) as events:
        database.executescript("PRAGMA journal_mode = OFF; CREATE TABLE writes (key, revision)")
        rows = ((event.kv.key, event.kv.mod_revision) for event in events)
        database.executemany("INSERT INTO writes VALUES (?, ?)", rows)
        # Raises CompactedError if a compaction may have silently dropped deletions from the watch.
        history.count(run.before)
        (newest,) = database.execute("SELECT max(revision) FROM writes").fetchone()
        if not past.is_confirmed and newest != run.last:
            raise CommandError(
                f"the server has not confirmed that it has sent all writes up to revision {run.last}; "
                "raise --command-timeout, or revert one span at a time, the newest first"
            )
        writes = database.execute("SELECT key, revision FROM writes ORDER BY key, revision")
        for key, group in groupby(writes, itemgetter(0)):
            yield key, [revision for _, revision in group]
