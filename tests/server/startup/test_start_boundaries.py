"""A member starts from what a crash leaves after any change of its files, above all around snapshots.

At a snapshot, its index, the commit index and the end of the log are often equal. The next write ends that
state, so a crash at a random time rarely finds it. The later tests change the files or the settings of a
member in that state.
"""

import json
import random
from contextlib import nullcontext
from copy import copy
from dataclasses import dataclass, replace
from types import SimpleNamespace

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.raft_pb2 import ConfState, HardState
from etcdpy.raft.codec import encode_conf_change, encode_entry
from etcdpy.raft.messages import ConfChange, ConfChangeType, Entry, EntryType
from etcdpy.server.disk.log_writer import snapshot_record
from etcdpy.server.interfaces.platform import Limits
from etcdpy.server.member.origin import RESTORED_KEY
from etcdpy.server.snapshots import STORAGE_VERSION
from etcdpy.server.startup.bootstrap import (
    IDENTITY_IDS,
    IDENTITY_KEY,
    DataDirectoryError,
    LostDatabase,
    bootstrap,
    layout,
    read_cluster,
)
from etcdpy.server.startup.fence import FENCED_NAME, RECORD_NAME, FenceCause
from etcdpy.state.cluster.bootstrap import BootstrapError
from etcdpy.state.cluster.member import ChangeContext, MemberRecord, encode_context
from etcdpy.state.cluster.membership import CLUSTER_VERSION_KEY
from etcdpy.storage import wal
from etcdpy.storage.backend import BackendCorrupt, Bucket
from tests.server.three_members import ThreeMembers, disk
from tests.simulation.disk import SimDisk
from tests.simulation.machine import Database, SimDatabases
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
    machine.database.is_unreadable = process.machine.database.is_unreadable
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


def append_changes(twin, changes, committed):
    """Append changes that the database lacks to the log, and commit the first `committed` of them."""
    where, files = layout(twin.machine.config), twin.machine.disk
    snapshot = next(wal.SnapshotFiles(where.snap_dir, files=files).valid_snapshots())
    log, recovered = wal.Log.open(where.wal_dir, snapshot_record(snapshot), segment_bytes=4096, files=files)
    state = recovered.hard_state
    state.commit = log.last_index + committed
    entries = [
        (index, encode_entry(Entry(state.term, index, EntryType.CONF_CHANGE, encode_conf_change(change))))
        for index, change in enumerate(changes, start=log.last_index + 1)
    ]
    log.append(entries, state.SerializeToString(), sync=True)
    log.close()


def other_voters(twin):
    stored = read_cluster(twin.machine.config, twin.world.log, twin.machine.disk, SimDatabases(twin))
    return {member.id for member in stored.other_voters}


@pytest.mark.parametrize("committed", range(3))
def test_a_forced_start_knows_the_changes_that_are_only_in_the_log(at_snapshot, committed, monkeypatch):
    twin = crashed(at_snapshot, KEEPS_ALL)
    monkeypatch.setattr("etcdpy.server.startup.bootstrap.DEFAULT_LIMITS", twin.platform.limits)  # small files
    leaving, staying = (member.id for member in twin.machine.cluster.others)
    context = encode_context(ChangeContext(MemberRecord(9, ("http://127.0.0.1:9",))))
    changes = [
        ConfChange(ConfChangeType.ADD_NODE, 9, context),
        ConfChange(ConfChangeType.REMOVE_NODE, leaving),
    ]
    append_changes(twin, changes, committed)
    assert other_voters(twin) == {9, staying, *([] if committed == 2 else [leaving])}

    open_parts(twin, force_new_cluster=True)
    assert not other_voters(crashed(twin, KEEPS_SYNCED))


@pytest.mark.parametrize("place", ["uncommitted", "committed", "database"])
def test_a_forced_start_refuses_a_member_that_its_data_removes(at_snapshot, place):
    twin = crashed(at_snapshot, KEEPS_ALL)
    if place == "database":
        twin.machine.database.buckets[Bucket.MEMBERS_REMOVED] = {b"%x" % twin.machine.id: b"removed"}
    else:
        append_changes(twin, [ConfChange(ConfChangeType.REMOVE_NODE, twin.machine.id)], place == "committed")
    with pytest.raises(DataDirectoryError, match=r"records its removal.*--join.*etcdpyutl recover"):
        open_parts(twin, force_new_cluster=True)
    assert len(other_voters(crashed(twin, KEEPS_ALL))) == 2


@pytest.mark.parametrize("is_outdated", [False, True])
@pytest.mark.parametrize("changed", [(1, 0), (0, 1)], ids=["member", "cluster"])
def test_a_database_with_other_ids_is_neither_used_nor_replaced(at_snapshot, changed, is_outdated):
    """A recovered database has a low index, so it looks outdated beside the log from before."""
    twin = crashed(at_snapshot, KEEPS_ALL)
    machine = twin.machine
    ids = IDENTITY_IDS.pack(machine.id ^ changed[0], machine.cluster.id ^ changed[1])
    machine.database.buckets[Bucket.IDENTITY] = {IDENTITY_KEY: ids, RESTORED_KEY: b"origin"}
    machine.database.index -= is_outdated
    with pytest.raises(DataDirectoryError, match="is the database of member"):
        open_parts(twin)
    assert not machine.disk._open


def test_data_of_a_later_version_is_refused(at_snapshot):
    twin = crashed(at_snapshot, KEEPS_ALL)
    twin.machine.database.buckets[Bucket.CLUSTER] = {CLUSTER_VERSION_KEY: b"4.0.0"}
    with pytest.raises(DataDirectoryError, match="invalid downgrade"):
        open_parts(twin)


def test_a_start_removes_leftovers(at_snapshot):
    twin = crashed(at_snapshot, KEEPS_ALL)
    machine, snap_dir = twin.machine, layout(twin.machine.config).snap_dir
    machine.disk.write(snap_dir / "tmp.snap", b"unfinished")
    machine.database.buckets[Bucket.META] |= {STORAGE_VERSION: b"3.6.0"}
    assert open_parts(twin).state.backend.get(Bucket.META, STORAGE_VERSION) is None
    assert "tmp.snap" not in machine.disk.list_directory(snap_dir)


def test_an_unreadable_database_gives_way_to_a_received_one_or_needs_a_peer(at_snapshot):
    twin = crashed(at_snapshot, KEEPS_ALL)
    twin.machine.database.is_unreadable = True
    assert open_parts(crashed(twin, KEEPS_ALL)).state.damage.is_found
    with pytest.raises(BackendCorrupt, match="No other member can replace"):
        open_parts(crashed(twin, KEEPS_ALL), force_new_cluster=True)
    twin.machine.received[at_snapshot.member.applied_index] = at_snapshot.machine.database
    assert start(twin).database == at_snapshot.member.applied_index


@pytest.mark.parametrize(("roles", "is_only_voter"), MEMBERSHIPS)
def test_any_peer_can_repair_but_only_a_voter_can_replace(at_snapshot, roles, is_only_voter):
    twin = crashed(at_snapshot, KEEPS_ALL)
    machine = twin.machine
    files = wal.SnapshotFiles(layout(machine.config).snap_dir, files=machine.disk)
    snapshot = next(files.valid_snapshots())
    snapshot.ClearField("data")
    ids = snapshot.metadata.conf_state
    ids.Clear()
    for member_id, role in enumerate(roles.split(), start=machine.id):
        (ids.voters if role == "voter" else ids.learners).append(member_id)
    files.save(snapshot)
    machine.database.is_unreadable = True
    if roles != "voter":
        assert open_parts(crashed(twin, KEEPS_ALL)).state.damage.is_found
    with pytest.raises(BackendCorrupt, match="No other member" if is_only_voter else "To replace it"):
        open_parts(twin, auto_maintenance=roles == "voter")


@pytest.mark.parametrize("gave_way_to", ["", "ab"])
@pytest.mark.parametrize("is_forced", [False, True])
def test_a_fenced_member_runs_only_if_a_peer_can_end_its_fence(at_snapshot, gave_way_to, is_forced):
    twin = crashed(at_snapshot, KEEPS_ALL)
    marker = json.dumps(FenceCause(gave_way_to)._asdict()).encode()
    twin.machine.disk.write(layout(twin.machine.config).wal_dir / FENCED_NAME, marker)
    with pytest.raises(BootstrapError) if gave_way_to or is_forced else nullcontext():
        open_parts(twin, force_new_cluster=is_forced)


def emptied(process):
    twin = crashed(process, KEEPS_ALL)
    twin.machine.disk, twin.machine.database = SimDisk(), Database()
    twin.machine.disk.make_directory(layout(twin.machine.config).wal_dir)
    return twin


def test_a_new_log_lists_all_founders_despite_old_markers_and_the_force_flag(at_snapshot):
    twin = emptied(at_snapshot)
    files, wal_dir = twin.machine.disk, layout(twin.machine.config).wal_dir
    for name in (FENCED_NAME, RECORD_NAME):
        files.write(wal_dir / name, b"")
    node = open_parts(twin, force_new_cluster=True).node
    assert node.commit == node.last_index == 3
    assert not {FENCED_NAME, RECORD_NAME} & set(files.list_directory(wal_dir))


@pytest.mark.parametrize("join", [(), ("http://127.0.0.1:9",)])
@pytest.mark.parametrize("is_new", [False, True])
def test_a_founder_with_join_uses_pre_vote_until_the_first_election(at_snapshot, is_new, join):
    """The other founders would take a higher term for the sign of an existing cluster."""
    twin = emptied(at_snapshot) if is_new else crashed(at_snapshot, KEEPS_ALL)
    node = open_parts(twin, pre_vote=False, join=join).node
    assert node._core.config.pre_vote == (is_new and bool(join))


@pytest.mark.parametrize(("count", "entries"), [(10_000, 5000), (9999, 5000), (10_000, 4999)])
def test_either_flag_below_its_default_ends_the_catching_up_from_the_wal(at_snapshot, count, entries):
    twin = crashed(at_snapshot, KEEPS_ALL)
    twin.platform = replace(twin.platform, limits=Limits(segment_bytes=4096))
    node = open_parts(twin, snapshot_count=count, snapshot_catchup_entries=entries).node
    assert node._core.config.has_compacted_entries == ((count, entries) == (10_000, 5000))
