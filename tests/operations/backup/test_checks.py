"""Members find lost and damaged files of their archive and replace them, on a simulated clock."""

import hashlib
import random
from collections import Counter

import pytest

from etcdpy.operations.backup import names
from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.archiver.checks import Checks
from etcdpy.operations.backup.archiver.environment import ArchiverLimits
from etcdpy.operations.backup.archiver.survey import Survey, look
from etcdpy.operations.backup.archiver.timelines import LOST
from etcdpy.operations.backup.catalog import Catalog
from etcdpy.operations.backup.errors import BackupError, StoreError
from etcdpy.operations.backup.format import Timeline
from tests.operations.backup.archives import History
from tests.operations.backup.simulated import ArchivedCluster
from tests.simulation.backups import restores
from tests.support.tiers import sized

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator replaces the disk

CHECK_S = 10.0  # stands for the hour
INTERVAL_S = 0.5


def checked_cluster(size, seed=1, check_s=CHECK_S):
    cluster = ArchivedCluster(size, seed=seed, backup_interval_s=INTERVAL_S)
    cluster.backups.limits = ArchiverLimits(check_s=check_s)
    return cluster.start()


def can_restore(cluster):
    """Return whether the latest timeline gives the state of the cluster."""
    try:
        return any(restores(one, cluster.leader().process.member.state) for one in cluster.timelines()[-1:])
    except BackupError:
        return False


def refuse_bases(cluster, *, refuses):
    def before(operation, _):
        if refuses and operation == "upload":
            raise StoreError("too large")

    for store in cluster.backups.stores.values():
        store.before = before


def with_last_byte_changed(data):
    return data[:-1] + bytes([data[-1] ^ 1])


def damage(files, rng):
    """Remove, truncate, change, extend or swap files. Those that the newest state needs are most likely."""
    candidates = sorted(name for name in files if "/" in name)
    index = max((name.rpartition("/")[2][:20] for name in candidates if "/base/" in name), default="")
    needed = [name for name in candidates if name.rpartition("/")[2][:20] >= index]
    name, other = (rng.choice(rng.choice((needed, needed, candidates))) for _ in range(2))
    kind, data = rng.choice(("remove", "truncate", "change", "extend", "swap")), files[name]
    position = rng.choice((rng.randrange(len(data) or 1), max(len(data) - 3, 0)))
    if kind == "remove":
        del files[name]
    elif kind == "swap":
        files[name], files[other] = files[other], data
    elif kind == "change" and data:
        files[name] = data[:position] + bytes([data[position] ^ 1 << rng.randrange(8)]) + data[position + 1 :]
    else:
        files[name] = data[:position] if kind == "truncate" else data + b"more"
    return f"{kind} {name}"


@pytest.mark.release
@pytest.mark.parametrize("first_seed", range(0, sized(1, 60), 10))
def test_random_damage_raises_the_alert_and_is_replaced_by_a_base(first_seed):
    outcomes, check_s = Counter(), 2.0  # each simulated second costs the members' heartbeats
    for seed in range(first_seed, first_seed + sized(3, 10)):
        rng = random.Random(seed)
        cluster = checked_cluster(3 if seed % 3 == 2 else 1, seed, check_s)
        for _ in range(4):
            cluster.write(2.0, value=rng.randbytes(20))
            cluster.settle()
            refuse_bases(cluster, refuses=True)
            done = seed, [damage(cluster.backups.store.contents, rng) for _ in range(rng.choice((1, 1, 3)))]
            if rng.random() < 0.3:
                (machine := rng.choice(cluster.machines)).crash()
                cluster.start(machine)
            cluster.write(rng.choice((0.0, 2.0)))
            cluster.run_for(check_s + 3)
            # EtcdBackupDamaged, and EtcdBackupLags for a timeline that has no base.
            is_damaged = max(cluster.metric("damaged")) or min(cluster.metric("unarchived_age_seconds")) > 0
            is_restored = can_restore(cluster)
            assert is_restored or (is_damaged and max(cluster.metric("last_damage_timestamp_seconds"))), done
            outcomes[is_restored] += 1
            refuse_bases(cluster, refuses=False)
            cluster.settle()
            assert can_restore(cluster), done
            assert not any(cluster.metric("damaged")), done
    assert outcomes[False] > outcomes.total() / 3


@pytest.mark.parametrize("is_idle", [True, False])
def test_three_members_replace_a_lost_base_once_and_list_shows_it(is_idle):
    cluster = checked_cluster(3)
    cluster.write(2.0)
    cluster.settle()
    (base,) = cluster.timeline().bases
    name, files = base.name_of(base.snapshot), cluster.backups.store.contents
    files[name] = bytes(len(files[name]))
    cluster.run_for(CHECK_S) if is_idle else cluster.write(CHECK_S, pause_s=1.0)
    cluster.settle()
    timeline = cluster.timeline()
    assert len(timeline.bases) == 2
    assert can_restore(cluster)
    timeline.check_sizes()
    assert "its digest is wrong, as a member has found" in timeline.describe()
    assert timeline.spans()[0].first.index > base.index
    cluster.machines[0].crash()
    cluster.start(cluster.machines[0]).settle()
    assert all(cluster.metric("last_damage_timestamp_seconds"))


@pytest.mark.release
@pytest.mark.parametrize("suffix", [".json", ""])
def test_a_base_that_was_lost_while_the_member_was_stopped_is_reported(suffix):
    cluster = ArchivedCluster(1).start()
    cluster.write(1.0)
    cluster.settle()
    cluster.run_for(2.0)
    (base,) = cluster.timeline().bases
    cluster.machines[0].crash()
    del cluster.backups.store.contents[base.name if suffix else base.name_of(base.snapshot)]
    cluster.start().settle()
    assert can_restore(cluster)
    assert cluster.metric("failures_total") == [1]
    (timeline := cluster.timeline()).check_sizes()
    assert "is missing" in timeline.describe()


@pytest.mark.release
def test_a_segment_that_the_store_changes_is_found_at_once():
    def change(operation, name):
        if operation == "create" and "/log/" in name:
            store.contents[name] = with_last_byte_changed(store.contents[name])
            store.after = None

    cluster = ArchivedCluster(1).start()
    cluster.settle()
    (store,) = cluster.backups.stores.values()
    store.after = change
    cluster.write(1.0)
    cluster.run_for(6.0)
    assert cluster.timeline().bases[-1].damage.problem == "is damaged: its digest is wrong"
    assert can_restore(cluster)


@pytest.mark.release
def test_a_manifest_that_the_store_changes_is_found_at_once():
    def change(operation, name):
        if operation == "create" and "/base/" in name:
            store.contents[name], store.after = store.contents[name][:-5], None

    cluster = ArchivedCluster(1).start()
    (store,) = cluster.backups.stores.values()
    store.after = change
    cluster.run_for(2.0)
    assert (cluster.metric("failures_total"), cluster.metric("last_base_timestamp_seconds")) == ([1], [0])
    cluster.settle()
    assert can_restore(cluster)


@pytest.mark.release
def test_a_check_keeps_its_budget_and_continues_at_the_next_one():
    history = History()
    history.base(5)
    last = history.log(6, 305)[-1]
    survey = look(history.archive, Survey.of_new(history.timeline), lists=True)
    history.store.contents[last.name] = with_last_byte_changed(history.store.contents[last.name])
    checks, reads = Checks(Archive(history.store), 8, 1 << 20, lambda: False), []
    while True:
        history.store.counts.clear()
        found = checks.run(survey)
        reads.append(history.store.counts["read"])
        if found is not None:
            break
    assert (found.name, len(reads)) == (last.name, 4)
    assert max(reads[1:]) <= 8 + 4, "the headers are read only once"


@pytest.mark.release
def test_a_base_is_read_again_although_the_log_grows_faster_than_the_budget():
    history = History()
    base, checks, found = history.base(5), Checks(history.archive, 8, 1 << 20, lambda: False), []
    name, files = base.name_of(base.snapshot), history.store.contents
    for first in range(6, 36, 10):
        history.log(first, first + 9, 1)
        found.append(checks.run(look(history.archive, Survey.of_new(history.timeline), lists=True)))
        if first == 6:
            files[name] = with_last_byte_changed(files[name])
    assert [one and one.name for one in found] == [None, None, name]


def pruned_behind_a_gap(other_last, *bases, salt=b"value"):
    """Return what a member finds whose last segment, which ended at 50, is gone."""
    history, other = History(), History(salt=salt)
    history.base(5)
    history.log(6, 35)
    history.segment(36, 50)
    known = look(history.archive, Survey.of_new(history.timeline), lists=True)
    other.segment(46, other_last)
    for index in bases:
        other.base(index)
    return look(other.archive, known, lists=False)


@pytest.mark.release
@pytest.mark.parametrize(("other_last", "base"), [(51, 46), (50, 46), (50, 50), (48, 50), (48, 52)])
def test_a_last_segment_that_other_files_replace_is_not_lost(other_last, base):
    assert pruned_behind_a_gap(other_last, base).end.index == other_last


@pytest.mark.release
@pytest.mark.parametrize("bases", [(), (46,), (46, 50)], ids=str)
def test_a_last_segment_that_a_restore_needs_is_lost(bases):
    assert pruned_behind_a_gap(48, *bases) is None


@pytest.mark.release
def test_another_history_with_the_same_end_does_not_replace_the_last_segment():
    assert pruned_behind_a_gap(50, 46, salt=b"\x08\x07") is None  # a request with the id 7


@pytest.mark.release
@pytest.mark.parametrize("restarts", [True, False])
def test_an_archive_that_has_vanished_is_reported_also_after_a_restart(restarts):
    cluster = checked_cluster(1)
    cluster.write(2.0)
    cluster.settle()
    cluster.run_for(2.0)
    old, (machine,) = cluster.timeline().id, cluster.machines
    assert cluster.metric("last_damage_timestamp_seconds") == [0]
    if restarts:
        machine.crash()
    cluster.backups.store.contents.clear()
    cluster.start().settle() if restarts else cluster.run_for(CHECK_S + 1)
    new = cluster.timeline().timeline
    assert (new.reason, new.parent) == (LOST, old)
    assert new.id != old
    assert cluster.metric("failures_total") > [0]
    cluster.run_for(2.0)
    machine.crash()
    cluster.start().settle()
    assert cluster.metric("last_damage_timestamp_seconds") > [0]


@pytest.mark.release
@pytest.mark.parametrize("size", [1, 3])
def test_clusters_with_the_same_flags_get_different_ids_and_leave_no_claim(size):
    folders = []
    for seed in (1, 2):
        cluster = ArchivedCluster(size, seed=seed).start()
        cluster.run_for(8.0)
        folders += cluster.backups.store.folders()
    assert len(set(folders)) == len(folders) == 2


@pytest.mark.release
def test_members_find_the_first_timeline_soon_in_spite_of_a_long_interval():
    cluster = ArchivedCluster(3, backup_interval_s=3600.0).start()
    cluster.run_for(3.0)
    assert [cluster.archiver(one).survey.timeline.id for one in cluster.machines] == [
        cluster.timeline().id
    ] * 3


@pytest.mark.release
def test_a_timeline_that_release_0_1_creates_at_the_same_time_is_used():
    """That release takes the id of the claim for its timeline."""

    def overtake(operation, name):
        if operation == "create" and name.endswith("timeline.json") and not cluster.timelines():
            member = cluster.leader().process.member
            old_id = hashlib.sha256(b"%x/0" % member.cluster_id).hexdigest()[:16]
            anchor = cluster.archiver(cluster.leader()).backlog.anchor()
            start = {"start_index": anchor.index, "start_term": anchor.term, "start_revision": 1}
            old = Timeline(
                id=old_id, cluster_id=member.cluster_id, created_ns=1, reason="old", anchor=anchor, **start
            )
            Archive(cluster.backups.store).create_timeline(old)

    cluster = ArchivedCluster(3).start()
    for store in cluster.backups.stores.values():
        store.before = overtake
    cluster.write(2.0)
    cluster.settle()
    assert cluster.timeline().timeline.reason == "old"
    assert len(cluster.backups.store.folders()) == 1


@pytest.mark.release
@pytest.mark.parametrize("has_died", [True, False])
def test_members_wait_a_while_for_the_timeline_of_a_claim(monkeypatch, has_died):
    def die(operation, name):
        if operation == "create" and name.endswith("timeline.json"):
            cluster.set_down(True, first)

    monkeypatch.setattr("etcdpy.operations.backup.archiver.timelines.CLAIM_WAIT_S", 3.0)
    cluster = ArchivedCluster(3, backup_interval_s=INTERVAL_S).start()
    first, *others = cluster.machines
    cluster.set_down(True, *others)
    cluster.backups.stores[first.id].after = die
    cluster.run_for(1.0)
    (claim,) = cluster.backups.store.folders()
    assert Catalog(Archive(cluster.backups.store)).timelines == []
    claimed_id = Archive(cluster.backups.store).read_timeline(claim).parent
    cluster.set_down(False, *others)
    cluster.run_for(2.0)
    if has_died:
        first.crash()
    cluster.backups.stores[first.id].after = None
    cluster.set_down(False)
    cluster.settle()
    cluster.run_for(5.0)
    assert cluster.backups.store.folders() == [cluster.timeline().id]
    assert (cluster.timeline().id != claimed_id) == has_died


@pytest.mark.release
@pytest.mark.parametrize("size", [1, 3])
def test_a_listing_that_lags_causes_neither_a_flood_nor_a_second_timeline(size):
    cluster = ArchivedCluster(size).start()
    for store in cluster.backups.stores.values():
        store.folders, store.sizes = list, lambda *_: iter(())
    cluster.write(20.0, pause_s=1.0)
    assert cluster.requests("create") <= 12 + 3 * size
    assert cluster.requests("read") <= 80 * size
    assert not any(cluster.metric("failures_total"))
    assert len(cluster.timelines()) == 1
    cluster.settle()
    assert can_restore(cluster)


@pytest.mark.release
def test_a_member_that_does_not_upload_makes_a_requested_base():
    cluster, results = ArchivedCluster(3).start(), []
    cluster.write(7.0, pause_s=1.0)
    other = next(one for one in cluster.machines if one not in cluster.uploaders())
    for count in (1, 2):
        cluster.archiver(other).make_base(results.append)
        cluster.run_until(lambda count=count: len(results) == count, 1.0)
    assert [base.revision for base in results] == [cluster.revision()] * 2
    assert cluster.timeline().bases[1:] == results
    cluster.set_down(True)
    cluster.archiver(other).make_base(results.append)
    cluster.run_for(1.0)
    assert "the store is down" in str(results[2])


@pytest.mark.release
@pytest.mark.parametrize("size", [1, 3])
def test_a_damage_that_no_base_can_replace_causes_no_flood_of_bases(size):
    cluster = checked_cluster(size)
    cluster.write(1.0)
    cluster.settle()
    (base,) = cluster.timeline().bases
    files, stray = cluster.backups.store.contents, names.manifest_name(base.timeline, 1 << 40)
    files[stray] = files[base.name]
    cluster.run_for(CHECK_S + 5)
    assert all(cluster.metric("damaged"))
    assert len(cluster.timeline().bases) <= 1 + size
    del files[stray]
    cluster.run_for(CHECK_S + 1)
    assert not any(cluster.metric("damaged"))
    assert can_restore(cluster)
