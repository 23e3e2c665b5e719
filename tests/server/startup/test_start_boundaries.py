"""A member starts from what a crash leaves after any change of its files, above all around snapshots.

At a snapshot, its index, the commit index and the end of the log are often equal. The next write ends that
state, so a crash at a random time rarely finds it. The last tests move the database one entry beyond what the
log allows.
"""

import random
from copy import copy
from dataclasses import dataclass, replace
from types import SimpleNamespace

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.raft_pb2 import ConfState, HardState
from etcdpy.server.startup.bootstrap import DataDirectoryError, LostDatabase, bootstrap, layout
from etcdpy.storage import wal
from etcdpy.storage.backend import Bucket
from tests.server.three_members import ThreeMembers, disk
from tests.simulation.machine import SimDatabases
from tests.support.memberships import MEMBERSHIPS, member_rows
from tests.support.tiers import sized

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator replaces the disk

SETTINGS = {"snapshot_count": 4, "snapshot_catchup_entries": 1, "max_wals": 1, "max_snapshots": 1}
# Two such values fill a segment of the simulated WAL.
VALUE = bytes(3000)
DISK_CHANGES = ("pwrite", "truncate", "fdatasync", "rename", "remove", "sync_directory")
# Stand-ins for the random numbers of `SimDisk.after_crash`.
KEEPS_ALL = SimpleNamespace(choice=lambda states: states[0], getrandbits=lambda _: 1)
KEEPS_SYNCED = SimpleNamespace(choice=lambda states: states[1], getrandbits=lambda _: 0)


@dataclass(frozen=True)
class Position:
    """Where a member is after its start."""

    snapshot: int
    database: int
    commit: int
    last: int


def crashed(process, rng):
    """Return a copy of a process whose machine has what a crash would leave. The original keeps running."""
    machine = copy(process.machine)
    machine.disk = machine.disk.after_crash(rng)
    machine.database = machine.database.copy()
    machine.received = dict(machine.received)
    twin = copy(process)
    twin.machine = machine
    return twin


def open_parts(twin, **settings):
    machine = twin.machine
    platform = replace(twin.platform, files=machine.disk, databases=SimDatabases(twin))
    return bootstrap(replace(machine.config, **settings), twin.world.log, machine.cluster, platform)


def saved_commit(parts):
    """Return the commit index in the WAL. Raft raises its own to that of the snapshot."""
    return HardState.FromString(parts.storage._log.hard_state).commit


def start(twin):
    """Run the start code on a copy from `crashed`, and check that its log and database fit together."""
    machine, world = twin.machine, twin.world
    parts = open_parts(twin)
    node, database = parts.node, machine.database
    assert not parts.state.damage.findings
    assert not machine.received
    assert node.first_index - 1 == parts.storage.snapshot_index <= database.index
    assert parts.storage.snapshot_index <= node.commit <= node.last_index
    assert node.term >= node.term_at(node.last_index)
    assert saved_commit(parts) >= parts.storage.snapshot_index, "a snapshot counts only with its hard state"
    world.store_checker.flushed(machine.id, database)
    checker = copy(world.raft_checker)  # `restarted` changes what it knows about the member
    checker.durable = {machine.id: copy(checker.durable[machine.id])}
    checker.restarted(node)
    return Position(parts.storage.snapshot_index, database.index, node.commit, node.last_index)


def start_after_each_change(process, monkeypatch):
    """Start copies of a member whenever its files or databases change. Return the growing set of results."""
    positions, rng = set(), random.Random(1)

    def start_copies():
        for survival in (KEEPS_ALL, KEEPS_SYNCED, *[rng] * sized(1, 20)):
            twin = crashed(process, survival)
            position = start(twin)
            positions.add(position)
        assert start(crashed(twin, KEEPS_ALL)) == position, "the first start has changed the second"

    def watch(owner, name):
        change = getattr(owner, name)

        def change_and_start(*arguments):
            result = change(*arguments)
            start_copies()
            return result

        monkeypatch.setattr(owner, name, change_and_start)

    for name in DISK_CHANGES:
        watch(process.machine.disk, name)
    for name in ("install", "clean"):
        watch(process.platform.databases, name)
    watch(process, "_check_flushed")
    return positions


def put(cluster, leader, count=1):
    for _ in range(count):
        cluster.propose(leader, "put", pb.PutRequest(key=b"key", value=VALUE))


def with_lagging_follower(puts_before):
    """Return a cluster, its leader, and a disconnected follower that needs a snapshot of a later term."""
    cluster = ThreeMembers(**SETTINGS)
    leader = cluster.elect()
    follower, successor = cluster.others(leader)
    put(cluster, leader, puts_before)
    cluster.run_for(0.3)
    cluster.disconnect(follower, *cluster.others(follower))
    leader.member.transfer_leadership(successor.member.member_id, lambda error: None)
    cluster.run_until(lambda: successor.member.is_leader)
    put(cluster, successor, 10)
    assert successor.node.first_index > follower.node.last_index + 1
    return cluster, successor, follower


def catch_up(cluster, leader, follower):
    cluster.run_until(
        lambda: follower.member.applied_index == leader.member.applied_index, checks_each_event=True
    )


@pytest.mark.parametrize(("puts_before", "save_s"), [(0, 0.0), (4, 0.02)])
def test_a_follower_starts_at_every_point_of_a_snapshots_installation(monkeypatch, puts_before, save_s):
    cluster, leader, follower = with_lagging_follower(puts_before)
    follower.machine.speed = disk(save_s)
    positions = start_after_each_change(follower, monkeypatch)
    cluster.reconnect()
    catch_up(cluster, leader, follower)
    index = follower.runtime.storage.snapshot_index
    put(cluster, leader)
    catch_up(cluster, leader, follower)
    assert Position(index, index, index, index) in positions
    assert min(each.last for each in positions) < index < max(each.last for each in positions)


def test_a_leader_starts_at_every_point_of_its_own_snapshot(monkeypatch):
    cluster = ThreeMembers(**SETTINGS)
    leader = cluster.elect()
    put(cluster, leader, 4)
    index = leader.runtime.storage.snapshot_index + SETTINGS["snapshot_count"] + 1
    put(cluster, leader, index - leader.member.applied_index - 1)
    positions = start_after_each_change(leader, monkeypatch)
    put(cluster, leader)
    cluster.run_for(0.2)
    assert Position(index, index, index, index) in positions
    assert min(each.snapshot for each in positions) < index


@pytest.mark.parametrize("closes_log", [False, True], ids=["crash", "stop"])
def test_a_follower_that_restarts_right_after_a_snapshot_goes_on_from_it(closes_log):
    cluster, leader, follower = with_lagging_follower(0)
    cluster.reconnect()
    catch_up(cluster, leader, follower)
    for _ in range(2):  # at the snapshot, and one entry after it
        if closes_log:
            follower.runtime.storage.close()
            follower.machine.disk = follower.machine.disk.after_crash(KEEPS_ALL)
        follower = cluster.restart(follower)
        assert not closes_log or follower.node.commit == leader.node.commit
        put(cluster, leader)
        catch_up(cluster, leader, follower)
    assert follower.backend.digest == leader.backend.digest
    assert follower.world.events["snapshot"] == 1


def test_a_restored_member_without_its_snapshot_file_starts_at_the_restore():
    """Its log ends at the snapshot, and would otherwise pass for the whole history."""
    process = ThreeMembers().processes[0]
    process.run_pending()
    process.backend.flush_sync()
    twin = crashed(process, KEEPS_ALL)
    index = process.node.last_index
    voters = ConfState(voters=process.node.conf_state.voters).SerializeToString()
    wal_dir = layout(twin.machine.config).wal_dir
    log, _ = wal.Log.open(wal_dir, wal.SnapshotRecord(0, 0, None), files=twin.machine.disk)
    log.append_snapshot_record(wal.SnapshotRecord(index, 1, voters))
    log.close()
    assert start(twin) == Position(index, index, index, index)


@pytest.fixture(scope="module")
def at_snapshot():
    """A follower whose snapshot, database, commit index and log all end at the same entry."""
    cluster, leader, follower = with_lagging_follower(0)
    cluster.reconnect()
    catch_up(cluster, leader, follower)
    index = follower.member.applied_index
    assert start(crashed(follower, KEEPS_ALL)) == Position(index, index, index, index)
    return follower


def test_a_database_one_entry_before_the_snapshot_is_not_used(at_snapshot):
    twin = crashed(at_snapshot, KEEPS_ALL)
    twin.machine.database.index -= 1
    assert open_parts(crashed(twin, KEEPS_ALL)).state.damage.is_found
    with pytest.raises(LostDatabase, match="before the raft snapshot"):
        open_parts(crashed(twin, KEEPS_ALL), auto_maintenance=False)
    twin.machine.received[at_snapshot.member.applied_index] = at_snapshot.machine.database
    assert start(twin).database == at_snapshot.member.applied_index


@pytest.mark.parametrize(("roles", "is_only_voter"), MEMBERSHIPS)
@pytest.mark.parametrize("is_forced", [False, True])
def test_a_database_one_entry_after_the_log_needs_another_voter(at_snapshot, roles, is_only_voter, is_forced):
    twin = crashed(at_snapshot, KEEPS_ALL)
    twin.machine.database.buckets[Bucket.MEMBERS] = member_rows(at_snapshot.member.member_id, roles)
    if not is_forced or roles.startswith("voter"):
        assert open_parts(crashed(twin, KEEPS_ALL), force_new_cluster=is_forced).node.commit
    twin.machine.database.index += 1
    if is_only_voter or is_forced:
        with pytest.raises(DataDirectoryError, match="exceeds the last WAL entry index"):
            open_parts(twin, force_new_cluster=is_forced)
    else:
        assert not open_parts(twin).state.damage.is_found


def test_a_database_without_its_log_is_refused(at_snapshot):
    twin = crashed(at_snapshot, KEEPS_ALL)
    files, wal_dir = twin.machine.disk, layout(twin.machine.config).wal_dir
    for name in files.list_directory(wal_dir):
        files.remove(wal_dir / name)
    with pytest.raises(DataDirectoryError, match="but there is no log"):
        open_parts(twin)
