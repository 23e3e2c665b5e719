"""Starts a member's history id from a log on a simulated disk, also after a crash."""

import random
from pathlib import Path
from types import SimpleNamespace

from etcdpy.config.logs.logger import Logger
from etcdpy.raft.codec import encode_entry
from etcdpy.raft.messages import Entry, EntryType
from etcdpy.server.member.history_id import HistoryId
from etcdpy.server.startup.bootstrap import Layout, _open_history_id

WAL = Path("/wal")
ADDED = Entry(1, 1, EntryType.CONF_CHANGE, b"a member")
ELECTED = Entry(2, 2)
FIRST, SECOND = Entry(2, 3, data=b"first"), Entry(2, 4, data=b"second")


def start(disk, snapshot_index=0):
    history_id = HistoryId(disk, WAL, Logger.silent(), snapshot_index)
    history_id.is_deriving = True
    return history_id


def recover(disk, snapshot, log, applied, rows=None, failure=None):
    """Open the history id as a start does. `snapshot` and `applied` are pairs of index and term.

    `rows` are those of the database's IDENTITY bucket. A stand-in has a `failure`.
    """
    voters = SimpleNamespace(voters=[1, 2, 3])
    head = snapshot and SimpleNamespace(
        metadata=SimpleNamespace(index=snapshot[0], term=snapshot[1], conf_state=voters)
    )
    recovered = SimpleNamespace(encoded=[encode_entry(entry) for entry in log])
    backend = SimpleNamespace(
        consistent_index=applied[0],
        consistent_term=applied[1],
        failure=failure,
        get=lambda _, key: (rows or {}).get(key),
    )
    return _open_history_id(Layout(Path("/"), WAL), disk, Logger.silent(), head, recovered, backend)


def after_crash(disk, snapshot_index=0):
    return start(disk.after_crash(random.Random(1)), snapshot_index)
