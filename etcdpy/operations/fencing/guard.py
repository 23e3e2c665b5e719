"""Applies the rule to one member, and answers the questions of others.

A member asks its peers for their reports before it campaigns or votes. Later, the responses on the peer port
show which peers belong to a recovered cluster. It asks such a peer for the record if it has joined that
cluster, and otherwise again and again, for as long as it dials that peer.

A member has *a replica's flags* if it has `--learner-serves-clients` and `--join`, even as a voter. Its
cluster spans sites, so it also consults the `witnesses` before it votes.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final
lazy from pathlib import Path

from etcdpy.api.callbacks import result_of
from etcdpy.foundation.metrics import labels
from etcdpy.foundation.paths import is_present
from etcdpy.net.tasks import cancel_all
from etcdpy.operations.fencing import codec, files, rule
from etcdpy.operations.fencing.contacts import Contact, Contacts
from etcdpy.operations.fencing.first_start import TIMEOUT_S, check_premise, exchange
from etcdpy.operations.fencing.records import History, MemberReport
from etcdpy.operations.fencing.witnesses import add_peer_urls
from etcdpy.operations.fencing.writes import read_tail
from etcdpy.server.report.metric_names import family
from etcdpy.server.startup.advice import cannot_follow
from etcdpy.server.startup.bootstrap import BOOTSTRAP_TERM, layout
from etcdpy.server.startup.fence import FenceCause
lazy from etcdpy.foundation.metrics import Family
lazy from etcdpy.net.http1.client import HttpClient
lazy from etcdpy.operations.fencing.records import ArchivedCluster, LogTail, Record
lazy from etcdpy.operations.fencing.witnesses import ArchiveWitness
lazy from etcdpy.server.runtime import Runtime
lazy from etcdpy.storage import wal

# Pauses between requests to a peer, because checking each response decodes the end of our log. A member that
# has had a leader can no longer be fenced. It asks only to report the other cluster, so it pauses longer.
PAUSE_S: Final = 0.5
SERVING_PAUSE_S: Final = 2.0
PAUSES_PER_ADVICE: Final = 60  # how often a fenced member repeats its advice
LOOK_PAUSE_S: Final = 20.0  # between two looks at the witnesses, or at the URLs that a recovery has replaced
WITNESS_TIMEOUT_S: Final = 2 * TIMEOUT_S  # how long they can delay the first election


class Guard:
    """The fencing of one member. It implements `api.peer.recovery.RecoveryGuard`."""

    def __init__(self, runtime: Runtime, file_system: wal.Files, client: HttpClient) -> None:
        self._member = runtime.member
        self._fence = runtime.fence
        self._campaign_if_alone = runtime.campaign_if_alone
        self._file_system = file_system
        self._client = client
        self._layout = layout(self._member.config)
        self._notes = files.read_notes(self._layout.wal_dir, self._member.cluster_id)
        self._set_aside = files.read_set_aside(self._layout)
        self._unread: int | None = None  # see `MemberReport`
        self._contacts = Contacts(self._member)
        self._asking: dict[str, asyncio.Task[None]] = {}
        self._tasks: list[asyncio.Task[None]] = []
        self._exemptions = files.read_exemptions(self._layout.wal_dir)
        self._stored_exemptions = self._exemptions
        self._cause = self._fence.read()  # None unless this member is fenced
        self._has_asked_peers = False
        config = self._member.config
        self.has_replica_flags = bool(config.join and config.learner_serves_clients)
        self._learned_urls: set[str] = set()  # see `add_peer_urls`
        self._rivals: dict[str, MemberReport] = {}  # the latest answers of other clusters, by URL
        self._archived: list[ArchivedCluster] | None = None  # None until the archive has answered
        self._archived_revisions: dict[str, int] = {}
        self._tail: tuple[object, LogTail] | None = None  # with the state of the log that it describes
        self._refuse_clients: Callable[[], None] = lambda: None
        self._member.node.abstain(True)

    @property
    def record(self) -> Record | None:
        return None if self._notes is None else self._notes.record

    async def check_start(self, archive: ArchiveWitness | None) -> None:
        """Raise BootstrapError if a recovered member must not start. Call this when the peer port is open."""
        node = self._member.node
        if self.record is not None and node.is_alone and node.term <= BOOTSTRAP_TERM:
            cause = await check_premise(self._client, self._report(), self.record, archive)
            if cause is not None:
                raise self._fence.mark(self._member.log, cause)

    def start(
        self, refuse_clients: Callable[[], None], archive: ArchiveWitness | None, open_api: Callable[[], Any]
    ) -> None:
        """Let the member take part in elections, unless it is fenced. Call this when Raft has started."""
        self._refuse_clients = refuse_clients
        looks = [partial(self._look_at_join_urls, open_api), partial(self._look_at_archive, archive)]
        self._tasks.append(asyncio.create_task(self._guard_first_election([*looks, self._ask_replaced])))

    def successor_to_follow(self) -> int | None:
        """Return the id of the cluster that this read replica should join in place of its own, or None.

        That cluster has replaced this member's, has a leader, and has all writes that the log has now.
        """
        if not (self.has_replica_flags and self._rivals):
            return None
        return rule.choose_successor(self._full_report(), self._exemptions, self._rivals.values())

    def confirm_joined(self) -> None:
        """Remove the mark of `--set-aside`. Call this when the member has published its attributes."""
        # A new member knew no peers when it started, so ask them now.
        self._tasks.append(asyncio.create_task(self._ask_peers()))
        if files.is_set_aside(self._layout):
            self._store(lambda: files.remove_set_aside(self._file_system, self._layout))

    async def stop(self) -> None:
        """Cancel all requests. Call this after the member has stopped."""
        await cancel_all([*self._tasks, *self._asking.values()])

    def families(self) -> Iterator[Family]:
        """Yield the metrics."""
        yield from self._contacts.families()
        unread = self._contacts.unread()
        homes = (self._layout.data_dir, self._layout.snap_dir)
        for copy, writes in self._notes.unread.items() if self._notes else ():
            if any(_may_exist(home / copy) for home in homes):
                unread[self._member.config.name] = writes
        left_out = family("etcdpy_recovery_left_out_writes")
        for name, writes in sorted(unread.items()):
            left_out.add(writes, labels(member=name))
        yield left_out

    # For the peer port.

    @property
    def replaced_ids(self) -> set[int] | None:
        return None if self.record is None else self.record.in_force.cluster_ids

    def answer(self, body: bytes) -> bytes:
        other = codec.load_report(body)
        self._note(other)
        if rule.may_succeed(self._report().history, other):
            self._outlive_if_serving(other.cluster_id)
        # A recovered member needs the log of a learner for its first start, when it has no history id yet.
        is_checked = other.record is not None and not other.history.history_id
        return codec.dump_report(self._full_report() if is_checked else self._report())

    def called_by(self, cluster_id: int, member_id: int, peer_urls: str, *, is_leader: bool) -> None:
        if rule.replaces(self.record, MemberReport(History(cluster_id), member_id)):
            self._contacts.add(Contact(cluster_id, peer_urls, is_leader))

    def met_recovered(self, url: str, *, is_own_cluster: bool) -> None:
        is_needed = self._notes is None if is_own_cluster else self._has_asked_peers
        if is_needed and url not in self._asking and not self._member.is_stopped:
            self._asking[url] = asyncio.create_task(self._ask(url))
            self._asking[url].add_done_callback(lambda _: self._asking.pop(url))

    # Asking.

    async def _guard_first_election(self, looks: Iterable[Callable[[], Awaitable[None]]]) -> None:
        """Ask the witnesses and the peers. Then keep asking, for as long as their answers can matter."""
        member = self._member
        try:
            with suppress(TimeoutError):
                # Until the log is applied, the list of members may lack the one that was recovered.
                await asyncio.wait_for(result_of(member.when_caught_up), TIMEOUT_S)
            first_looks = {look: asyncio.ensure_future(look()) for look in looks}
            for look, first in first_looks.items():
                self._tasks += [first, asyncio.create_task(_repeat(look, first))]
            # A cluster without a history id is still bootstrapping, so no recovery can have replaced it.
            if member.history_id.value:
                if self.has_replica_flags:
                    await asyncio.wait(first_looks.values(), timeout=WITNESS_TIMEOUT_S)
                await self._ask_peers()
        finally:
            self._has_asked_peers = True
            self._enforce()
        pauses = 0
        while not member.is_stopped and (
            self.has_replica_flags or self._cause is not None or not member.node.has_had_leader
        ):
            if self._cause is not None:
                self._end_fence(self._cause)
            if self._cause is not None or self._seeks_successor:
                if pauses % PAUSES_PER_ADVICE or self._advise():
                    pauses += 1
                await self._ask_peers()
            else:
                self._rivals.clear()
            await asyncio.sleep(PAUSE_S)

    @property
    def _seeks_successor(self) -> bool:
        """Whether this member has a replica's flags, and could be fenced by a successor, or follow one."""
        is_new = not self._member.node.has_had_leader
        return self.has_replica_flags and (is_new or rule.is_stranded(self._report()))

    def _advise(self) -> bool:
        """Log what the operator has to do about this member. Return whether there is anything."""
        if self._cause is not None:
            self._member.log.error("fenced after a recovery", error=self._fence.explain(self._cause))
        own = self._full_report()
        serving = [new for new in self._rivals.values() if new.has_leader and rule.replaces(new.record, own)]
        if not (self.has_replica_flags and own.tail and serving) or self.successor_to_follow():
            return self._cause is not None
        obstacle = rule.find_obstacle(own, self._exemptions, serving[0]) or "another recovered one serves too"
        advice = cannot_follow(self._layout.data_dir, self._layout.wal_dir, serving[0].cluster_id, obstacle)
        self._member.log.error("this read replica cannot follow a recovered cluster", error=advice)
        return True

    async def _look_at_join_urls(self, open_api: Callable[[], Any]) -> None:
        if self._seeks_successor and self._member.history_id.value:
            await add_peer_urls(self._member, open_api, self._learned_urls)

    async def _look_at_archive(self, archive: ArchiveWitness | None) -> None:
        if (archived := [] if archive is None else await archive.list_clusters()) is None:
            return
        self._archived = archived
        if archive is None or not self._has_asked_peers:  # they may exempt this member
            return
        self._judge_archive()
        # Report the other side of a recovery if it has uploaded writes since the last look. The replicas of
        # a replaced cluster may still upload writes that the recovery has.
        record = self.record
        floors = {old: record.revision for old in archived if record and record.names(old.history)}
        floors |= dict.fromkeys(rule.find_successors(self._report().history, archived), 0)
        for rival, floor in floors.items():
            if (revision := await archive.read_revision(rival.timeline)) is not None:
                if revision > max(floor, self._archived_revisions.get(rival.timeline, revision)):
                    self._note_archived(rival, has_leader=True)
                self._archived_revisions[rival.timeline] = revision

    async def _ask_replaced(self) -> None:
        """Ask at the URLs that the recovery has replaced. Their members may not list ours, and never dial."""
        while self._has_asked_peers and self.record is not None and self._member.node.has_recent_leader:
            listed = {url for peer in self._member.state.membership.members for url in peer.peer_urls}
            if not await self._exchange(set(self.record.peer_urls) - listed):
                return
            await asyncio.sleep(SERVING_PAUSE_S)  # a contact expires unless it is renewed

    async def _ask_peers(self) -> None:
        member = self._member
        peers = [peer for peer in member.state.membership.members if peer.id != member.member_id]
        await self._exchange(self._learned_urls.union(*(peer.peer_urls for peer in peers)))
        self._judge_archive()

    async def _ask(self, url: str) -> None:
        """Exchange reports with a recovered peer. The final pause limits the rate of requests."""
        await self._exchange([url])
        await asyncio.sleep(SERVING_PAUSE_S if self._member.node.has_had_leader else PAUSE_S)

    async def _exchange(self, urls: Collection[str]) -> bool:
        """Return whether a rival answers. All are read first, because one may exempt from another."""
        own = self._report()
        reports = await asyncio.gather(*(exchange(self._client, url, own) for url in urls))
        if self._member.is_stopped:
            return False
        if self._exemptions.is_overruling and not self._has_asked_peers:
            found = [other.cluster_id for other in reports if other and rule.may_succeed(own.history, other)]
            self._exemptions = self._exemptions.with_overruled(found, is_overruling=True)
        self._outlive(rule.outlived_by_peers(own.history, filter(None, reports)))
        for url, other in zip(urls, reports, strict=True):
            self._rivals.pop(url, None)
            if other is None:
                continue
            if other.record is not None and other.cluster_id == own.cluster_id:
                self._inherit(other.record)
            elif other.record is not None:
                self._judge(other, other.record)
            if rule.are_rivals(own, other):
                self._rivals[url] = other
                self._note(other)
        return not self._rivals.keys().isdisjoint(urls)

    def _judge(self, other: MemberReport, record: Record) -> None:
        """Count this member's unread writes, and fence or exempt it."""
        own = self._report()
        unread = None
        if own.cluster_id in record.cluster_ids and record.logs and not record.is_rewind:
            unread = rule.count_unread(self._read_tail(), record.logs)
            self._unread = unread
        has_had_leader = self._member.node.has_had_leader
        verdict = rule.check_old_member(own, self._exemptions, other, has_had_leader=has_had_leader)
        if verdict is rule.Verdict.FENCE:
            evidence = f"{other.name} at {other.peer_urls[0]} serves cluster {other.cluster_id:x}"
            self._mark(other.cluster_id, evidence, unread)
        elif rule.may_succeed(own.history, other):
            self._outlive_if_serving(other.cluster_id)

    def _judge_archive(self) -> None:
        """Fence or exempt this member because of the successors in the last listing of the archive.

        The archive does not show that a successor still runs, and a clone can write to it. So it fences only
        members that are set up for two sites, where a cut link can hide the successor.
        """
        if self._archived is None or self._member.is_stopped:
            return
        node = self._member.node
        successors = rule.find_successors(self._report().history, self._archived)
        if self._exemptions.is_overruling:
            found = [successor.history.cluster_id for successor in successors]
            self._exemptions = self._exemptions.with_overruled(found, is_overruling=False)
            self._store(self._write_exemptions)
        for successor in successors:
            cluster_id = successor.history.cluster_id
            is_spared = rule.is_spared(self._exemptions, cluster_id, has_had_leader=node.has_had_leader)
            if self.has_replica_flags and not is_spared:
                evidence = f"timeline {successor.timeline} of the archive belongs to cluster {cluster_id:x}"
                self._mark(cluster_id, evidence, None)
            elif node.has_recent_leader and not self._exemptions.cover([cluster_id]):
                self._note_archived(successor, has_leader=False)
            self._outlive_if_serving(cluster_id)

    def _mark(self, cluster_id: int, evidence: str, unread: int | None) -> None:
        known = self._cause or FenceCause()
        if cluster_id not in known.by or (known.left_out is None and unread is not None):
            self._cause = FenceCause(left_out=unread, evidence=evidence, by=tuple({*known.by, cluster_id}))
            self._enforce()
            self._fence.mark(self._member.log, self._cause)

    def _outlive_if_serving(self, cluster_id: int) -> None:
        if self._member.node.has_recent_leader and cluster_id not in self._stored_exemptions.outlived:
            self._member.confirm_read(lambda error: self._outlive(() if error else [cluster_id]))

    def _end_fence(self, cause: FenceCause) -> None:
        """End the fence if a leader or a peer's exemption shows that the old cluster is in use."""
        if not (self._member.node.has_had_leader or (cause.by and self._exemptions.cover(cause.by))):
            return
        self._outlive(cause.by)
        self._store(self._fence.remove)
        self._cause = None
        self._enforce()
        self._member.log.warn("no longer fenced, because this member's own cluster is in use")

    def _outlive(self, cluster_ids: Iterable[int]) -> None:
        self._exemptions = self._exemptions._replace(outlived=self._exemptions.outlived.union(cluster_ids))
        # The next start needs the exemptions on disk. So retry a write that has failed, even if no id is new.
        if self._exemptions != self._stored_exemptions:
            self._store(self._write_exemptions)

    def _write_exemptions(self) -> None:
        files.write_exemptions(self._file_system, self._layout.wal_dir, self._exemptions)
        self._stored_exemptions = self._exemptions

    def _enforce(self) -> None:
        member = self._member
        member.node.abstain(self._cause is not None or not self._has_asked_peers)
        if not (member.is_stopped or member.node.has_had_leader):
            member.run(self._campaign_if_alone if self._cause is None else self._refuse_clients)

    def _inherit(self, record: Record) -> None:
        """Store the record of the cluster that this member has joined, and compare its old log with it."""
        if self._notes is not None:
            return
        member = self._member
        tail, kept_name, source_logs, _ = self._set_aside
        is_unwanted = tail.history.cluster_id == member.cluster_id or record.is_rewind
        writes = 0 if is_unwanted else rule.count_set_aside(tail, source_logs, record)
        if writes:
            member.log.warn(
                f"the old data of {member.config.name} may have {writes} writes that this cluster lacks",
                remedy="run `etcdpyctl doctor`",
            )
        notes = files.Notes(record, {kept_name: writes} if writes else {})
        self._notes = notes
        wal_dir = self._layout.wal_dir
        self._store(lambda: files.write_notes(self._file_system, wal_dir, member.cluster_id, notes))

    def _store(self, change: Callable[[], object]) -> None:
        """Change a file. A failure does not stop the member, and its next start tries again."""
        try:
            change()
        except OSError as error:
            self._member.log.warn("failed to update the files of a recovery", error=error)

    def _report(self) -> MemberReport:
        member = self._member
        return MemberReport(
            history=History(member.cluster_id, member.history_id.value),
            member_id=member.member_id,
            name=member.config.name,
            peer_urls=tuple(map(str, member.config.initial_advertise_peer_urls)),
            revision=member.state.store.revision,
            has_leader=member.node.has_recent_leader,
            is_restored=bool(member.history_id.lineage.origin),
            record=self.record,
            unread=self._unread,
            outlived=self._exemptions.outlived,
            is_fenced=self._cause is not None,
            is_learner=member.is_learner,
            last_index=member.node.last_index,
        )

    def _full_report(self) -> MemberReport:
        """Return the report, with the end of the log if this is a learner without a leader."""
        own = self._report()
        is_role_known = self._member.node.applied >= self._member.node.commit  # any entry may promote it
        return replace(own, tail=self._read_tail()) if rule.is_stranded(own) and is_role_known else own

    def _read_tail(self) -> LogTail:
        node = self._member.node
        history = self._report().history
        state = (history, node.last_index, node.term_at(node.last_index), node.commit, node.applied)
        if self._tail is None or self._tail[0] != state:
            self._tail = (state, read_tail(node, history))
        return self._tail[1]

    def _note_archived(self, rival: ArchivedCluster, *, has_leader: bool) -> None:
        contact = Contact(rival.history.cluster_id, f"timeline {rival.timeline} of the archive", has_leader)
        self._contacts.add(contact, 3 * LOOK_PAUSE_S)

    def _note(self, other: MemberReport) -> None:
        own = self._report()
        if rule.are_rivals(own, other):
            old = own if own.is_fenced or own.unread is not None else other
            urls = ",".join(other.peer_urls)
            contact = Contact(other.cluster_id, urls, other.has_leader, old.name, old.unread, old.is_fenced)
            self._contacts.add(contact)


async def _repeat(look: Callable[[], Awaitable[None]], first: Awaitable[None]) -> None:
    """Call `look` now and then, after `first`. A look that hangs delays the next, so they never pile up."""
    await first
    while True:
        await asyncio.sleep(LOOK_PAUSE_S)
        await look()


def _may_exist(path: Path) -> bool:
    """Keep the metrics and their warning while the disk fails."""
    try:
        return is_present(path)
    except OSError:
        return True
