"""A member with a replica's flags sets its data aside, and joins again without exiting."""

import os
import shutil
import sys
from contextlib import ExitStack, contextmanager, suppress

import pytest

from etcdpy.client import EtcdError, rpcs
from etcdpy.proto.replica_pb2 import BecomeReplicaRequest, BecomeReplicaResponse
from tests.commands.cli.late_imports import ROOT
from tests.operations.backup.drill import run_utl
from tests.operations.join.members import NO_DELAY, Members, killed_at
from tests.support.waiting import eventually
from tests.support.writers import Writer

BECOME_REPLICA = rpcs.UnaryRpc("/etcdpy.Replica/BecomeReplica", BecomeReplicaRequest, BecomeReplicaResponse)
# A member that kills itself before the given rename of the move of its data.
KILLED_IN_MOVE = """
import os, pathlib, signal, sys
from etcdpy.commands import cli
from etcdpy.lifecycle import old_data
left, rename, set_aside = int(sys.argv[1]), pathlib.Path.rename, old_data.set_aside
def rename_or_die(path, target):
    global left
    left -= path.exists()
    if not left:
        os.kill(os.getpid(), signal.SIGKILL)
    return rename(path, target)
def move(*arguments):
    pathlib.Path.rename = rename_or_die
    set_aside(*arguments)
old_data.set_aside = move
sys.exit(cli.main(sys.argv[2:]))
"""


class Site(Members):
    def replica_flags(self):
        return ("--learner-serves-clients", "--max-learners=4", self.join(*self.members), *self.credentials)

    def entry(self, member):
        """Return what the first member lists, or None."""
        with self.connect(self.members[0]) as client:
            return next((one for one in client.member_list() if one.name == member.name), None)

    def demote(self, member, **fields):
        request = BecomeReplicaRequest(**{"member_id": self.entry(member).id} | fields)
        with self.connect(member) as client:
            client.call(BECOME_REPLICA, request, endpoint=self.url(member))

    def copies(self, member):
        return list((self.directory / member.name).glob("member.before*"))

    def wait_until_replica(self, member):
        self.wait_for(member, "deleted the data that this member had as a voter")
        assert self.entry(member).is_learner
        assert self.copies(member) == []


@contextmanager
def two_voters(directory, *flags, command=(), is_secure=False):
    """The second has a replica's flags."""
    with Site(directory, 2, NO_DELAY, is_secure=is_secure) as site:
        first, second = site.members
        site.run(first, site.initial(first))
        site.ready(first)
        if is_secure:
            site.enable_auth(first)
        site.run(second, *site.replica_flags(), *flags, command=command)
        site.ready(second)
        with site.connect(first) as client:
            eventually(lambda: client.member_promote(site.entry(second).id))
        with site.connect(second) as client:
            client.put("key", "value")
        yield site, first, second


@contextmanager
def errors_of_writes(site, *members):
    """Keep some writes in flight at the first of these members, for as long as it takes them."""
    errors = []

    def write(_):
        try:
            client.put("busy", "")
        except EtcdError as error:
            errors.append(str(error))

    with site.connect(*members) as client, ExitStack() as stack:
        writers = [stack.enter_context(Writer(write)) for _ in range(4)]
        writers[-1].wait_for_progress()
        yield errors


@pytest.mark.land
def test_a_voter_becomes_a_replica_in_the_same_process(tmp_path):
    with two_voters(tmp_path, f"--wal-dir={tmp_path / 'log'}") as (site, first, second), site.under_writes():
        with pytest.raises(EtcdError, match=r"cannot become a read replica: .* --learner-serves-clients"):
            site.demote(first)
        with pytest.raises(EtcdError, match="member not found"):
            site.demote(second, member_id=site.entry(first).id)
        site.demote(second, dry_run=True)
        assert not site.entry(second).is_learner
        with errors_of_writes(site, second, first) as errors:
            site.demote(second)
        assert not [error for error in errors if "server stopped" in error]
        site.wait_until_replica(second)


@pytest.mark.release
@pytest.mark.parametrize(
    "command",
    [
        *map(killed_at, ["the member has been permanently", "closing etcd", "set this member's data"]),
        *((sys.executable, "-c", KILLED_IN_MOVE, str(count)) for count in range(1, 7)),
    ],
    ids=lambda command: command[-1],
)
def test_a_voter_that_is_killed_after_its_removal_becomes_a_replica(tmp_path, command):
    with two_voters(tmp_path, command=command) as (site, _, second):
        with suppress(EtcdError):  # it may die before it responds
            site.demote(second)
        assert second.process.wait(60) == -9
        site.run(second, *site.replica_flags())
        site.wait_until_replica(second)
        with site.connect(second) as client:
            assert client.get("key").value == b"value"


@pytest.mark.release
def test_a_removal_that_was_never_proposed_leaves_no_mark(tmp_path):
    with two_voters(tmp_path, command=killed_at("removing this voter")) as (site, first, second):
        with pytest.raises(EtcdError):
            site.demote(second)
        mark = tmp_path / second.name / "member/wal/becomes-replica"
        assert (second.process.wait(60), mark.exists()) == (-9, True)
        site.run(second, *site.replica_flags())
        eventually(lambda: not mark.exists())
        with site.connect(first) as client:
            client.member_remove(site.entry(second).id)
        assert site.ends_with(second, "permanently removed") == 0


@pytest.mark.release
def test_a_voter_stays_if_the_cluster_would_refuse_its_login(tmp_path):
    with two_voters(tmp_path, is_secure=True) as (site, _, second):
        password = (tmp_path / "password").read_text()
        (tmp_path / "password").write_text("stale")
        with pytest.raises(EtcdError, match="refuses the credentials of --join"):
            site.demote(second)
        (tmp_path / "password").write_text(password)
        site.demote(second)
        site.wait_until_replica(second)


@pytest.mark.release
def test_a_voter_stays_if_its_program_has_been_replaced(tmp_path):
    shutil.copytree(ROOT / "etcdpy", tmp_path / "etcdpy")
    program = f"import sys; sys.path.insert(0, {str(tmp_path)!r}); import etcdpy.__main__"
    with two_voters(tmp_path, command=(sys.executable, "-c", program)) as (site, _, second):
        os.utime(tmp_path / "etcdpy/lifecycle/rejoining.py")
        with pytest.raises(EtcdError, match="files have been replaced"):
            site.demote(second)


@contextmanager
def lost_voter(directory, size, *recover_flags):
    """Recover the first replica, while the others keep running."""
    with Site(directory, size, NO_DELAY) as site:
        voter, recovered, *_ = site.members
        site.run(voter, site.initial(voter), "--max-learners=4")
        for replica in site.members[1:]:
            site.run(replica, *site.replica_flags())
        site.ready(*site.members)
        with site.connect(voter) as client:
            client.put("key", "value")
        for replica in site.members[1:]:
            with site.connect(replica) as client:
                client.get("key")
        site.kill(voter)
        site.kill(recovered)
        path = directory / recovered.name
        done = run_utl("recover", path, f"--data-dir={path}", "--in-place", *recover_flags)
        assert done.code == 0, done.errors
        site.run(recovered, *site.replica_flags())
        site.ready(recovered)
        site.members.append(site.members.pop(0))
        yield site


@pytest.mark.release
def test_a_member_joins_beside_a_replica_that_has_missed_the_recovery(tmp_path):
    with lost_voter(tmp_path, 3, "--skip-peer-check") as site:
        _, stale, returning = site.members
        shutil.rmtree(tmp_path / returning.name)
        site.run(returning, *site.replica_flags())
        site.ready(returning)
        assert site.entry(returning).is_learner
        assert (site.entry(stale), site.copies(stale)) == (None, [])
