"""Offline commands keep the writes that only a killed member's log has, or say that they cannot."""

import pytest

from etcdpy.operations.offline.conversion import UNCOMMITTED, _commit_if_only_voter
from etcdpy.operations.offline.data_directory import resolve_layout
from etcdpy.operations.offline.stopped_member import StoppedMember, read_member
from etcdpy.operations.offline.unflushed import UNCHECKED, UNFLUSHED
from etcdpy.proto import raft_pb2
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.raft.messages import HardState
from etcdpy.server.member.member import Identity
from etcdpy.state.cluster import MemberRecord
from etcdpy.state.cluster.v2_format import ClusterState
from tests.support.client import Client
from tests.support.programs import candidate_kind
from tests.support.server import Server

pytestmark = pytest.mark.land


@pytest.mark.release
def test_the_database_of_a_killed_member_is_not_restored_until_a_start_has_completed_it(utl, tmp_path):
    server = Server(candidate_kind("etcdpy"), tmp_path / "server", ["--backend-batch-interval=1h"])
    path = server.data_directory / "member/snap/db"

    def warnings(target, restore_code):
        restore = ("snapshot", "restore", "--skip-hash-check", "--bump-revision=0", f"--data-dir={target}")
        results = [utl.run(*command, path) for command in (("hashkv",), ("snapshot", "status"), restore)]
        assert [result.code for result in results] == [0, 0, restore_code]
        return [result.errors.count(UNFLUSHED) for result in results]

    with server, Client(server.endpoint) as client:
        client.call(pb.HashRequest())  # flushes the database
        client.put(b"key", b"only in the log")
        server.kill()
    assert warnings("first", 1) == [1, 1, 1]
    for source in (path, server.data_directory / "member/wal/../snap/db"):
        result = utl.run("recover", source, "--skip-hash-check", "--data-dir=recovered")
        assert (result.code, UNFLUSHED in result.output + result.errors) == (1, True)
    with server:
        server.stop()
    assert warnings("second", 0) == [0, 0, 0]

    for segment in (server.data_directory / "member/wal").glob("*.wal"):
        segment.write_bytes(b"damaged" * 1000)
    restore = ("snapshot", "restore", "--skip-hash-check", "--data-dir=third")
    result = utl.run(*restore, path)
    assert (result.code, UNCHECKED in result.errors) == (1, True)
    assert utl.run(*restore, path.copy(tmp_path / "copy")).code == 0


def export_after_kill(utl, tmp_path, target, *last_requests):
    """Kill a single member after a put and further requests. Return the result of its export."""
    server = Server(candidate_kind("etcdpy"), tmp_path / "server", ["--backend-batch-interval=1h"])
    with server, Client(server.endpoint) as client:
        client.call(pb.HashRequest())  # flushes the database
        for request in (pb.PutRequest(key=b"key", value=b"only in the log"), *last_requests):
            client.call(request)
        server.kill()
    result = utl.run("export", f"--from={server.data_directory}", f"--data-dir={target}")
    assert result.code == 0, result.errors
    return result


def test_export_marks_the_last_write_of_the_only_voter_as_committed(utl, tmp_path):
    assert UNCOMMITTED not in export_after_kill(utl, tmp_path, "exported").errors
    exported = read_member(resolve_layout(str(tmp_path / "exported"), ""))
    assert any(b"only in the log" in entry.Data for entry in exported.entries)
    assert exported.hard_state.commit == exported.entries[-1].Index


@pytest.mark.release
def test_etcd_keeps_the_last_write_when_it_forces_a_new_cluster(utl, tmp_path, reference):
    server = Server(reference, tmp_path / "etcd", ["--force-new-cluster"])
    export_after_kill(utl, tmp_path, server.data_directory)
    with server, Client(server.endpoint) as client:
        assert [one.value for one in client.range(b"key").kvs] == [b"only in the log"]


def test_export_warns_of_entries_that_it_cannot_mark_as_committed(utl, tmp_path, monkeypatch):
    def read_with_one_more_entry(layout):
        member = read_member(layout)
        last = member.entries[-1]
        member.entries.append(raft_pb2.Entry(Index=last.Index + 1, Term=last.Term, Data=b"request"))
        return member

    monkeypatch.setattr("etcdpy.operations.offline.conversion.read_member", read_with_one_more_entry)
    add = pb.MemberAddRequest(peerURLs=["http://127.0.0.1:1"])
    assert UNCOMMITTED in export_after_kill(utl, tmp_path, "exported", add).errors


@pytest.mark.parametrize(
    ("is_learner_by_id", "change_index", "commit"),
    [
        ({1: False}, 0, 5),
        ({1: False, 2: True}, 0, 5),
        ({1: False}, 4, 3),
        ({1: False, 2: False}, 0, 2),
        ({1: True, 2: False}, 0, 2),
    ],
)
def test_entries_that_another_voter_may_overwrite_stay_uncommitted(is_learner_by_id, change_index, commit):
    entries = [raft_pb2.Entry(Index=index, Term=2) for index in range(1, 6)]
    if change_index:
        entries[change_index - 1].Type = raft_pb2.EntryConfChange
    member = StoppedMember(Identity(1, 9), None, HardState(2, 1, 2), entries)
    members = {id: MemberRecord(id, is_learner=is_learner) for id, is_learner in is_learner_by_id.items()}
    assert _commit_if_only_voter(member, 1, ClusterState(members)).hard_state.commit == commit


@pytest.mark.land
def test_the_database_of_a_killed_etcd_is_restored_with_a_warning(utl, tmp_path, reference):
    server = Server(reference, tmp_path / "server", ["--backend-batch-interval=1h"])
    restore = ("snapshot", "restore", "--skip-hash-check", server.data_directory / "member/snap/db")
    with server, Client(server.endpoint) as client:
        client.put(b"key", b"only in the log")
        server.kill()
    killed = utl.run(*restore, "--data-dir=killed")
    assert (killed.code, UNFLUSHED in killed.errors) == (0, True)
    server.start()
    server.stop()
    stopped = utl.run(*restore, "--data-dir=stopped")
    assert (stopped.code, UNFLUSHED in stopped.errors) == (0, False)
