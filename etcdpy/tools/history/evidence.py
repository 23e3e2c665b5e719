"""Verifies that a timeline in a backup archive belongs to the running cluster.

The cluster id is not enough: a cluster that is restored or bootstrapped again with the same flags gets the
same id, but its revisions refer to different writes. So `operations.past` compares the Raft index too,
and this module compares the keys.

That includes keys outside the selection. If the user may not read those, the audit log has a refusal, and the
command continues.
"""

from contextlib import suppress
from itertools import islice
from typing import Final

from etcdpy.client.errors import CompactedError, PermissionDenied
from etcdpy.operations.backup.store_reader import StoreReader
from etcdpy.operations.past import OtherHistory
from etcdpy.state.usage.labels import key_label
from etcdpy.tools.history.keys import History, Selection, side_by_side
lazy from etcdpy.proto.kv_pb2 import KeyValue
lazy from etcdpy.state.mvcc import Store
lazy from etcdpy.tools.range_pages import Read

# Besides the selected keys, a sample from the start of the keyspace is compared. These limit its size.
SAMPLE_KEYS: Final = 10_000
SAMPLE_BYTES: Final = 32 << 20
ALL_KEYS: Final = Selection(b"", is_prefix=True)


def check_keys(history: History, store: Store, keys_max: int | None = None) -> bool:
    """Compare the keys of a replayed store with the cluster. Return whether they confirm a match.

    Args:
        keys_max: how many of the selected keys to compare; by default all.

    Raises:
        OtherHistory, EtcdError
    """
    read = StoreReader(store).read
    revision = store.revision
    try:
        if history.has(revision):
            _compare_all(history, read, revision, revision, keys_max)
            return True
    except CompactedError:
        pass
    return _compare_all(history, read, revision, history.header().revision, keys_max)


def check_selected_keys(history: History, saved: History, revision: int) -> bool:
    """Like `check_keys`, for a copy that has only the selected keys, and may be ahead of the cluster."""
    current = history.header().revision
    later = revision if revision <= current and history.has(revision) else current
    pairs = side_by_side(saved.pairs(revision), history.pairs(later))
    return sum(_compare(key, old, live, revision, later) for key, old, live in pairs) > 0


def _compare_all(history: History, read: Read, revision: int, later: int, keys_max: int | None) -> bool:
    """Compare the archive at `revision` with the cluster at `later`. Return whether any key matches."""
    is_confirmed = False
    selected = side_by_side(history.selection.read(read), history.pairs(later))
    for key, archived, live in islice(selected, keys_max):
        is_confirmed |= _compare(key, archived, live, revision, later)
    if history.selection == ALL_KEYS:
        return is_confirmed
    with suppress(PermissionDenied):
        sample = side_by_side(ALL_KEYS.read(read), History(history.client, ALL_KEYS).pairs(later))
        size = 0
        for key, archived, live in islice(sample, SAMPLE_KEYS):
            is_confirmed |= _compare(key, archived, live, revision, later)
            size += 0 if live is None else live.ByteSize()
            if size > SAMPLE_BYTES:
                break
    return is_confirmed


def _compare(key: bytes, archived: KeyValue | None, live: KeyValue | None, revision: int, later: int) -> bool:
    """Check that a key's live state at `later` is consistent with its archived state at `revision`.

    Return True if it is, and False if the live state is inconclusive. Raise OtherHistory if the two conflict.
    """
    if later == revision or (live is not None and live.mod_revision <= revision):
        is_possible = archived == live
    elif live is not None and live.create_revision <= revision:
        is_possible = (
            archived is not None
            and archived.create_revision == live.create_revision
            and archived.version < live.version
        )
    else:
        return False
    if not is_possible:
        raise OtherHistory(
            f"at revision {revision}, the cluster had a different state of the key {key_label(key)}"
        )
    return True
