"""The three-way merge of `rollback --revert`, from the keys before some revisions, after them, and now.

Reverting some revisions must not discard what was written after them. So a key gets its old value back only
if it still has the value that those revisions left. The merge compares values and not revisions, because an
earlier undo gives a key a new revision, and would look like another client's write.
"""

from collections.abc import Iterable, Iterator

from etcdpy.tools.changes.plan import KeyState, Plan
from etcdpy.tools.history.keys import Cursor, content, side_by_side
lazy from etcdpy.proto.kv_pb2 import KeyValue


def merge(
    plan: Plan, befores: Iterable[KeyValue], afters: Iterable[KeyValue], nows: Iterator[KeyValue]
) -> None:
    """Add the keys that the revisions have changed to the plan. Each state is sorted by key."""
    current = Cursor(nows)
    for key, before, after in side_by_side(befores, afters):
        merge_key(plan, key, before, after, current.find(key))


def merge_key(
    plan: Plan, key: bytes, before: KeyValue | None, after: KeyValue | None, now: KeyValue | None
) -> None:
    """Add one key to the plan, if the revisions have changed it."""
    old = content(before)
    new = content(after)
    if old == new:
        return
    # A key with a lease is never written: `plan.add` reports it as leased if either version passed has a
    # lease. A key that already has its old state should not be reported so, and is skipped if it had a lease.
    # Any other key that has a lease now must be reported, so `now` is passed for it.
    if content(now) == old:
        if not any(pair.lease for pair in (before, after) if pair is not None):
            plan.add(key, before, after, KeyState.RESTORED)
    elif content(now) == new or (now is not None and now.lease):
        plan.add(key, before, now)
    else:
        plan.add(key, before, after, KeyState.MODIFIED)
