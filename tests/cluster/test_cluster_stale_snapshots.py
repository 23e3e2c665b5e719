"""A snapshot has every acknowledged write, unless its caller accepts a stale one."""

import subprocess
import sys

import pytest

from etcdpy.client import Client, DeadlineExceeded, Unavailable
from etcdpy.operations.offline.backup_file import open_backup
from etcdpy.storage.backend import Bucket
from tests.support.programs import clean_environment
from tests.support.quorum import MixedCluster

pytestmark = pytest.mark.release


def save(program, member, file, *flags):
    """Run `snapshot save` under the name of a program."""
    code = f"import sys; sys.argv[0] = {program!r}; from etcdpy.commands.ctl.main import main; exit(main())"
    command = [sys.executable, "-c", code, f"--endpoints={member.endpoint}", "snapshot", "save", file, *flags]
    return subprocess.run(command, env=clean_environment(), capture_output=True, text=True, check=False)


def has_write(file):
    with open_backup(file) as contents:
        return any(b"acknowledged" in record for _, record in contents.items(Bucket.KEY))


@pytest.mark.parametrize("is_learner", [False, True], ids=["voter", "learner"])
def test_a_member_without_a_quorum_is_saved_only_on_request(candidate, tmp_path, is_learner):
    file = tmp_path / "saved.db"
    with MixedCluster(tmp_path, [candidate] * (2 - is_learner), ["--strict-reconfig-check=false"]) as cluster:
        if is_learner:
            cluster.join(cluster.new_member("learner", candidate), learner=True)
        other, member = cluster.members
        with Client(other.endpoint, timeout=30) as client:
            client.put("key", "acknowledged")
        with Client(["127.0.0.1:1", member.endpoint], timeout=30) as client:
            client.save_snapshot(file)
            assert has_write(file)
            file.unlink()
            cluster.kill(other)
            with pytest.raises((DeadlineExceeded, Unavailable)):
                client.within(0.2).save_snapshot(file)
            with pytest.raises((DeadlineExceeded, Unavailable)):
                next(client.at(member.endpoint).within(0.2).snapshot())
            assert b"acknowledged" in b"".join(client.snapshot(serializable=True))
        refused = save("etcdpyctl", member, file, "--command-timeout=1s")
        assert (refused.returncode, list(tmp_path.glob("saved*"))) == (5, [])
        program, *flags = ["etcdctl"] if is_learner else ["etcdpyctl", "--consistency=s"]
        assert save(program, member, file, *flags).returncode == 0
        assert has_write(file)
