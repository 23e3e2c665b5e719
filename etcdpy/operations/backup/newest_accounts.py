"""Finds the users and roles at the end of a timeline, so that a restore can list the changes it reverts.

Users and roles depend only on auth entries, so keys and leases are not replayed.
"""

from dataclasses import replace
from typing import Final

from etcdpy.operations.backup.applying import apply_entries, offline_state
from etcdpy.operations.backup.bases import temporary_backend, unpacked_base
from etcdpy.operations.backup.comparison import Accounts
from etcdpy.operations.backup.errors import DamagedError
from etcdpy.raft.messages import Entry, EntryType
from etcdpy.server.apply.requests import kind_of
from etcdpy.server.interfaces.errors import UnreadableEntry
from etcdpy.storage.backend import NAMES, Backend, Bucket
lazy from etcdpy.operations.backup.progress import ShowProgress
lazy from etcdpy.operations.backup.replay import Replay

BUCKETS: Final = (Bucket.AUTH, Bucket.AUTH_USERS, Bucket.AUTH_ROLES)


def newest_accounts(replay: Replay, progress: ShowProgress) -> Accounts:
    """Return the accounts at the last restorable moment of a replay's timeline.

    Raises:
        BackupError: a required file cannot be read.
    """
    replay = replace(replay, timeline=replay.timeline.with_exact_end())
    timeline = replay.timeline
    end = replay.timeline.newest()
    if end is None or end.index <= replay.index:
        return Accounts.of(replay.state)
    header = timeline.log.last_header()
    if header is not None and header.last_index == end.index and header.accounts_index is not None:
        last_index = header.accounts_index
    else:
        last_index = max([replay.index, *(span.last.index for span in timeline.spans())])
    if last_index <= replay.index:
        return Accounts.of(replay.state)
    with temporary_backend(replay.directory / "accounts.db") as backend:
        _copy_latest(replay, backend, progress)
        state = offline_state(backend, 1)
        first_index = backend.consistent_index
        last_index = max(last_index, first_index)
        with progress("Comparing users", last_index - first_index, in_bytes=False) as shown:
            for header, entries in timeline.log.entries(first_index, last_index):
                try:
                    apply_entries(state, map(_emptied_unless_auth, entries))
                except UnreadableEntry as error:
                    raise DamagedError(header.name, "has an entry that this release cannot read") from error
                shown.advance(len(entries))
        return Accounts.of(state)


def _copy_latest(replay: Replay, backend: Backend, progress: ShowProgress) -> None:
    """Copy the accounts from the replay or from the newest base, whichever is later."""
    base = replay.timeline.bases[-1]
    if base.index > replay.index:
        with (
            unpacked_base(replay.timeline.archive, base, replay.directory, progress) as file,
            file.open() as reader,
        ):
            stored = [bucket for bucket in BUCKETS if NAMES[bucket] in reader.buckets()]
            rows = [(bucket, *row) for bucket in stored for row in reader.items(NAMES[bucket])]
    else:
        rows = [(bucket, *row) for bucket in BUCKETS for row in replay.state.backend.items(bucket)]
    for bucket, key, value in rows:
        backend.put(bucket, key, value)
    backend.set_consistent(max(base.index, replay.index), 1)


def _emptied_unless_auth(entry: Entry) -> Entry:
    kind = "other" if entry.type else kind_of(entry.data)  # empty for an unusual encoding
    return (
        entry
        if not kind or kind.startswith("auth_")
        else Entry(entry.term, entry.index, EntryType.NORMAL, b"")
    )
