"""What the guard of an old member does with its peers' answers. The test decides when those arrive."""

import asyncio
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest

from etcdpy.operations.fencing import files, guard
from etcdpy.operations.fencing.records import ArchivedCluster, History, LogTail, MemberReport, Record
from etcdpy.raft.messages import Entry, EntryType, Message, MessageType
from etcdpy.server.interfaces.errors import Stopped
from etcdpy.server.startup.fence import FENCED_NAME, Fence
from etcdpy.storage import wal
from tests.api.rpc.harness import run_async
from tests.raft.network import member_with

OLD = History(1, 5)
NEW_ID = 2
RECORD = Record(50, frozenset({OLD}))
RECOVERED = MemberReport(History(NEW_ID, 6), 9, "new", ("url-2",), has_leader=True, record=RECORD)
TIMELINE = ArchivedCluster("timeline", RECOVERED.history, frozenset({OLD}))


class OldMember:
    """One of three voters, with a real Raft core and real files.

    Attributes:
        answers: the report at each peer URL. The other peers are silent.
        has_answers: set this to let the answers arrive.
        archived: what the archive lists, or None if it cannot be read.
        join_urls: with any, the member has a replica's flags.
    """

    def __init__(self, directory):
        self.directory = directory
        self.answers = {"url-2": RECOVERED}
        self.has_answers = asyncio.Event()
        self.fence = Fence(Mock(data_dir=directory), wal.RealFiles(unsafe_no_fsync=True), directory)
        self.guard = None
        self.archived = []
        self.revision = 1
        self.join_urls = ()
        self.is_learner = False
        self.api = AsyncMock()
        self.api.list_at.return_value.view = None

    async def list_clusters(self):
        return self.archived

    async def read_revision(self, _timeline_id):
        return self.revision

    async def exchange(self, _client, url, _own):
        await self.has_answers.wait()
        return self.answers.get(url)

    async def start(self):
        if self.guard is not None:
            await self.guard.stop()
        self.raft = member_with(1, (1, 2, 3), 1, term=1)
        self.member = Mock(cluster_id=OLD.cluster_id, member_id=1, is_stopped=False, clock=float)
        self.member.node = self.raft.node
        self.member.history_id.value = OLD.history_id
        self.member.config.initial_advertise_peer_urls = ()
        self.member.config.join = self.join_urls
        self.member.config.join_optional_urls = ()
        self.member.is_learner = self.is_learner
        self.member.state.membership.members = [
            Mock(id=id_, peer_urls=[f"url-{id_}"], client_urls=[f"client-{id_}"]) for id_ in (1, 2, 3)
        ]
        self.member.run = lambda callback: callback()
        self.member.when_caught_up = lambda done: done(None)
        self.refuse_clients = Mock()
        runtime = Mock(member=self.member, fence=self.fence)
        self.guard = guard.Guard(runtime, wal.RealFiles(unsafe_no_fsync=True), Mock())
        self.guard.start(self.refuse_clients, self, lambda: self.api)
        await run_tasks()

    async def receive_answers(self):
        self.has_answers.set()
        await run_tasks()

    def follow_leader(self):
        self.raft.node.step(Message(MessageType.HEARTBEAT, from_=3, to=1, term=self.raft.node.term))

    def takes_part(self):
        """Return whether the member campaigns, and whether it answers a candidate."""
        node = self.raft.node
        node.campaign()
        node.step(Message(MessageType.VOTE, from_=3, to=1, term=node.term + 1, index=9, log_term=1))
        types = {message.type for message in self.raft.turn().messages}
        return not types.isdisjoint({MessageType.PRE_VOTE, MessageType.VOTE}), MessageType.VOTE_RESP in types


async def run_tasks():
    """Let the guard get as far as it can. Nothing here waits for a timer or a socket."""
    for _ in range(60):
        await asyncio.sleep(0)


@pytest.fixture
def old(tmp_path, monkeypatch):
    old = OldMember(tmp_path)
    monkeypatch.setattr(guard, "exchange", old.exchange)
    monkeypatch.setattr(guard, "layout", lambda _: Mock(wal_dir=tmp_path, data_dir=tmp_path))
    monkeypatch.setattr(guard, "PAUSE_S", 0)
    monkeypatch.setattr(guard, "LOOK_PAUSE_S", 0)
    monkeypatch.setattr(guard, "SERVING_PAUSE_S", 0)
    return old


@pytest.fixture
def of_two_sites(old):
    """A member with a replica's flags, whose peers are silent."""
    old.join_urls = ("client-2", "client-4")
    old.answers.clear()
    old.has_answers.set()
    return old


@run_async
async def test_a_member_neither_campaigns_nor_votes_until_it_has_asked_its_peers(old):
    await old.start()
    old.answers.clear()
    assert old.takes_part() == (False, False)
    await old.receive_answers()
    assert old.takes_part() == (True, True)
    assert not old.refuse_clients.called


@run_async
async def test_an_unexpected_error_of_a_question_does_not_keep_a_member_from_voting(old, monkeypatch):
    monkeypatch.setattr(guard, "exchange", Mock(side_effect=RuntimeError))
    await old.start()
    assert old.takes_part() == (True, True)


@run_async
async def test_a_fence_holds_after_a_restart_without_the_new_cluster(old):
    await old.start()
    await old.receive_answers()
    for _ in range(2):
        assert (old.takes_part(), old.refuse_clients.called) == ((False, False), True)
        old.answers.clear()
        await old.start()


@run_async
async def test_a_waiting_member_is_fenced_when_the_new_cluster_gets_a_leader(old):
    await old.start()
    old.answers["url-2"] = replace(RECOVERED, has_leader=False)
    await old.receive_answers()
    assert old.takes_part() == (True, True)
    old.answers["url-2"] = RECOVERED
    old.guard.met_recovered("url-2", is_own_cluster=False)
    await run_tasks()
    assert old.takes_part() == (False, False)


@run_async
async def test_a_member_that_has_had_a_leader_is_not_fenced(old):
    await old.start()
    old.follow_leader()
    old.raft.node.forget_leader()
    await old.receive_answers()
    assert (old.takes_part(), old.fence.read()) == ((True, True), None)


@run_async
async def test_a_leader_ends_the_fence_for_good(old):
    await old.start()
    await old.receive_answers()
    old.follow_leader()
    await run_tasks()
    await old.start()
    assert (old.takes_part(), old.fence.read()) == ((True, True), None)


@pytest.mark.parametrize("error", [None, Stopped()])
@run_async
async def test_only_a_confirmed_quorum_exempts_a_member(old, error):
    await old.start()
    old.follow_leader()
    old.member.confirm_read = lambda done: done(error)
    await old.receive_answers()
    await old.start()
    assert (old.fence.read() is None) == (error is None)


@run_async
async def test_an_exemption_is_stored_once_the_disk_has_room_again(old, monkeypatch):
    await old.start()
    old.follow_leader()
    old.member.confirm_read = lambda done: done(None)
    with monkeypatch.context() as full_disk:
        full_disk.setattr(wal, "replace_file", Mock(side_effect=OSError("full")))
        await old.receive_answers()
    old.guard.met_recovered("url-2", is_own_cluster=False)
    await run_tasks()
    await old.start()
    assert (old.takes_part(), old.fence.read()) == ((True, True), None)


@pytest.mark.parametrize("is_fenced_first", [False, True])
@run_async
async def test_a_peer_that_has_outlived_the_new_cluster_exempts_a_member(old, is_fenced_first):
    await old.start()
    if is_fenced_first:
        await old.receive_answers()
    old.answers["url-3"] = MemberReport(OLD, 3, outlived=frozenset({NEW_ID}))
    await old.receive_answers()
    assert (old.takes_part(), old.fence.read()) == ((True, True), None)
    assert old.refuse_clients.called == is_fenced_first
    assert files.read_exemptions(old.directory).outlived == {NEW_ID}


@run_async
async def test_the_marker_of_an_earlier_release_holds_and_gets_the_id_of_the_new_cluster(old):
    (old.directory / FENCED_NAME).touch()
    await old.start()
    await old.receive_answers()
    assert (old.takes_part(), old.fence.read().by) == ((False, False), (NEW_ID,))


@pytest.mark.parametrize("is_rewind", [False, True])
@run_async
async def test_a_fence_advises_a_replay_unless_the_recovery_went_back_in_time(old, monkeypatch, is_rewind):
    monkeypatch.setattr(guard, "read_tail", lambda *_: LogTail(OLD, 1, {1: 101, 2: 102}))
    record = replace(RECORD, logs=(LogTail(OLD, 1, {1: 101}),), is_rewind=is_rewind)
    old.answers["url-2"] = replace(RECOVERED, record=record)
    await old.start()
    await old.receive_answers()
    assert ("lost-writes" in str(old.fence.explain(old.fence.read()))) != is_rewind


@run_async
async def test_a_member_is_fenced_even_if_it_cannot_store_that(old, monkeypatch):
    await old.start()
    monkeypatch.setattr(wal, "replace_file", Mock(side_effect=OSError("full")))
    await old.receive_answers()
    assert (old.takes_part(), old.fence.read()) == ((False, False), None)


@run_async
async def test_a_member_finds_a_recovered_one_that_it_no_longer_lists(of_two_sites):
    old = of_two_sites
    old.api.list_at.return_value.view = Mock(cluster_id=NEW_ID, members=[Mock(peer_urls=["url-4"])])
    await old.start()
    assert old.takes_part() == (True, True)  # a client port is no evidence
    assert {call.args for call in old.api.list_at.call_args_list} == {("client-4",)}
    old.answers["url-4"] = RECOVERED
    await old.start()
    assert (old.takes_part(), old.fence.read().by) == ((False, False), (NEW_ID,))


@pytest.mark.parametrize("has_replica_flags", [False, True])
@run_async
async def test_the_archive_fences_a_member_with_a_replicas_flags_until_its_leader_arrives(
    of_two_sites, has_replica_flags
):
    old = of_two_sites
    old.join_urls *= has_replica_flags
    old.archived = [TIMELINE]
    await old.start()
    assert old.takes_part() == (not has_replica_flags,) * 2
    if has_replica_flags:
        assert "timeline of the archive belongs to cluster 2. Nothing was" in str(
            old.fence.explain(old.fence.read())
        )
    old.follow_leader()
    await run_tasks()
    await old.start()
    assert (old.takes_part(), old.fence.read()) == ((True, True), None)


@run_async
async def test_witnesses_that_hang_fence_nobody(of_two_sites, monkeypatch):
    old = of_two_sites
    old.list_clusters = asyncio.Event().wait
    old.api.list_at = lambda _url: asyncio.Event().wait()
    await old.start()
    assert old.takes_part() == (False, False)
    monkeypatch.setattr(guard, "WITNESS_TIMEOUT_S", 0)
    await old.start()
    assert old.takes_part() == (True, True)


@run_async
async def test_a_serving_member_outlives_a_timeline_and_reports_its_writes(of_two_sites):
    def is_split():
        return "etcdpy_split_brain{" in "".join(family.text for family in old.guard.families())

    old = of_two_sites
    await old.start()
    old.follow_leader()
    old.member.confirm_read = lambda done: done(None)
    old.archived = [TIMELINE]
    await run_tasks()
    assert (old.member.log.warn.called, is_split()) == (True, False)
    old.revision += 1
    await run_tasks()
    assert is_split()
    await old.start()
    assert (old.takes_part(), old.fence.read()) == ((True, True), None)


@run_async
async def test_going_back_exempts_from_what_the_archive_has_when_it_first_answers(of_two_sites):
    old = of_two_sites
    files.write_exemptions(wal.RealFiles(), old.directory, files.Exemptions(is_overruling=True))
    for old.archived in (None, [TIMELINE], [TIMELINE]):
        await old.start()
        assert old.takes_part() == (True, True)
    old.archived = [TIMELINE, TIMELINE._replace(history=History(3, 7))]
    await old.start()
    assert old.fence.read().by == (3,)


@run_async
async def test_a_replica_follows_for_as_long_as_the_successor_serves_and_has_its_writes(
    of_two_sites, monkeypatch
):
    old = of_two_sites
    old.is_learner = True
    kept = LogTail(OLD, 1, {1: 101}, is_kept=True)
    monkeypatch.setattr(
        guard,
        "read_tail",
        lambda node, _: replace(kept, writes={index: 100 + index for index in range(1, node.last_index + 1)}),
    )
    successor = replace(RECOVERED, record=replace(RECORD, logs=(kept,)))
    await old.start()
    old.follow_leader()
    old.raft.node.forget_leader()
    for answer, expected in ((successor, NEW_ID), (None, None), (successor, NEW_ID)):
        old.answers["url-2"] = answer
        await run_tasks()
        assert old.guard.successor_to_follow() == expected
    node = old.raft.node
    entries = [Entry(node.term, node.last_index + 1, EntryType.NORMAL, b"")]
    node.step(
        Message(
            MessageType.APP,
            from_=3,
            to=1,
            term=node.term,
            index=node.last_index,
            log_term=node.term_at(node.last_index),
            entries=entries,
        )
    )
    node.forget_leader()
    assert old.guard.successor_to_follow() is None
    await run_tasks()
    assert "it may lack writes that this member has" in old.member.log.error.call_args.kwargs["error"]
