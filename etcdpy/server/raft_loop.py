"""The loop that processes Raft's output: persist it, send its messages, apply the committed entries.

Raft returns its output as one `Ready` at a time. While the new entries of a `Ready` are being saved, its
committed entries are applied, and new requests accumulate for the next `Ready`. A leader sends its messages
before the save finishes (Raft thesis, section 10.2.1). A follower sends them afterwards, because they
acknowledge that the entries are on its disk.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from etcdpy.raft.messages import Role

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from etcdpy.raft.messages import Message, Ready
    from etcdpy.server.disk.log_writer import Disk, RaftStorage
    from etcdpy.server.member import Member


class Transport(Protocol):
    """Sends raft messages to the other members."""

    def send(self, messages: Sequence[Message]) -> None:
        """Send the messages. Never blocks; messages may be lost."""


class RaftLoop:
    """Processes the raft output of one member. Everything here runs on the event loop.

    After the member has stopped, no further output is processed. A save in progress still reaches the disk.
    """

    def __init__(
        self,
        member: Member,
        storage: RaftStorage,
        disk: Disk,
        transport: Transport,
        call_soon: Callable[[Callable[[], None]], object],
    ) -> None:
        self._member = member
        self._storage = storage
        self._disk = disk
        self._transport = transport
        self._call_soon = call_soon
        self._is_scheduled = False
        self._reported_index = member.applied_index  # last index reported to Raft and the background tasks
        self._saving: Ready | None = None
        self._held_messages: Sequence[Message] = ()
        self.on_turn_end: Callable[[], None] = _nothing
        """Called after each turn, so that connections flush their responses together."""
        member.on_work = self.wake
        member.on_applied = self._applied

    def wake(self) -> None:
        """Schedule a loop turn, unless one is already scheduled or a save is in progress.

        The turn runs after the event loop has read all available requests, so they share one batch.
        """
        if not self._is_scheduled and self._saving is None and not self._member.is_stopped:
            self._is_scheduled = True
            self._call_soon(self._run_turn)

    def tick(self) -> None:
        """Tick the member. Called once per heartbeat interval."""
        if not self._member.is_stopped:
            self._member.tick()
            self.wake()

    def _run_turn(self) -> None:
        """Process one `Ready` after another, until raft has no more output or a save is in progress."""
        self._is_scheduled = False
        member = self._member
        member.committed.rows_left = member.scheduler.rows_max
        while self._saving is None and not member.is_stopped:
            ready = member.next_ready()
            if ready is None:
                break
            job = self._storage.save_job(ready)
            held_messages: Sequence[Message] = ()
            if ready.messages:
                if job is None or member.role is Role.LEADER:
                    self._transport.send(ready.messages)
                else:
                    held_messages = ready.messages
            if job is not None and not self._disk.submit(job, self._saved):
                self._saving, self._held_messages = ready, held_messages
            elif held_messages:
                self._transport.send(held_messages)
            if ready.snapshot is None:
                member.apply(ready)
            if self._saving is None:
                self._finish(ready)
        self.on_turn_end()

    def _saved(self, failure: Exception | None) -> None:
        """Continue after an asynchronous save has finished."""
        ready, self._saving = self._saving, None
        assert ready is not None, "no save was in progress"
        if failure is not None:
            # No later entry may be acknowledged after a failed write.
            self._member.fail("failed to write the write-ahead log", failure)
            return
        if self._held_messages:
            self._transport.send(self._held_messages)
        self._finish(ready)
        self._run_turn()

    def _finish(self, ready: Ready) -> None:
        """Complete a `Ready` that has been saved."""
        member = self._member
        if ready.snapshot is not None:
            # The state may only be replaced after the snapshot is recorded in the WAL.
            member.apply(ready)
        member.node.advance(ready, member.applied_index)
        if member.applied_index > self._reported_index:
            self._reported_index = member.applied_index
            member.background.entries_applied()

    def _applied(self) -> None:
        """Report entries that were applied outside a loop turn. During a save, `_finish` reports them."""
        member = self._member
        if self._saving is None and member.applied_index > self._reported_index and not member.is_stopped:
            self._reported_index = member.applied_index
            member.node.applied_to(member.applied_index)
            member.background.entries_applied()
            self.wake()


def _nothing() -> None:
    """Default callback: does nothing."""
