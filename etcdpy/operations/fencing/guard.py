"""Applies the rule to one member, and answers the questions of others.

A recovered cluster marks its responses on the peer port. So an ordinary member sends no request of its own.
It asks only a peer that has this mark: for the record if it has joined that cluster, and otherwise again and
again, for as long as it dials that peer.
"""

import asyncio
from collections.abc import Callable, Iterator
from typing import Final
lazy from pathlib import Path

from etcdpy.foundation.metrics import labels
from etcdpy.foundation.paths import is_present
from etcdpy.operations.fencing import codec, files, rule
from etcdpy.operations.fencing.contacts import Contact, Contacts
from etcdpy.operations.fencing.first_start import check_premise, exchange
from etcdpy.operations.fencing.records import History, MemberReport
from etcdpy.operations.fencing.writes import read_tail
from etcdpy.server.report.metric_names import family
from etcdpy.server.startup.bootstrap import BOOTSTRAP_TERM, layout
from etcdpy.server.startup.fence import Cause
lazy from etcdpy.foundation.metrics import Family
lazy from etcdpy.net.http1.client import HttpClient
lazy from etcdpy.operations.fencing.first_start import ReadRevisions
lazy from etcdpy.operations.fencing.records import Record
lazy from etcdpy.server.runtime import Runtime
lazy from etcdpy.storage import wal

# Each question decodes the end of the log. A member that has had a leader asks only for the report.
PAUSE_S: Final = 0.5
SERVING_PAUSE_S: Final = 2.0


class Guard:
    """The fencing of one member. It implements `api.peer.recovery.RecoveryGuard`."""

    def __init__(self, runtime: Runtime, file_system: wal.Files, client: HttpClient) -> None:
        self._member = runtime.member
        self._fence = runtime.fence
        self._file_system = file_system
        self._client = client
        self._layout = layout(self._member.config)
        self._notes = files.read_notes(self._layout.wal_dir, self._member.cluster_id)
        self._set_aside = files.read_set_aside(self._layout)
        self._unread: int | None = None  # see `MemberReport`
        self._contacts = Contacts(self._member)
        self._asking: dict[str, asyncio.Task[None]] = {}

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

    def confirm_joined(self) -> None:
        """Remove the mark of `--set-aside`. Call this when the member has published its attributes."""
        if files.is_set_aside(self._layout):
            self._store(lambda: files.remove_set_aside(self._file_system, self._layout))

    async def stop(self) -> None:
        """Cancel all requests. Call this after the member has stopped."""
        tasks = list(self._asking.values())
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
        if not (url in self._asking or self._member.is_stopped or (is_own_cluster and self._notes)):
            self._asking[url] = asyncio.create_task(self._ask(url))
            self._asking[url].add_done_callback(lambda _: self._asking.pop(url))

    # Asking.

    async def _ask(self, url: str) -> None:
        """Exchange reports with a recovered peer. The final pause limits the rate of requests."""
        other = await exchange(self._client, url, self._report())
        if other is not None and other.record is not None and not self._member.is_stopped:
            if other.cluster_id == self._member.cluster_id:
                self._inherit(other.record)
            else:
                self._judge(other, other.record)
        await asyncio.sleep(SERVING_PAUSE_S if self._member.node.has_had_leader else PAUSE_S)

    def _judge(self, other: MemberReport, record: Record) -> None:
        """Fence this member, or count its unread writes and note the contact."""
        member = self._member
        if member.cluster_id in record.cluster_ids:
            tail = read_tail(member.node, self._report().history)
            verdict = rule.check_old_member(tail, other, has_had_leader=member.node.has_had_leader)
            if verdict is rule.Verdict.FENCE:
                evidence = f"{other.name} at {other.peer_urls[0]} serves cluster {other.cluster_id:x}"
                member.fail("fenced after a recovery", self._fence.mark(member.log, Cause(evidence=evidence)))
                return
            self._unread = rule.count_unread(tail, record.logs) if record.logs else None
        self._note(other)

    def _inherit(self, record: Record) -> None:
        """Store the record of the cluster that this member has joined, and compare its old log with it."""
        if self._notes is not None:
            return
        member = self._member
        tail, kept_name, source_logs = self._set_aside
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

    def _store(self, change: Callable[[], None]) -> None:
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
        )

    def _note(self, other: MemberReport) -> None:
        own = self._report()
        if rule.are_rivals(own, other):
            old = other if own.unread is None else own
            urls = ",".join(other.peer_urls)
            self._contacts.add(Contact(other.cluster_id, urls, other.has_leader, old.name, old.unread))


def _may_exist(path: Path) -> bool:
    """Keep the metrics and their warning while the disk fails."""
    try:
        return is_present(path)
    except OSError:
        return True
