"""The members of a running cluster are converted from etcd to etcdpy and back, one after the other."""

from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client
from tests.support.quorum import MixedCluster
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from pathlib import Path

    from etcdpy.testing.cluster import ClusterMember
    from tests.support.programs import Kind

    from .conftest import Utl

pytestmark = pytest.mark.release


PUTS = 60


class ConvertedCluster(MixedCluster):
    """A cluster whose members can be converted to the other program between two starts."""

    def convert_member(self, member: ClusterMember, kind: Kind, verb: str, utl: Utl) -> None:
        old = utl.directory / member.name
        server_at_same_address = utl.directory / f"{member.name}-{kind.name}"
        identity = self.id_of(member)
        self.stop_member(member)
        self.write()  # the member has to receive these entries from the others
        utl.run_ok(verb, f"--from={old}", f"--data-dir={server_at_same_address}")
        old.rename(utl.directory / f"{member.name}-{self.kind_of(member).name}-old")
        server_at_same_address.rename(old)
        self._kinds[member.name] = kind
        self.start_member(member)
        eventually(lambda: self.id_of(member) == identity)

    def write(self) -> None:
        with Client(self.running()[0].endpoint) as client:
            for number in range(PUTS):
                client.put(b"key/%d" % (number % 7), b"%d" % number)

    def check_equal(self) -> None:
        with Client(self.running()[0].endpoint) as client:
            revision = client.revision()
        self.wait_for_revision(revision)
        assert len(self.hashes(revision)) == 1


def test_cluster_moves_to_etcdpy_and_one_member_back(
    reference: Kind, candidate: Kind, utl: Utl, tmp_path: Path
) -> None:
    with ConvertedCluster(tmp_path, [reference] * 3, ("--snapshot-count=50",)) as cluster:
        cluster.write()
        for member in cluster.members[:2]:
            cluster.convert_member(member, candidate, "import", utl)
            cluster.write()
            cluster.check_equal()
        cluster.convert_member(cluster.members[0], reference, "export", utl)
        cluster.write()
        cluster.check_equal()
        members = [[one.name for one in client_members(member)] for member in cluster.members]
        assert members == [sorted(member.name for member in cluster.members)] * 3


def client_members(member: ClusterMember) -> list[pb.Member]:
    with Client(member.endpoint) as client:
        found = client.ask(pb.MemberListRequest(), pb.MemberListResponse).members
    assert all(one.clientURLs for one in found)
    return sorted(found, key=lambda one: one.name)
