"""Applies the rule to one member, and answers the questions of others.

A member asks its peers for their reports before it campaigns or votes. Later, the responses on the peer port
show which peers belong to a recovered cluster. It asks such a peer for the record if it has joined that
cluster, and otherwise again and again, for as long as it dials that peer.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Final
lazy from pathlib import Path

from etcdpy.api.callbacks import result_of
from etcdpy.foundation.metrics import labels
from etcdpy.foundation.paths import is_present
from etcdpy.operations.fencing import codec, files, rule
from etcdpy.operations.fencing.contacts import Contact, Contacts
from etcdpy.operations.fencing.first_start import TIMEOUT_S, check_premise, exchange
from etcdpy.operations.fencing.records import History, MemberReport
from etcdpy.operations.fencing.writes import read_tail
from etcdpy.server.report.metric_names import family
from etcdpy.server.startup.bootstrap import BOOTSTRAP_TERM, layout
from etcdpy.server.startup.fence import FenceCause
lazy from etcdpy.foundation.metrics import Family
lazy from etcdpy.net.http1.client import HttpClient
lazy from etcdpy.operations.fencing.first_start import ReadRevisions
lazy from etcdpy.operations.fencing.records import Record
lazy from etcdpy.server.runtime import Runtime
lazy from etcdpy.storage import wal

# Pauses between requests to a peer, because checking each response decodes the end of our log. A member that
# has had a leader can no longer be fenced. It asks only to report the other cluster, so it pauses longer.
PAUSE_S: Final = 0.5
SERVING_PAUSE_S: Final = 2.0
PAUSES_PER_ADVICE: Final = 60  # how often a fenced member repeats its advice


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
        self._refuse_clients: Callable[[], None] = lambda: None
        self._member.node.abstain(True)

    @property
    def record(self) -> Record | None:
        return None if self._notes is None else self._notes.record

    async def check_start(self, read_revisions: ReadRevisions | None) -> None:
        """Raise BootstrapError if a recovered member must not start. Call this when the peer port is open."""
        node = self._member.node
        if self.record is not None and node.is_alone and node.term <= BOOTSTRAP_TERM:
            cause = await check_premise(self._client, self._report(), self.record, read_revisions)
            if cause is not None:
                raise self._fence.mark(self._member.log, cause)

    def start(self, refuse_clients: Callable[[], None]) -> None:
        """Let the member take part in elections, unless it is fenced. Call this when Raft has started."""
        self._refuse_clients = refuse_clients
        self._tasks.append(asyncio.create_task(self._guard_first_election()))

    def confirm_joined(self) -> None:
        """Remove the mark of `--set-aside`. Call this when the member has published its attributes."""
        # A new member knew no peers when it started, so ask them now.
        self._tasks.append(asyncio.create_task(self._ask_peers()))
        if files.is_set_aside(self._layout):
            self._store(lambda: files.remove_set_aside(self._file_system, self._layout))

    def successor_to_follow(self) -> int | None:
        return None

    async def stop(self) -> None:
        """Cancel all requests. Call this after the member has stopped."""
        tasks = [*self._tasks, *self._asking.values()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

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
        self._note(codec.load_report(body))
        return codec.dump_report(self._report())

    def called_by(self, cluster_id: int, member_id: int, peer_urls: str, *, is_leader: bool) -> None:
        if rule.replaces(self.record, MemberReport(History(cluster_id), member_id)):
            self._contacts.add(Contact(cluster_id, peer_urls, is_leader))

    def met_recovered(self, url: str, *, is_own_cluster: bool) -> None:
        is_needed = self._notes is None if is_own_cluster else self._has_asked_peers
        if is_needed and url not in self._asking and not self._member.is_stopped:
            self._asking[url] = asyncio.create_task(self._ask(url))
            self._asking[url].add_done_callback(lambda _: self._asking.pop(url))

    # Asking.

    async def _guard_first_election(self) -> None:
        """Ask the peers. Then attend to any fence, until the member has had a leader."""
        member = self._member
        try:
            with suppress(TimeoutError):
                # Until the log is applied, the list of members may lack the one that was recovered.
                await asyncio.wait_for(result_of(member.when_caught_up), TIMEOUT_S)
            # A cluster without a history id is still bootstrapping, so no recovery can have replaced it.
            if member.history_id.value:
                await self._ask_peers()
        finally:
            self._has_asked_peers = True
            self._enforce()
        pauses = 0
        while not member.is_stopped and (self._cause is not None or not member.node.has_had_leader):
            if self._cause is not None and not self._end_fence(self._cause):
                if pauses % PAUSES_PER_ADVICE == 0:
                    member.log.error("fenced after a recovery", error=self._fence.explain(self._cause))
                pauses += 1
                await self._ask_peers()
            await asyncio.sleep(PAUSE_S)

    async def _ask_peers(self) -> None:
        member = self._member
        peers = [peer for peer in member.state.membership.members if peer.id != member.member_id]
        await self._exchange(url for peer in peers for url in peer.peer_urls)

    async def _ask(self, url: str) -> None:
        """Exchange reports with a recovered peer. The final pause limits the rate of requests."""
        await self._exchange([url])
        await asyncio.sleep(SERVING_PAUSE_S if self._member.node.has_had_leader else PAUSE_S)

    async def _exchange(self, urls: Iterable[str]) -> None:
        """Exchange reports. All are read before any is judged, because one may exempt from another."""
        own = self._report()
        reports = await asyncio.gather(*(exchange(self._client, url, own) for url in urls))
        if self._member.is_stopped:
            return
        self._outlive(rule.outlived_by_peers(own.history, filter(None, reports)))
        for other in reports:
            if other is None or other.record is None:
                continue
            if other.cluster_id == own.cluster_id:
                self._inherit(other.record)
            else:
                self._judge(other, other.record)

    def _judge(self, other: MemberReport, record: Record) -> None:
        """Count this member's unread writes, fence or exempt it, and note the contact."""
        member = self._member
        has_had_leader = member.node.has_had_leader
        if member.cluster_id in record.cluster_ids:
            history = self._report().history
            unread = rule.count_unread(read_tail(member.node, history), record.logs)
            self._unread = unread if record.logs else None
            verdict = rule.check_old_member(history, self._exemptions, other, has_had_leader=has_had_leader)
            if verdict is rule.Verdict.FENCE:
                self._mark(other, unread)
            elif member.node.has_recent_leader and rule.is_successor(history, other):
                member.confirm_read(lambda error: self._outlive(() if error else [other.cluster_id]))
        self._note(other)

    def _mark(self, other: MemberReport, unread: int) -> None:
        known = () if self._cause is None else self._cause.by
        if other.cluster_id not in known:
            evidence = f"{other.name} at {other.peer_urls[0]} serves cluster {other.cluster_id:x}"
            self._cause = FenceCause(left_out=unread, evidence=evidence, by=(*known, other.cluster_id))
            self._enforce()
            self._fence.mark(self._member.log, self._cause)

    def _end_fence(self, cause: FenceCause) -> bool:
        """End the fence if a leader or a peer's exemption shows that the old cluster is in use."""
        if not (self._member.node.has_had_leader or (cause.by and self._exemptions.cover(cause.by))):
            return False
        self._outlive(cause.by)
        self._store(self._fence.remove)
        self._cause = None
        self._enforce()
        self._member.log.warn("no longer fenced, because this member's own cluster is in use")
        return True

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
        is_own_cluster = tail.history.cluster_id == member.cluster_id
        writes = 0 if is_own_cluster else rule.count_set_aside(tail, source_logs, record)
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
        )

    def _note(self, other: MemberReport) -> None:
        own = self._report()
        if rule.are_rivals(own, other):
            old = own if own.is_fenced or own.unread is not None else other
            urls = ",".join(other.peer_urls)
            contact = Contact(other.cluster_id, urls, other.has_leader, old.name, old.unread, old.is_fenced)
            self._contacts.add(contact)


def _may_exist(path: Path) -> bool:
    """Keep the metrics and their warning while the disk fails."""
    try:
        return is_present(path)
    except OSError:
        return True
