"""The three-way merge of `rollback --revert`, from the keys before some revisions, after them, and now.

Reverting some revisions must not discard what was written after them. So a key gets its old value back only
if it still has the value that those revisions left. The merge compares values and not revisions, because an
earlier undo gives a key a new revision, and would look like another client's write.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdpy.commands.ctl.changes.history import side_by_side
from etcdpy.commands.ctl.changes.plan import KeyState

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from etcdpy.commands.ctl.changes.plan import Plan
    from etcdpy.proto.kv_pb2 import KeyValue


def merge(
    plan: Plan, befores: Iterable[KeyValue], afters: Iterable[KeyValue], nows: Iterator[KeyValue]
) -> None:
    """Add the keys that the revisions have changed to the plan. Each state is sorted by key."""
    upcoming = next(nows, None)
    for key, before, after in side_by_side(befores, afters):
        old = content(before)
        new = content(after)
        if old == new:
            continue
        while upcoming is not None and upcoming.key < key:
            upcoming = next(nows, None)
        now = upcoming if upcoming is not None and upcoming.key == key else None
        # A key with a lease is never written. `add` reports it as leased if one of the two versions that it
        # gets has a lease, so it must get `now` in that case, even if the key was modified.
        if content(now) == new or (now is not None and now.lease):
            plan.add(key, before, now)
        else:
            plan.add(key, before, after, KeyState.RESTORED if content(now) == old else KeyState.MODIFIED)


def content(pair: KeyValue | None) -> tuple[bytes, int] | None:
    """Return a key's value and lease, or None if the key does not exist."""
    return None if pair is None else (pair.value, pair.lease)
