"""Clusters with TLS between the members, also together with members of etcd."""

import subprocess
from contextlib import contextmanager
from typing import TYPE_CHECKING

import pytest

from tests.support.client import Client
from tests.support.pki import Authority
from tests.support.programs import reference_kind
from tests.support.quorum import MixedCluster, local_revision
from tests.support.tiers import installed_program
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

    from tests.support.programs import Kind

pytestmark = pytest.mark.release


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("pki"))


@contextmanager
def secure_cluster(directory: Path, kinds: Sequence[Kind], *flags: str) -> Iterator[MixedCluster]:
    cluster = MixedCluster(directory, kinds, flags)
    for member in cluster.members:
        member.peer_scheme = "https"
    with cluster:
        yield cluster


def check_cluster(cluster: MixedCluster) -> None:
    """Make each member the leader, write through all members, and compare their data."""
    for number, target in enumerate(cluster.members):
        cluster.move_leader(target)
        for member in cluster.members:
            with Client(member.endpoint) as client:
                client.put(b"key-%d" % number, member.name.encode())
    with Client(cluster.members[0].endpoint) as client:
        revision = client.revision()
    cluster.wait_for_revision(revision)
    assert len(cluster.hashes(revision)) == 1


def curl(url: str, *arguments: str) -> int:
    """Request a URL with curl and return the exit status."""
    command = [installed_program("curl"), "-s", "-o", "/dev/null", "--max-time", "10", *arguments, url]
    return subprocess.run(command, check=False, timeout=30).returncode


def test_three_members_over_mutual_tls(candidate: Kind, authority: Authority, tmp_path: Path) -> None:
    identity = authority.member()
    with secure_cluster(tmp_path, [candidate] * 3, *authority.peer_flags(identity)) as cluster:
        check_cluster(cluster)
        url = cluster.members[0].peer_url + "/version"
        trusting = ("--cacert", str(authority.ca))
        assert curl(url, *trusting, "--cert", str(identity.cert), "--key", str(identity.key)) == 0
        # Clients without a certificate, with one of another authority, and without TLS are refused.
        assert curl(url, *trusting) != 0
        other = Authority(tmp_path / "other").member()
        assert curl(url, *trusting, "--cert", str(other.cert), "--key", str(other.key)) != 0
        assert curl(url.replace("https", "http")) != 0
        # A restarted member reconnects.
        cluster.kill(cluster.members[0])
        cluster.start_member(cluster.members[0])
        check_cluster(cluster)


@pytest.mark.parametrize("go_members", [1, 2])
def test_etcd_and_etcdpy_over_mutual_tls(
    candidate: Kind, authority: Authority, tmp_path: Path, go_members: int
) -> None:
    kinds = [reference_kind()] * go_members + [candidate] * (3 - go_members)
    identity = authority.member("mixed")
    flags = (*authority.peer_flags(identity), "--peer-cert-allowed-cn=mixed")
    with secure_cluster(tmp_path, kinds, *flags) as cluster:
        check_cluster(cluster)


def test_members_with_self_signed_certificates(candidate: Kind, tmp_path: Path) -> None:
    kinds = [candidate, candidate, reference_kind()]
    with secure_cluster(tmp_path, kinds, "--peer-auto-tls") as cluster:
        assert (tmp_path / cluster.members[0].name / "fixtures" / "peer" / "cert.pem").exists()
        check_cluster(cluster)


def test_a_running_member_is_cut_off_when_its_certificate_is_revoked(candidate: Kind, tmp_path: Path) -> None:
    """The others also close and refuse the connections that they open to it."""
    authority = Authority(tmp_path)
    good, lost = authority.member("good"), authority.member("lost")
    crl = authority.revoke()
    flags = (*authority.peer_flags(good), f"--peer-crl-file={crl}")
    with secure_cluster(tmp_path, [candidate] * 3, *flags) as cluster:
        *others, odd = cluster.members
        cluster.stop_member(odd)
        cluster.flags = authority.peer_flags(lost)
        cluster.start_member(odd)
        eventually(lambda: cluster.status(odd).leader)
        authority.revoke(lost)
        eventually(lambda: not cluster.status(odd).leader)
        for member in others:
            eventually(
                lambda member=member: f"{lost.serial:x} has been revoked" in member.log_path.read_text()
            )
        with Client(others[0].endpoint) as client:
            eventually(lambda: client.put(b"key", b"secret"))
            revision = client.revision()
        with Client(odd.endpoint) as client:
            assert local_revision(client) < revision


def test_member_with_another_common_name_is_refused(
    candidate: Kind, authority: Authority, tmp_path: Path
) -> None:
    """Its certificate is from the same authority, but --peer-cert-allowed-cn does not contain its name."""
    good, wrong = authority.member("good"), authority.member("wrong")
    flags = (*authority.peer_flags(good), "--peer-cert-allowed-cn=good")
    with secure_cluster(tmp_path, [candidate] * 3, *flags) as cluster:
        odd = cluster.members[2]
        cluster.kill(odd)
        good_flags, cluster.flags = cluster.flags, authority.peer_flags(wrong)
        cluster.launch(odd)
        refused = "client certificate authentication failed"
        eventually(lambda: refused in cluster.members[0].log_path.read_text())
        with Client(cluster.members[0].endpoint) as client:
            client.put(b"two", b"are enough")
        url = cluster.members[0].peer_url + "/version"
        trusting = ("--cacert", str(authority.ca), "--tls-max", "1.2")
        assert curl(url, *trusting, "--cert", str(wrong.cert), "--key", str(wrong.key)) != 0
        assert curl(url, *trusting, "--cert", str(good.cert), "--key", str(good.key)) == 0
        cluster.kill(odd)
        cluster.flags = good_flags
        cluster.start_member(odd)
        check_cluster(cluster)
