"""Fills the plan of `cp` or `mv`, or of their undo. A *name* is what follows the prefix in a key."""

import heapq
from collections.abc import Iterator
from contextlib import suppress
from functools import cache, partial
from itertools import groupby
from operator import itemgetter
from typing import Final

from etcdpy.client.errors import CompactedError, PermissionDenied
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.tools.changes.plan import Change, KeyState, WriteKind
from etcdpy.tools.history.keys import History, Selection, content
from etcdpy.tools.kube.ownership import KubernetesKeys
from etcdpy.tools.transfer.plan import Transfer, TransferPlan, plan_write
from etcdpy.tools.transfer.writer import has_lease_ended
lazy from etcdpy.tools.changes.revisions import RunRevisions
lazy from etcdpy.tools.client import ClusterClient

# Maximum number of destination keys, the newest first, that `was_moved` examines. Each costs up to two reads.
EXAMINED_KEYS_MAX: Final = 100


def plan_transfer(
    client: ClusterClient, plan: TransferPlan, baseline: int, *, overwrites: bool, spares_locks: bool
) -> None:
    """Plan a write for each source key at the baseline. Raises CommandError or EtcdError."""
    transfer = plan.transfer
    kubernetes = KubernetesKeys(client)
    states = [(transfer.source, baseline), (transfer.destination, baseline)]
    for name, (source, existing) in _by_name(client, states):
        if source is None:
            plan.bystanders += 1
            continue
        key = transfer.destination.key + name
        for pair in (source, existing, KeyValue(key=key, value=source.value)):
            if pair is not None:
                kubernetes.refuse(pair)
        if content(existing) == content(source):
            state = KeyState.PENDING if transfer.is_move else KeyState.RESTORED
        elif existing is None:
            state = KeyState.PENDING
        else:
            is_newer = 0 < transfer.unchanged_since < existing.mod_revision
            state = KeyState.PENDING if overwrites and not is_newer else KeyState.KEPT
        # etcd does not mark locks, so any key with a lease can be one. If a lock is moved, the next client
        # gets it while the first still relies on it. If it is copied, its holder never releases the copy.
        if state is KeyState.PENDING and spares_locks and (source.lease or (existing and existing.lease)):
            state = KeyState.LOCK
        deletion = plan_write(source.key, None, source) if transfer.is_move else None
        plan.add_write(plan_write(key, source, existing), deletion, state, existing.lease if existing else 0)


def was_moved(client: ClusterClient, transfer: Transfer, baseline: int) -> bool:
    """Return whether one revision has written a destination key and deleted its source. Raises EtcdError."""
    history = History(client, transfer.destination)
    pairs = history.pairs(baseline, keys_only=True)
    with suppress(CompactedError):
        for revision, key in heapq.nlargest(
            EXAMINED_KEYS_MAX, ((pair.mod_revision, pair.key) for pair in pairs)
        ):
            source = transfer.source.key + key.removeprefix(transfer.destination.key)
            if history.pair(source, revision - 1) and not history.pair(source, revision):
                return True
    return False


def plan_undo(client: ClusterClient, plan: TransferPlan, run: RunRevisions, baseline: int) -> None:
    """Plan the writes that undo a run. Keys that have changed again are conflicts. Raises EtcdError."""
    transfer = plan.transfer
    history = History(client, transfer.destination)
    has_ended = cache(partial(has_lease_ended, client))
    kubernetes = KubernetesKeys(client)
    states = [(transfer.source, run.before), (transfer.source, baseline)]
    states += [(transfer.destination, revision) for revision in (run.before, run.last, baseline)]
    for name, (source, source_now, replaced, latest, now) in _by_name(client, states):
        written = latest if source is None else _skip_later_versions(history, latest, run)
        if written is None or written.mod_revision not in run:
            continue
        for pair in filter(None, (source, written)):
            kubernetes.refuse(pair)
        # Without the run, a replaced key would have expired with its lease.
        target = None if replaced is None or (replaced.lease and has_ended(replaced.lease)) else replaced
        restoration = plan_write(written.key, target, now)
        is_restored = content(now) == content(target)
        if not transfer.is_move:
            state = _undo_state(is_restored, now is not None and now.mod_revision == written.mod_revision)
            # If the user gave a wrong revision, this is another client's write. Its value then differs from
            # the source's, so keep it.
            if state is KeyState.PENDING and (source_now is None or content(written) != content(source)):
                state = KeyState.KEPT
            elif state is KeyState.MODIFIED:
                plan.note_conflict(written.key, (target, now))
            # If the source is deleted after the preview, the copy is the only one. So require it unchanged.
            source_key = transfer.source.key + name
            source_revision = 0 if source_now is None else source_now.mod_revision
            plan.add_write(restoration, Change(0, source_key, WriteKind.NONE, source_revision, 0, b""), state)
            continue
        if source is None or source_now == source or content(written) != content(source):
            continue  # this write was no move
        # Compare content and not revisions, because undoing a later move gives the key a new revision. That
        # is safe, because the value is moved back and not deleted.
        is_intact = content(now) == content(written)
        if is_restored and source.lease and has_ended(source.lease):
            state = KeyState.LEASED
        else:
            is_back = content(source_now) == content(source)
            state = _undo_state(is_restored and is_back, is_intact and source_now is None)
        if state is KeyState.MODIFIED:
            plan.note_conflict(source.key if is_intact else written.key, (source, source_now), (target, now))
        plan.add_write(plan_write(source.key, source, None), restoration, state)


def _skip_later_versions(history: History, pair: KeyValue | None, run: RunRevisions) -> KeyValue | None:
    """Return a key's version from the run or before it, skipping other clients' later writes."""
    while pair is not None and pair.mod_revision > run.before and pair.mod_revision not in run:
        pair = history.pair(pair.key, pair.mod_revision - 1)
    return pair


def _undo_state(is_undone: bool, is_intact: bool) -> KeyState:
    if is_undone:
        return KeyState.RESTORED
    return KeyState.PENDING if is_intact else KeyState.MODIFIED


def _by_name(
    client: ClusterClient, states: list[tuple[Selection, int]]
) -> Iterator[tuple[bytes, list[KeyValue | None]]]:
    """Read selections at their revisions. Yield each name in order, with its pair or None from each state."""

    def read(position: int, selection: Selection, revision: int) -> Iterator[tuple[bytes, int, KeyValue]]:
        try:
            for pair in History(client, selection).pairs(revision):
                yield pair.key.removeprefix(selection.key), position, pair
        except PermissionDenied:
            raise CommandError(f"permission denied: this user may not read {selection.label}") from None

    rows = heapq.merge(*(read(position, *state) for position, state in enumerate(states)))
    for name, group in groupby(rows, itemgetter(0)):
        pairs = {position: pair for _, position, pair in group}
        yield name, [pairs.get(position) for position in range(len(states))]
