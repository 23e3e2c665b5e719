"""What a running member knows about the writes of its cluster, and about the recovery that has begun it."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from etcdpy.foundation.metrics import labels
from etcdpy.operations.fencing import files, last_write
from etcdpy.operations.fencing.files import LeftOut, Notes
from etcdpy.operations.fencing.rule import count_left_out, witnessed_after
from etcdpy.operations.fencing.saver import Saver, Stored
from etcdpy.operations.fencing.sides import DESCRIBED_ENTRIES_MAX, Activity, History, LogTail, Side
from etcdpy.server.report.metric_names import family
from etcdpy.server.runtime import NS_PER_S
from etcdpy.server.startup.bootstrap import BOOTSTRAP_TERM, layout

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.foundation.metrics import Family
    from etcdpy.operations.fencing.sides import Record
    from etcdpy.server.base.platform import Platform
    from etcdpy.server.core.member import Member

# Nothing shows whether an operator has copied the writes that were left out, so the warning ends by itself.
LEFT_OUT_S: Final = 24 * 3600.0


class Knowledge:
    """The source of one member's reports.

    Args:
        appended_at: when the log was last changed before this start.
    """

    def __init__(self, member: Member, platform: Platform, appended_at: float) -> None:
        self._member = member
        self._unix_ns = platform.unix_ns
        where = layout(member.config)
        self._notes = files.read_notes(where.wal_dir, member.cluster_id)
        self._is_set_aside = files.is_set_aside(where)
        self._old_tail = files.read_set_aside(where)
        stored = files.read_activity(where.wal_dir, self._history)
        went_back = Activity(went_back_at=files.read_went_back(where, member.cluster_id))
        self.activity = last_write.resumed(stored, member.node, appended_at).merged(went_back)
        on_disk = Stored(stored, self._notes, self._is_set_aside)
        self._saver = Saver(platform.files, where, member.log, on_disk)

    @property
    def record(self) -> Record | None:
        return None if self._notes is None else self._notes.record

    @property
    def _history(self) -> History:
        return History(self._member.cluster_id, self._member.history_id.value)

    def clock(self) -> float:
        return self._unix_ns() / NS_PER_S

    def side(self, receiver: Side | None = None) -> Side:
        """Check the log, and return this member's report."""
        member = self._member
        self._check_log()
        record = self.record
        if record is not None and record.time > self.clock():
            # The clock was set back, so the age is unknown. A wrong age must not hide an old cluster's write.
            record = replace(record, time=0.0)
        side = Side(
            history=self._history,
            member_id=member.member_id,
            name=member.config.name,
            peer_urls=tuple(map(str, member.config.initial_advertise_peer_urls)),
            has_leader=member.node.has_recent_leader,
            has_served=member.node.term > BOOTSTRAP_TERM,
            is_empty=last_write.has_bootstrapped(member.node) and member.state.store.revision == 1,
            activity=self.activity,
            record=record,
            witnessed={} if self._notes is None else self._notes.witnessed,
        )
        if receiver is None:
            return side
        if receiver.cluster_id == member.cluster_id and member.state.membership.is_removed(
            receiver.member_id
        ):
            return replace(side, activity=Activity())  # `--force-new-cluster` may have forked the log
        return replace(side, left_out=count_left_out(side, receiver, self._read_tail))

    def has_witnessed(self, cluster_id: int) -> bool:
        """Return whether a replaced cluster is known to have written since the recovery."""
        witnessed = () if self._notes is None else self._notes.witnessed
        return any(history.cluster_id == cluster_id for history in witnessed)

    def learn_from_peer(self, peer: Side) -> None:
        """Take over what a member of the same cluster knows."""
        member = self._member
        # A restore or a bootstrap with the same flags has the same ids, but another log. Its positions would
        # hide this cluster's writes. Until both have a history id, only the leader is known to share the log.
        is_leader = peer.has_leader and peer.member_id == member.leader_id
        is_same_log = is_leader or (bool(member.history_id.value) and peer.history == self._history)
        if is_same_log and not member.state.membership.is_removed(peer.member_id):
            self._check_log()
            self.activity = self.activity.merged(peer.activity)
        if self._notes is None and peer.record is not None:
            self._notes = Notes(peer.record, peer.witnessed)
            self.settle_set_aside()
        self.save()

    def learn_from_contact(self, other: Side) -> None:
        """Note whether a member of a related cluster has written, and which of its writes were left out."""
        if self._notes is None:
            return
        self._notes = replace(self._notes, witnessed=witnessed_after(self.side(), other))
        self._note_left_out(other.name, other.left_out)
        self.save()

    def settle_set_aside(self) -> None:
        """Compare the log that was set aside with the record, and remove its mark. The member has joined."""
        if self._is_set_aside and self._old_tail is not None and self.record is not None:
            self._note_left_out(self._member.config.name, self._old_tail.count_left_out(self.record))
        self._is_set_aside = False

    def families(self) -> Iterator[Family]:
        left_out = family("etcdpy_recovery_left_out_writes")
        for name, (writes, time) in sorted(self._notes.left_out.items()) if self._notes else ():
            if self.clock() - time < LEFT_OUT_S:
                left_out.add(writes, labels(member=name))
        yield left_out

    def save(self) -> None:
        """Check the log, and store the changes in the background."""
        self._check_log()
        self._saver.save(self._history, Stored(self.activity, self._notes, self._is_set_aside))

    async def close(self, *, saves: bool) -> None:
        """Wait for the running save, and perhaps store the last changes."""
        await self._saver.wait()
        if saves:
            self.save()
            await self._saver.wait()

    def _note_left_out(self, name: str, writes: int) -> None:
        assert self._notes is not None, "only a recovered cluster can have left out writes"
        earlier = self._notes.left_out.get(name)
        if not writes or (earlier is not None and earlier.writes >= writes):
            return
        left_out = {**self._notes.left_out, name: LeftOut(writes, self.clock())}
        self._notes = replace(self._notes, left_out=left_out)
        self._member.log.warn(
            f"the old data of {name} may have {writes} writes that this cluster lacks",
            remedy="run `etcdpyctl doctor`",
        )

    def _check_log(self) -> None:
        member = self._member
        self.activity = last_write.updated(self.activity, member.node, self.clock(), member.client_revocation)

    def _read_tail(self) -> LogTail:
        node = self._member.node
        first_index = max(node.first_index, node.last_index - DESCRIBED_ENTRIES_MAX)
        ids = {
            entry.index: last_write.write_id(entry) for entry in node.entries(first_index, node.last_index)
        }
        writes = {index: request_id for index, request_id in ids.items() if request_id}
        return LogTail(self._history, self._member.member_id, first_index, writes)
