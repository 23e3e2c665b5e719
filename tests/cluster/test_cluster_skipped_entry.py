"""A member that has skipped an entry is replaced, or rebuilds its database from the log."""

import shutil
import subprocess
import sys
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.storage.backend import Backend
from tests.operations.doctor.stage import PATIENT
from tests.support.client import Client
from tests.support.quorum import MixedCluster, local_revision
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from pathlib import Path

    from etcdpy.testing.cluster import ClusterMember
    from tests.support.programs import Kind

pytestmark = pytest.mark.release


def database_of(member: ClusterMember) -> Path:
    return member.log_path.parent / member.name / "member" / "snap" / "db"


def skip_a_put(cluster: MixedCluster, member: ClusterMember) -> None:
    """Write the key `lost` so that this member has it in its log but not in its database."""
    database = database_of(member)
    older = database.with_name("older")
    cluster.stop_member(member)
    shutil.copy(database, older)
    cluster.start_member(member)
    with Client(cluster.members[0].endpoint) as client:
        revision = client.put(b"lost", b"acknowledged").header.revision
    cluster.wait_for_revision(revision)
    cluster.stop_member(member)
    newest = Backend.open(database)
    index, term = newest.consistent_index, newest.consistent_term
    newest.close()
    older.replace(database)
    backend = Backend.open(database)
    backend.set_consistent(index, term)
    backend.close()
    cluster.start_member(member)


def has_lost(member: ClusterMember) -> bool:
    with Client(member.endpoint) as client:
        return client.range(b"lost", serializable=True).count == 0


def hashes(member: ClusterMember) -> list[str]:
    """Return the hashes in the output of the documented command."""
    command = [sys.executable, "-m", "etcdpy.commands.ctl.main", f"--endpoints={member.endpoint}", *PATIENT]
    done = subprocess.run(
        [*command, "endpoint", "hashkv", "--cluster"], capture_output=True, text=True, timeout=30, check=True
    )
    return [line.split(", ")[1] for line in done.stdout.splitlines()]


def test_member_of_a_cluster_is_replaced(candidate: Kind, tmp_path: Path) -> None:
    with MixedCluster(tmp_path, [candidate] * 3, ["--strict-reconfig-check=false"]) as cluster:
        with Client(cluster.members[0].endpoint) as client:
            cluster.wait_for_revision(client.put(b"kept").header.revision)
        good, _, bad = cluster.members
        skip_a_put(cluster, bad)
        # It serves reads only until its first comparison, which may already be over.
        with Client(bad.endpoint) as client:
            eventually(
                lambda: "differs from the majority" in str(client.outcome(pb.RangeRequest(key=b"lost")))
            )
            assert client.hash_kv().hash_revision == 2
        assert len(set(hashes(good))) == 2

        cluster.remove_member(bad)
        assert bad.process is not None
        bad.process.wait(30)
        shutil.rmtree(tmp_path / bad.name)
        replacement = cluster.new_member(bad.name, candidate)
        cluster.join(replacement)
        with Client(replacement.endpoint) as client:
            eventually(lambda: local_revision(client) == 3)
        assert not has_lost(replacement)
        assert len(hashes(good)) == 3
        assert len(set(hashes(good))) == 1


def test_single_member_rebuilds_its_database_from_the_log(candidate: Kind, tmp_path: Path) -> None:
    with MixedCluster(tmp_path, [candidate]) as cluster:
        (member,) = cluster.members
        skip_a_put(cluster, member)
        assert has_lost(member)

        cluster.stop_member(member)
        database_of(member).rename(tmp_path / "db.old")
        cluster.start_member(member)
        assert not has_lost(member)
