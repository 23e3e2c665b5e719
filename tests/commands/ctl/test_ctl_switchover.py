"""`etcdpyctl switchover` with real members."""

import json
import signal
import subprocess
import sys

import pytest

from tests.operations.join.members import NO_DELAY, PASSWORD, Members
from tests.support.programs import built_kind, clean_environment
from tests.support.quorum import MixedCluster

REPLICA = ("--learner-serves-clients", "--max-learners=4")


def command(endpoint, *arguments):
    program = [sys.executable, "-P", "-m", "etcdpy.commands.ctl.main"]
    return [*program, f"--endpoints={endpoint}", "switchover", "--client-wait=0s", *arguments]


def switchover(endpoint, *arguments):
    return subprocess.run(
        command(endpoint, *arguments),
        env=clean_environment(),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )


def result_of(endpoint, *arguments):
    done = switchover(endpoint, "-w", "json", *arguments)
    result = json.loads(done.stdout)
    assert (done.returncode == 0) == (result["status"] in ("done", "dry-run")), done.stderr
    return result


def names(members):
    return [member.name for member in members]


def start_sites(cluster, size, *flags):
    """Start voters and replicas. The voters get a replica's flags only after their bootstrap."""
    voters = cluster.members[:size]
    for voter in voters:
        cluster.run(voter, cluster.initial(*voters), "--max-learners=4")
    cluster.ready(*voters)
    if flags:
        cluster.enable_auth(voters[0])
    for member in cluster.members:
        cluster.stop_member(member)
        cluster.run(member, *REPLICA, cluster.join(*cluster.members), *flags)
        cluster.ready(member)
    return voters, cluster.members[size:]


@pytest.mark.land
def test_a_voter_without_the_flags_of_a_replica_is_removed(tmp_path):
    with Members(tmp_path, 2, NO_DELAY) as cluster:
        old, new = cluster.members
        cluster.run(old, cluster.initial(old), "--max-learners=4")
        cluster.run(new, *REPLICA, cluster.join(old))
        cluster.ready(old, new)
        done = switchover(old.url, new.name, "--yes")
        assert done.returncode == 0, done.stderr
        assert f"Remove {old.name} for good: " in done.stdout
        assert "the cluster needs both" in done.stdout
        assert done.stdout.endswith(f"Voters: {new.name}\n")
        assert list(cluster.voters(new)) == [new.name]


@pytest.mark.release
def test_nothing_changes_without_a_confirmation_or_with_a_wrong_member(tmp_path):
    with Members(tmp_path, 3, NO_DELAY) as cluster:
        (voter,), (replica, other) = start_sites(cluster, 1)
        plan = result_of(replica.url, replica.name, "--dry-run")
        assert [step["action"] for step in plan["steps"]][:3] == ["promote", "move-leader", "await-clients"]
        assert "pass --yes or --dry-run" in switchover(voter.url, replica.name).stderr
        typo = switchover(voter.url, replica.name, "m77", "--yes", "--timeout=1s")
        assert "Error: m77 is not in the member list" in typo.stderr
        other.process.send_signal(signal.SIGSTOP)
        frozen = result_of(voter.url, replica.name, other.name, "--yes", "--timeout=1s")
        cluster.kill(other)
        down = result_of(voter.url, replica.name, other.name, "--yes")
        for refused in (frozen, down):
            assert refused["status"] == "refused"
            assert refused["error"].startswith(f"{other.name} does not answer")
            assert refused["voters"] == [voter.name]

        # A voter with a replica's flags is not removed for good just because it could not join again now.
        cluster.stop_member(voter)
        cluster.run(voter, *REPLICA, cluster.join(other))
        cluster.ready(voter)
        stuck = result_of(voter.url, replica.name, "--yes", "--timeout=10s")
        assert (stuck["status"], stuck["steps"]) == ("refused", [])
        assert "cannot become a read replica" in stuck["error"]


@pytest.mark.release
def test_a_killed_switchover_is_finished_and_reversed_with_tls_and_a_login(tmp_path):
    with Members(tmp_path, 4, is_secure=True) as cluster:
        first, second = start_sites(cluster, 2, *cluster.credentials)
        tls = cluster._settings["tls"]
        flags = (f"--cacert={tls.ca}", f"--cert={tls.cert}", f"--key={tls.key}", f"--user=root:{PASSWORD}")
        endpoint = cluster.url(first[1])
        with cluster.under_writes():
            line = command(endpoint, *names(second), *flags, "--yes", "--client-wait=1h")
            with subprocess.Popen(line, env=clean_environment(), stderr=subprocess.PIPE, text=True) as killed:
                is_waiting = any(text.startswith("Wait 3600 s") for text in killed.stderr)
                killed.kill()
            assert is_waiting
            for old, new in ((first, second), (second, first)):
                result = result_of(endpoint, *names(new), *flags, "--yes")
                assert result["status"] == "done", result
                assert (result["voters"], result["replicas"]) == (names(new), names(old))


@pytest.mark.release
@pytest.mark.parametrize("release", ["3.5", "3.7"])
def test_a_cluster_of_etcd_moves_to_another_host(tmp_path, release):
    kind = built_kind(release)
    with MixedCluster(tmp_path, [kind]) as cluster:
        old = cluster.members[0]
        new = cluster.new_member("new", kind)
        cluster.join(new, learner=True)
        result = result_of(f"{new.url},{old.url}", "new", "--yes")
        assert result["steps"][-1]["text"] == f"Remove {old.name} for good: it runs etcd or an earlier etcdpy"
        assert (result["status"], result["voters"], result["replicas"]) == ("done", ["new"], [])
