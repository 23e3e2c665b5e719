"""CompactHashCheck in a cluster of etcd and etcdpy, with the gate on at the leader only."""

import json
from dataclasses import replace
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.storage.backend import Backend, Bucket
from tests.support.client import Client
from tests.support.quorum import MixedCluster
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.programs import Kind

pytestmark = pytest.mark.release


GATE = ("--feature-gates=CompactHashCheck=true", "--compact-hash-check-time=100ms")
FAST_ELECTIONS = ("--heartbeat-interval=30", "--election-timeout=300")
OLD_VALUE = b"a value that is never replaced"


class CheckedCluster(MixedCluster):
    """A cluster whose first member compares the hashes of compactions while it is the leader."""

    def __init__(self, directory: Path, first: Kind, *others: Kind) -> None:
        super().__init__(
            directory, [replace(first, command=(*first.command, *GATE)), *others], FAST_ELECTIONS
        )

    def write_and_compact(self) -> int:
        """Replace and delete keys, and compact at a deletion. Return its revision."""
        with Client(self.members[0].endpoint) as client:
            for number in range(12):
                client.put(b"key-%d" % (number % 5), b"%d" % number)
                if number % 4 == 3:
                    revision = client.delete(b"key-%d" % (number % 5)).header.revision
            client.put(b"key-0", b"after the compaction")
            client.ask(pb.CompactionRequest(revision=revision, physical=True), pb.CompactionResponse)
        return revision

    def has_checked_all(self, revision: int) -> bool:
        lines = self.members[0].log_path.read_text().split("\n")[:-1]
        checks = [json.loads(line) for line in lines if "successfully checked hash on whole cluster" in line]
        return any(one["revision"] == revision and one["number-of-peers-checked"] == 2 for one in checks)

    def alarmed(self) -> list[int]:
        with Client(self.members[0].endpoint) as client:
            return [alarm.memberID for alarm in client.ask(pb.AlarmRequest(), pb.AlarmResponse).alarms]


@pytest.mark.parametrize("is_leader_etcd", [True, False])
def test_the_check_compares_all_members_and_finds_a_changed_value(
    tmp_path: Path, reference: Kind, candidate: Kind, is_leader_etcd: bool
) -> None:
    kinds = [reference, candidate, candidate] if is_leader_etcd else [candidate, reference, candidate]
    with CheckedCluster(tmp_path, *kinds) as cluster:
        leader, _, changed = cluster.members

        def leads_and(condition) -> bool:
            cluster.move_leader(leader)
            return condition()

        with Client(leader.endpoint) as client:
            client.put(b"old", OLD_VALUE)
        revisions = [cluster.write_and_compact() for _ in range(3)]
        eventually(lambda: leads_and(lambda: cluster.has_checked_all(revisions[-1])))
        assert cluster.alarmed() == []
        # The hashes of the compactions before are computed only now.
        assert [len(cluster.hashes(revision)) for revision in revisions] == [1, 1, 1]

        changed_id = cluster.id_of(changed)
        cluster.stop_member(changed)
        database = tmp_path / changed.name / "member" / "snap" / "db"
        # With a matching checksum, or the member would notice the change itself and be repaired.
        backend = Backend.open(database)
        [(record, data)] = [row for row in backend.items(Bucket.KEY) if OLD_VALUE in row[1]]
        backend.put(Bucket.KEY, record, data.replace(OLD_VALUE, OLD_VALUE.upper()))
        backend.close()
        cluster.start_member(changed)
        cluster.write_and_compact()
        eventually(lambda: leads_and(cluster.alarmed))
        assert cluster.alarmed() == [changed_id]
