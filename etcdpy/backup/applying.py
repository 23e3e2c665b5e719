"""Applies archived entries to a state without a member: no raft, no timers and no clock.

So a lease ends only where the log says that it has ended, however long the replay takes. Everything else is
the member's own code, and a request that the members have refused is refused again.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from google.protobuf.message import DecodeError

from etcdpy.auth.tokens import NoTokens
from etcdpy.cluster.member import MalformedMember
from etcdpy.cluster.membership import MembershipError
from etcdpy.config.settings import Config
from etcdpy.raft import codec as raft_codec
from etcdpy.server.apply.requests import decode_entry
from etcdpy.server.errors import UnreadableEntry
from etcdpy.server.platform import DEFAULT_LIMITS, Limits
from etcdpy.server.scheduler import Scheduler
from etcdpy.server.startup.bootstrap import build_state
from etcdpy.v2.extension import V2Extension

if TYPE_CHECKING:
    from collections.abc import Iterable

    from etcdpy.auth import Tokens
    from etcdpy.backend import Backend
    from etcdpy.raft.messages import Entry
    from etcdpy.server.extension import Extension
    from etcdpy.server.state import State

__all__ = ["NO_LIMIT", "apply_entries", "finish_compactions", "offline_state"]

NO_LIMIT: Final = sys.maxsize
# Changes are flushed after so many operations, or after entries of this size. That bounds the memory:
# in a large store nearly each random write changes another page, which LMDB keeps until the flush ends.
BATCH_OPERATIONS_MAX: Final = 24_000
BATCH_BYTES_MAX: Final = 16 << 20


@dataclass(slots=True)
class _OfflinePlatform:
    """A `StatePlatform` that creates no tokens and runs no jobs."""

    tokens: Tokens = field(default_factory=NoTokens)
    scheduler: Scheduler = field(default_factory=lambda: Scheduler(lambda _: None))
    limits: Limits = DEFAULT_LIMITS
    extension: type[Extension] = V2Extension


def offline_state(backend: Backend, lease_ttl_min_s: int) -> State:
    """Return the state on top of a backend that has no committer thread, for `apply_entries`."""
    # The members' limits are not in the archive. A quota does not change what an entry does.
    # With an election timeout of one heartbeat, that is also the minimum TTL.
    interval_ms = 1000 * max(lease_ttl_min_s, 1)
    config = Config(
        quota_backend_bytes=-1,
        max_learners=NO_LIMIT,
        heartbeat_interval_ms=interval_ms,
        election_timeout_ms=interval_ms,
    )
    state = build_state(config, backend, _OfflinePlatform())
    # Only members compare the hashes of compactions. For them, each removed record would be read first.
    hashes = state.store.compactor.hashes
    hashes.digests_max = NO_LIMIT
    hashes.drop_digests(NO_LIMIT)
    return state


def apply_entries(
    state: State, entries: Iterable[Entry], *, index_max: int = NO_LIMIT, revision_max: int = NO_LIMIT
) -> None:
    """Apply the entries after `state.backend.consistent_index`, which follows them. Finish compactions, too.

    Args:
        entries: consecutive entries. Those that the state contains already are skipped.
        index_max: the last entry to apply.
        revision_max: stop as soon as the store has this revision.

    Raises:
        UnreadableEntry: this release cannot decode an entry.
        BackendError: the database cannot be written.
    """
    backend, store = state.backend, state.store
    index, term = backend.consistent_index, backend.consistent_term
    unflushed_bytes = 0
    finish_compactions(state)
    for entry in entries:
        if entry.index <= index:
            continue
        if index >= index_max or store.revision >= revision_max:
            break
        assert entry.index == index + 1, f"applying {entry.index} after {index}"
        if entry.type:  # NORMAL is 0
            with suppress(MembershipError, MalformedMember):  # the members have refused it, too
                state.membership.apply(raft_codec.decode_conf_change(entry.data))
        elif entry.data:
            _apply_request(state, entry)
        index, term = entry.index, entry.term
        if store.compactor.is_pending:
            finish_compactions(state)
        unflushed_bytes += len(entry.data)
        if unflushed_bytes > BATCH_BYTES_MAX or (not index % 64 and _is_batch_full(backend)):
            backend.flush_sync()
            unflushed_bytes = 0
    backend.set_consistent(index, term)
    backend.flush_sync()


def finish_compactions(state: State) -> None:
    """Remove the records of compacted revisions."""
    while state.store.compactor.step():
        if _is_batch_full(state.backend):
            state.backend.flush_sync()


def _apply_request(state: State, entry: Entry) -> None:
    try:
        decoded = decode_entry(entry.data)
    except DecodeError as error:
        raise UnreadableEntry(entry.index, entry.term, error) from error
    if decoded is None:
        return
    kind, request, info = decoded
    if state.applier.apply(kind, request, info, entry.index, False, NO_LIMIT) is None:
        _finish_large_entry(state)


def _finish_large_entry(state: State) -> None:
    """Apply the staged writes of an entry, such as the deletion of all keys.

    A member keeps them in memory, because a crash must not leave a part of an entry. The database of a replay
    is not used after a crash, so they are flushed like all others.
    """
    applier, backend = state.applier, state.backend
    assert applier.needs_flush, "without a limit of rows, an entry pauses only to stage its writes"
    backend.flush_sync()
    while applier.resume(state.store.rows_max) is None:
        backend.switch_view()
        if _is_batch_full(backend):
            backend.flush_sync()
        backend.switch_view()


def _is_batch_full(backend: Backend) -> bool:
    return backend.open_operations > BATCH_OPERATIONS_MAX
