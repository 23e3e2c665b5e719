"""A stopped member as a source of `etcdpyutl recover`, and the facts that the command finds in it."""

import os
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from etcdpy.operations.offline.data_directory import resolve_layout
from etcdpy.operations.offline.stopped_member import read_member
from etcdpy.operations.recover import recovery
from etcdpy.proto import raft_pb2
from etcdpy.raft import codec
from etcdpy.raft.messages import HardState
from etcdpy.server.disk.log_writer import snapshot_record
from etcdpy.server.member.stored_id import encode_id
from etcdpy.storage import wal
from tests.commands.utl import salvaging
from tests.commands.utl.salvaging import copy, put, segment

HISTORY_ID = 0x77


def shrink_log(data):
    os.truncate(segment(data), 1 << 16)  # reading the preallocated end takes most of a test's time


@pytest.fixture(scope="module")
def stopped(tmp_path_factory):
    """A member at revision 3, and a copy from before its first write."""
    directory = tmp_path_factory.mktemp("stopped")
    data = directory / "data"
    salvaging.serve(data)
    shrink_log(data)
    unused = copy(data, directory / "unused")
    salvaging.apply(data, [put(b"a", b"first value"), put(b"b", b"second value")])
    shrink_log(data)
    (data / "member/wal/history").write_bytes(encode_id(HISTORY_ID))
    member = read_member(resolve_layout(str(data), ""))
    return SimpleNamespace(data=data, unused=unused, identity=member.identity, last=member.entries[-1])


@pytest.fixture
def data(stopped, utl):
    return copy(stopped.data, utl.directory / "data")


def add_raft_snapshot(layout, last):
    stored = raft_pb2.Snapshot(
        metadata={"index": last.Index, "term": last.Term, "conf_state": {"voters": [1]}}
    )
    wal.SnapshotFiles(layout.snap_dir).save(stored)
    log, _ = wal.Log.open(layout.wal_dir, wal.SnapshotRecord())
    log.append_snapshot_record(snapshot_record(stored))
    log.append([], codec.encode_hard_state(HardState(last.Term, 0, last.Index)), sync=True)
    log.close()
    shrink_log(layout.data_dir)


def decided_facts(utl, *words):
    """Return the first source's facts in the last decision of a run."""
    with patch.object(recovery, "decide", wraps=recovery.decide) as decide:
        done = utl.run("recover", *words)
    assert decide.called, done.errors
    return decide.call_args.args[0][0]


def facts_of(utl, *words):
    return decided_facts(utl, *words, "--dry-run")
