"""The facts that `Repair` passes to its pure decisions, and what it does with the results.

The member is a mock whose numbers all differ. At most one of its flags is true, so that a mix-up shows.
"""

import errno
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from etcdpy.raft.messages import ConfState, Snapshot
from etcdpy.server.base.damage import Cause, Health
from etcdpy.server.base.peers import PeerHealth
from etcdpy.server.repair import repair
from etcdpy.server.repair.file_decisions import LOG_WAIT_S, DamagedFile, Delete, Keep, ReceivedFile, Request
from etcdpy.server.repair.hand_over import Leadership, Stall, Stay
from etcdpy.server.repair.source_decisions import DamagedMember, Pull
from etcdpy.storage import wal

pytestmark = pytest.mark.land

FLAGS = {
    "state.damage": ["has_file", "is_halted", "is_outvoted", "is_disputed", "is_contradicted"],
    "standing": ["is_scrubbed", "is_in_doubt", "has_seen_difference"],
    "node": ["takes_proposals", "has_unsaved_snapshot"],
    "config": ["auto_maintenance"],
}
each_flag = pytest.mark.parametrize(
    "flag", ["is_leader", "opponents", "is_full", *(name for names in FLAGS.values() for name in names)]
)
LEADER = 2
SOURCE = 3
REPORTS = {
    LEADER: PeerHealth(Health.HEALTHY, 0.0),
    SOURCE: PeerHealth(Health.HEALTHY, 7.0),
    4: PeerHealth(Health.UNKNOWN),
    5: None,
}
HEALTH = {LEADER: Health.HEALTHY, SOURCE: Health.HEALTHY, 4: Health.UNKNOWN}
TERM_IN_LOG = 6


def damaged_member(flag):
    member = Mock(is_stopped=False, is_leader=flag == "is_leader", leader_id=LEADER, applied_index=20)
    for owner, names in FLAGS.items():
        member.configure_mock(**{f"{owner}.{name}": name == flag for name in names})
    member.state.membership = [1]
    member.state.backend.configure_mock(size_bytes=900, size_in_use_bytes=700, consistent_index=15)
    member.state.backend.lack_of_room = OSError() if flag == "is_full" else None
    member.node.configure_mock(saved_index=40, conf_state=ConfState([1, 2, 3], [4]))
    member.node.term_at = dict.fromkeys([19, 30, 41], TERM_IN_LOG).get
    member.node.status().progress_by_id = {SOURCE: Mock(match=33)}
    damage = member.state.damage
    damage.configure_mock(is_healthy=False, is_pulling=False, opponents=[4] if flag == "opponents" else [])
    damage.is_undecided = False
    damage.move = lambda cause: setattr(damage, "is_pulling", cause is Cause.PULL)
    return member


class Scene:
    """A repair that is two ticks old. `spies` has a mock around each decision."""

    def __init__(self, flag, directory, spies):
        self.now = 100.0
        self.spies = spies
        self.reports = dict(REPORTS)
        self.member = member = damaged_member(flag)
        member.clock = lambda: self.now
        self.calls = Mock(fetch_health=lambda _, done: done(self.reports))
        self.platform = Mock(files=wal.RealFiles(), unix_ns=lambda: 0)
        self.platform.volume_of = {directory / "snap": Mock(available_bytes=500)}.get
        self.install = Mock()
        self.task = repair.Repair(
            member,
            self.calls,
            self.platform,
            directory / "snap",
            directory,
            member.standing,
            self.install,
            Mock(),
        )
        self.tick()
        self.tick()

    def tick(self, seconds=1):
        self.now += seconds
        self.task.tick(self.now)

    def receive(self, index, term, sender=SOURCE):
        self.task.receive(Snapshot(index, term, ConfState()), sender)


@pytest.fixture
def flag():
    return None


@pytest.fixture
def scene(flag, tmp_path, monkeypatch):
    names = [name for name in vars(repair) if name.startswith(("decide_", "choose_", "explain_"))]
    spies = SimpleNamespace(**{name: Mock(wraps=getattr(repair, name)) for name in names})
    spies.decide_repair.return_value = Pull([LEADER, SOURCE])
    spies.decide_hand_over.return_value = Stay("")
    spies.decide_damaged_file.return_value = Keep("")
    for name, spy in vars(spies).items():
        monkeypatch.setattr(repair, name, spy)
    monkeypatch.setattr(repair, "DamageGuard", Mock())
    monkeypatch.setattr(wal, "exists", Mock())
    (tmp_path / "repairs").write_text("0\n0\n")
    return Scene(flag, tmp_path, spies)


@each_flag
def test_facts_about_the_member(scene, flag, tmp_path):
    own = DamagedMember(
        has_file=flag == "has_file",
        has_opponents=flag == "opponents",
        is_halted=flag == "is_halted",
        is_outvoted=flag == "is_outvoted",
        is_disputed=flag == "is_disputed",
        is_scrubbed=flag == "is_scrubbed",
        has_auto_maintenance=flag == "auto_maintenance",
        repairs=2,
        repairs_path=str(tmp_path / "repairs"),
    )
    scene.spies.decide_repair.assert_called_with(own, HEALTH, scene.member.standing.evidence())
    (reported, *times), keywords = scene.spies.decide_fallback.call_args
    assert list(reported) == list(HEALTH.values())
    assert (times, keywords) == ([101, 102], {"is_contradicted": flag == "is_contradicted"})

    scene.member.state.damage.is_found = False
    scene.task.stalls.held_s = 8.0
    scene.task.stalls.hand_overs = 9
    scene.tick()
    scene.spies.explain_undamaged.assert_called_once_with(
        is_outvoted=own.is_outvoted,
        has_seen_difference=flag == "has_seen_difference",
        is_scrubbed=own.is_scrubbed,
    )
    raft = Leadership(
        is_leader=flag == "is_leader",
        takes_proposals=flag == "takes_proposals",
        voters=[1, 2, 3],
        matched={SOURCE: 33},
    )
    stall = Stall(held_s=8, hand_overs=9, peers_s={LEADER: 0, SOURCE: 7})
    scene.spies.decide_hand_over.assert_called_with(raft, scene.member.state.damage.health, HEALTH, stall)


@each_flag
def test_facts_about_the_own_files(scene, flag):
    scene.task.not_stored(OSError(errno.ENOSPC, "full"))
    scene.tick()
    file = DamagedFile(
        exists=flag == "has_file",
        size_bytes=900,
        in_use_bytes=700,
        available_bytes=500,
        is_in_doubt=flag == "is_in_doubt",
        sources=[LEADER, SOURCE],
    )
    scene.spies.decide_damaged_file.assert_called_once_with(file, scene.member.standing.evidence())
    scene.spies.decide_old_file.assert_called_with(500, 900, is_full=flag == "is_full")


@pytest.mark.parametrize("pins_files", [False, True])
def test_a_member_halts_only_for_a_deletion_that_its_system_allows(scene, monkeypatch, pins_files):
    monkeypatch.setattr(repair, "PINS_MAPPED_FILES", pins_files)
    scene.spies.decide_damaged_file.return_value = Delete("")
    scene.task.not_stored(OSError(errno.ENOSPC, "full"))
    scene.tick()
    assert scene.member.halt.called != pins_files


@pytest.mark.parametrize("flag", [None, "has_unsaved_snapshot"])
@pytest.mark.parametrize(("stored_index", "oldest_index"), [(15, 20), (25, 25)])
def test_facts_about_a_received_database(scene, flag, stored_index, oldest_index):
    scene.member.state.backend.consistent_index = stored_index
    for has_received in (False, True):
        scene.receive(30, 5)
        request = Request(is_pulling=True, asked={SOURCE}, has_received=has_received, refused_index=0)
        scene.spies.decide_arrival.assert_called_with(request, SOURCE, 30, has_unsaved_snapshot=bool(flag))
    scene.tick(3)
    file = ReceivedFile(
        index=30,
        term=5,
        waited_s=3,
        oldest_index=oldest_index,
        saved_index=40,
        term_in_log=TERM_IN_LOG,
        has_unsaved_snapshot=bool(flag),
    )
    scene.spies.decide_install.assert_called_once_with(file)


@pytest.mark.parametrize(
    ("index", "term"),
    [(30, TERM_IN_LOG - 1), (30, TERM_IN_LOG + 1), (19, TERM_IN_LOG), (41, TERM_IN_LOG)],
    ids=["earlier term", "later term", "older than the applied entries", "entry is not saved"],
)
def test_a_database_that_does_not_match_the_log_is_dropped_for_that_of_another_source(scene, index, term):
    scene.receive(index, term)
    scene.tick(LOG_WAIT_S + 1)
    scene.install.assert_not_called()
    scene.platform.databases.clean.assert_called_once_with(index)
    scene.tick()
    scene.spies.choose_source.assert_called_with([LEADER, SOURCE], [SOURCE], LEADER)
    scene.receive(30, TERM_IN_LOG, LEADER)
    scene.tick()
    scene.install.assert_called_once_with(Snapshot(30, TERM_IN_LOG, ConfState()))


def test_a_database_with_the_index_of_a_refused_one_must_be_sent_again(scene):
    for sender in (LEADER, SOURCE):
        scene.receive(30, TERM_IN_LOG, sender)
        assert scene.task.received is None
    assert scene.platform.databases.clean.call_count == 2
    scene.receive(30, TERM_IN_LOG)
    assert scene.task.received is not None


def test_a_database_is_wanted_only_from_a_healthy_source_and_while_no_entries_are_applied(scene):
    scene.reports[SOURCE] = PeerHealth(Health.DISPUTED)
    scene.spies.decide_repair.return_value = Pull([LEADER])
    scene.tick()
    assert list(filter(scene.task.wants_database_of, REPORTS)) == [LEADER]
    scene.member.state.damage.is_pulling = False
    assert not scene.task.wants_database_of(LEADER)


def test_a_full_volume_is_logged_once_and_tried_again_when_over_a_tenth_of_the_file_is_freed(scene, tmp_path):
    scene.task.not_stored(OSError(errno.ENOSPC, "full"))
    for freed_bytes, is_pulling in ((0, False), (90, False), (91, True)):
        scene.platform.volume_of(tmp_path / "snap").available_bytes = 500 + freed_bytes
        scene.tick()
        assert scene.task.is_pulling == is_pulling
        scene.member.log.error.assert_called_once()
