"""Read replicas join and replace themselves, and report their lag."""

import json
import math
import subprocess
import sys
from contextlib import contextmanager

import pytest

from etcdpy.testing.ports import free_ports
from tests.operations.join.members import NO_DELAY, PASSWORD, Members, killed_at
from tests.support.programs import built_kind, clean_environment, etcdpy_command
from tests.support.scrape import scrape
from tests.support.waiting import eventually

pytestmark = pytest.mark.land

SERVES = "--learner-serves-clients"
LAG = ("etcdpy_replica_lag_seconds", ())


@contextmanager
def one_voter(directory, size, *flags, command=()):
    with Members(directory, size, NO_DELAY, *flags) as cluster:
        first = cluster.members[0]
        cluster.run(first, cluster.initial(first), command=command)
        cluster.ready(first)
        yield cluster


def entry_of(cluster, member):
    with cluster.connect(cluster.members[0]) as client:
        return next(listed for listed in client.member_list() if listed.name == member.name)


def lag_at(endpoint):
    return scrape(endpoint).values[LAG]


@pytest.mark.release
def test_replica_joins_and_replaces_itself_as_a_learner(tmp_path):
    with one_voter(tmp_path, 2) as cluster, cluster.under_writes():
        voter, replica = cluster.members
        entries = []
        for _ in range(2):
            cluster.run(replica, SERVES, cluster.join(voter))
            cluster.ready(replica)
            entries.append(entry_of(cluster, replica))
            cluster.lose_data(replica)
        assert [entry.is_learner for entry in entries] == [True, True]
        assert entries[0].id != entries[1].id


@pytest.mark.release
@pytest.mark.parametrize("moment", ["", "removed the member", "added this member", "joining the cluster"])
def test_promoted_replica_replaces_itself_as_a_voter_also_after_a_crash(tmp_path, moment):
    with one_voter(tmp_path, 3) as cluster:
        first, second, replica = cluster.members
        flags = (SERVES, cluster.join(first))
        cluster.run(second, cluster.join(first))
        cluster.ready(second)
        cluster.run(replica, *flags)
        cluster.ready(replica)
        old_id = entry_of(cluster, replica).id
        with cluster.connect(first) as client:
            eventually(lambda: client.member_promote(old_id))
        cluster.lose_data(replica)
        if moment:
            cluster.run(replica, *flags, command=killed_at(moment))
            cluster.ends_with(replica, moment)
        cluster.run(replica, *flags)
        cluster.ready(replica)
        new_id = cluster.voters(first)[replica.name]
        assert new_id != old_id

        # After its removal by the operator, it comes back as a replica.
        cluster.kill(replica)
        with cluster.connect(first) as client:
            eventually(lambda: client.member_remove(new_id))
        (tmp_path / replica.name / "member").rename(tmp_path / "old")
        cluster.run(replica, *flags)
        cluster.ready(replica)
        assert entry_of(cluster, replica).is_learner


def test_replica_founds_no_cluster(tmp_path):
    with Members(tmp_path, 1) as cluster:
        (replica,) = cluster.members
        cluster.run(replica, SERVES, cluster.initial(replica), cluster.join(replica))
        cluster.wait_for(replica, "never founds a cluster")
        assert not cluster.has_data(replica)


@pytest.mark.release
@pytest.mark.parametrize("release", ["", "3.7"], ids=["etcdpy", "etcd"])
def test_replica_waits_for_the_limit_of_the_voters_and_says_what_to_set(tmp_path, release):
    command = built_kind(release).command if release else etcdpy_command()
    with one_voter(tmp_path, 3, command=command) as cluster:
        voter, first, second = cluster.members
        flags = (SERVES, cluster.join(voter), "--max-learners=3")
        with cluster.connect(voter) as client:
            client.member_add([first.peer_url], learner=True)
        cluster.run(second, *flags)
        cluster.wait_for(second, "all others with --max-learners=3")
        cluster.stop_member(voter)
        cluster.run(voter, cluster.initial(voter), "--max-learners=3", command=command)
        cluster.ready(voter, second)
        assert entry_of(cluster, second).is_learner


@pytest.mark.release
def test_lag_grows_without_a_quorum_and_doctor_shows_it_without_a_login(tmp_path):
    probes = f"127.0.0.1:{free_ports(1)[0]}"
    with one_voter(tmp_path, 2) as cluster:
        voter, replica = cluster.members
        flags = (SERVES, cluster.join(voter), f"--listen-metrics-urls=http://{probes}")
        cluster.run(replica, *flags)
        cluster.ready(replica)
        cluster.enable_auth(voter)
        eventually(lambda: lag_at(probes) < 2)
        assert LAG not in scrape(voter.endpoint).values

        cluster.pause(voter)
        eventually(lambda: lag_at(probes) > 3)
        options = [f"--endpoints={replica.url}", f"--user=root:{PASSWORD}", "--command-timeout=2s"]
        command = [sys.executable, "-m", "etcdpy.commands.ctl.main", *options, "doctor", "-wjson"]
        result = subprocess.run(command, env=clean_environment(), capture_output=True, check=False)
        assert result.stdout, result.stderr
        report = json.loads(result.stdout)
        (row,) = (row for row in report["members"] if row["name"] == replica.name)
        assert row["role"] == "learner"
        (failover,) = (finding for finding in report["findings"] if finding["code"] == "failover")
        assert f"recover {tmp_path / replica.name} " in failover["remedy"]
        assert 3 < row["lag_seconds"] <= math.ceil(lag_at(probes))

        cluster.kill(replica)
        cluster.run(replica, *flags)
        eventually(lambda: lag_at(probes) == math.inf)
        cluster.resume(voter)
        eventually(lambda: lag_at(probes) < 2)
