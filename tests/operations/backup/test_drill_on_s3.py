"""The restore drill with an encrypted archive on a real S3 server, with changes of leader and an outage."""

import subprocess
import time

import pytest

from etcdpy.client import prefix
from etcdpy.operations.backup.store import open_store
from tests.operations.backup import drill
from tests.operations.backup.s3_server import ACCESS_KEY, SECRET_KEY, running_s3_server
from tests.support.application import Application
from tests.support.backups import generate_identity
from tests.support.programs import Kind, reference_program
from tests.support.quorum import MixedCluster
from tests.support.scrape import scrape
from tests.support.waiting import eventually

pytestmark = [pytest.mark.release, pytest.mark.timeout(1200)]

REVISIONS = 50
PRIVATE, PUBLIC = generate_identity()


@pytest.fixture(scope="module")
def s3():
    with running_s3_server() as server:
        yield server


@pytest.fixture
def key_flags(tmp_path):
    (tmp_path / "key.txt").write_text(PRIVATE)
    return [f"--identity={tmp_path / 'key.txt'}"]


def test_three_members_that_all_archive(s3, candidate, key_flags, tmp_path, stack):
    url = s3.url("clusters/etcdpy")
    flags = [f"--backup-url={url}", f"--backup-recipient={PUBLIC}"]
    cluster = MixedCluster(tmp_path / "cluster", [candidate] * 3, flags)
    with cluster, drill.Writes(cluster.endpoints) as writes:
        application = stack.enter_context(Application(cluster.endpoints))
        write_through_faults(s3, url, cluster, cluster.members, writes)
    check_archive(url, cluster, writes, key_flags, tmp_path)
    drill.check_restored_cluster(url, writes, cluster, key_flags, application=application)


def test_a_learner_beside_three_members_of_etcd(s3, candidate, reference, key_flags, tmp_path, stack):
    url = s3.url("clusters/etcd")
    archiving = Kind("etcdpy", (*candidate.command, f"--backup-url={url}", f"--backup-recipient={PUBLIC}"))
    with MixedCluster(tmp_path / "cluster", [reference] * 3) as cluster:
        voters = list(cluster.members)
        application = stack.enter_context(Application(cluster.endpoints))
        with drill.Writes(cluster.endpoints) as writes:
            cluster.join(cluster.new_member("backup", archiving), learner=True)
            write_through_faults(s3, url, cluster, voters, writes)
    check_archive(url, cluster, writes, key_flags, tmp_path)
    cluster.members = voters
    for member in voters:
        cluster.replace_kind(member, candidate)
    drill.check_restored_cluster(url, writes, cluster, key_flags, application=application)

    exported = drill.backup_json("export", url, tmp_path / "snapshot.db", *key_flags)
    check_restored_by_etcd(reference, exported, writes, tmp_path)


def write_through_faults(s3, url, cluster, voters, writes):
    """Move the leader, kill the next one, take the store away, and finally lose all members."""

    def write_and_wait():
        writes.wait_for_moments(REVISIONS // 2)
        drill.wait_until_archived(url, writes.moments[-1].revision)

    write_and_wait()
    cluster.move_leader(next(member for member in voters if member is not cluster.leader()))
    write_and_wait()
    killed = cluster.leader()
    cluster.kill(killed)
    write_and_wait()
    cluster.start_member(killed)

    failures = count_failures(cluster)
    s3.kill()
    eventually(lambda: count_failures(cluster) > failures, drill.WAIT_SECONDS_MAX)
    writes.wait_for_moments(REVISIONS // 2)  # writes go on without the store
    s3.start()
    write_and_wait()

    time.sleep(2 * drill.LOSS_SECONDS_MAX + 3)  # the loss is not timed to follow an upload
    drill.lose_members(cluster, writes)


def count_failures(cluster):
    archiving = [member for member in cluster.members if cluster.kind_of(member).name == "etcdpy"]
    return sum(scrape(member.endpoint).value("etcdpy_backup_failures_total") for member in archiving)


def check_archive(url, cluster, writes, key_flags, directory):
    """The archive has no gap, has each moment, and is encrypted. No log shows the keys of the store."""
    (timeline,) = drill.backup_json("list", url)["timelines"]
    assert len(timeline["spans"]) == 1
    assert drill.backup_json("verify", url, *key_flags)["problems"] == []
    drill.check_moments(url, writes, directory, REVISIONS, key_flags)

    store = open_store(url)
    for folder in (f"{timeline['id']}/log", f"{timeline['id']}/base"):
        packed = [store.read(f"{folder}/{name}") for name in store.files(folder) if ".json" not in name]
        assert packed
        assert all(b"age-encryption.org/v1" in data for data in packed)
    logs = "".join(member.log_path.read_text() for member in cluster.members)
    assert [key for key in (ACCESS_KEY, SECRET_KEY) if key in logs] == []


def check_restored_by_etcd(reference, exported, writes, directory):
    """Restore the exported snapshot for three members of etcd, and start them."""
    cluster = MixedCluster(directory / "etcd again", [reference] * 3)
    peers = ",".join(f"{member.name}={member.peer_url}" for member in cluster.members)
    for member in cluster.members:
        command = [reference_program("etcdutl"), "snapshot", "restore", directory / "snapshot.db"]
        command += [f"--bump-revision={exported['bump_revision']}", "--mark-compacted"]
        command += [f"--name={member.name}", f"--data-dir={cluster.directory / member.name}"]
        command += [f"--initial-cluster={peers}", f"--initial-advertise-peer-urls={member.peer_url}"]
        subprocess.run(command, check=True, capture_output=True)
    with cluster, cluster.client() as client:
        found = client.get(prefix("added/"))
    old = {write.key for write in writes.acknowledged if write.at < writes.lost_at - drill.LOSS_SECONDS_MAX}
    assert old
    assert old <= {item.key for item in found}
    assert found.header.revision > max(write.revision for write in writes.acknowledged)
