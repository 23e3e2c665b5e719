"""Leader: proposals, replication, commitment, linearizable reads, heartbeats and leadership transfer.

`maybe_commit` implements the commit rule. Members are visited in ascending ID order, so that runs are
deterministic.
"""

from typing import TYPE_CHECKING, Final

from . import codec
from .confchange import change_configuration
from .errors import IllegalConfChange, ProposalDropped
from .messages import ConfChange, Entry, EntryType, Message, MessageType, ReadState, Role
from .tracker import Progress, ProgressState

if TYPE_CHECKING:
    from collections.abc import Sequence

    from .core import Core, Handler

# Maximum unacknowledged messages per follower when sending compacted entries, which are read on demand.
COMPACTED_INFLIGHT_MAX: Final = 8


# ---- proposals


def propose(core: Core, datas: Sequence[bytes]) -> None:
    """Append a batch of normal entries and send them to the followers.

    Raises:
        ProposalDropped: the leader cannot accept proposals now.
    """
    _check_proposal(core)
    term = core.term
    normal = EntryType.NORMAL
    core.log.append(
        [Entry(term, index, normal, data) for index, data in enumerate(datas, core.log.last_index + 1)]
    )
    broadcast_append(core)


def _handle_propose(core: Core, message: Message) -> None:
    """Append proposals forwarded by a follower, and this member's own configuration changes."""
    # Decode all configuration changes first, so that a malformed change raises before any state is modified.
    changes = [
        None if entry.type is EntryType.NORMAL else codec.decode_conf_change(entry.data)
        for entry in message.entries
    ]
    _check_proposal(core)
    entries = []
    for index, (proposed, change) in enumerate(
        zip(message.entries, changes, strict=True), core.log.last_index + 1
    ):
        type_ = proposed.type
        data = proposed.data
        if change is not None:
            refusal = _conf_change_refusal(core, change)
            if refusal:
                # As in etcd, a rejected configuration change is replaced with a no-op entry.
                core.trace("refused_conf_change", reason=refusal)
                type_ = EntryType.NORMAL
                data = b""
            else:
                core.pending_conf_index = index
        entries.append(Entry(core.term, index, type_, data))
    core.log.append(entries)
    broadcast_append(core)


def _check_proposal(core: Core) -> None:
    """Raise `ProposalDropped` if the leader cannot accept proposals now."""
    if core.id not in core.tracker.progress_by_id:
        raise ProposalDropped("this leader was removed from the configuration")
    if core.transferee != 0:
        raise ProposalDropped(f"leadership is being transferred to {core.transferee:x}")


def _conf_change_refusal(core: Core, change: ConfChange) -> str:
    """Return why the change cannot be appended now, or "" if it can."""
    if core.pending_conf_index > core.log.applied:
        return f"the change at {core.pending_conf_index} may not be applied yet ({core.log.applied} is)"
    try:
        change_configuration(core.tracker, change, core.log.last_index)
    except IllegalConfChange as error:
        return str(error)
    return ""


# ---- commitment


def maybe_commit(core: Core) -> bool:
    """Advance the commit index to the last entry that a quorum has saved. Return whether it changed.

    Only entries of the current term are committed by counting replicas; earlier entries are committed with
    them (Raft paper 5.4.2). The leader's own copy counts once it is saved.
    """
    index = core.tracker.committed_index()
    if index <= core.log.committed or core.log.term_at(index) != core.term:
        return False
    core.log.commit_to(index)
    if core.postponed_reads:  # non-empty only at the first commit of a term
        postponed, core.postponed_reads = core.postponed_reads, []
        for request in postponed:
            _confirm_read(core, request)
    return True


def configuration_changed(core: Core) -> None:
    """Commit and replicate after a configuration change, which may shrink the quorum or add members."""
    assert core.role is Role.LEADER, core.role
    if maybe_commit(core):
        broadcast_append(core)
    else:
        for id_, progress in core.tracker.progress_by_id.items():
            if id_ != core.id:
                maybe_send_append(core, id_, progress, allow_empty=False)
    if core.transferee and core.transferee not in core.tracker.voters:
        core.transferee = 0


# ---- replication


def broadcast_append(core: Core) -> None:
    """Send each follower its next entries, or only the commit index if it has all entries."""
    for id_, progress in core.tracker.progress_by_id.items():
        if id_ != core.id:
            maybe_send_append(core, id_, progress, allow_empty=True)


def maybe_send_append(core: Core, to: int, progress: Progress, *, allow_empty: bool) -> bool:
    """Send a follower its next entries. Return False if nothing was sent.

    If the entries are compacted, request them from the caller or send a snapshot.
    """
    if progress.is_paused:
        return False
    log = core.log
    assert progress.match < progress.next <= log.last_index + 1, (
        progress.match,
        progress.next,
        log.last_index,
    )
    previous = progress.next - 1
    previous_term = log.term_at(previous)
    if previous_term is None:
        if not core.config.has_compacted_entries:
            return maybe_send_snapshot(core, to, progress)
        if progress.is_active and to not in core.lagging:
            core.lagging.append(to)
        return False
    entries: list[Entry] = []
    if progress.next <= log.last_index and not (
        progress.state is ProgressState.REPLICATE and progress.inflights.is_full
    ):
        entries = log.entries_from(progress.next, log.last_index, core.config.message_bytes_max)
    if not entries and not allow_empty:
        return False
    _send_append(core, to, progress, previous_term, entries)
    return True


def _send_append(core: Core, to: int, progress: Progress, previous_term: int, entries: list[Entry]) -> None:
    log = core.log
    core.send(
        Message(
            MessageType.APP,
            to=to,
            index=progress.next - 1,
            log_term=previous_term,
            entries=entries,
            commit=log.committed,
        )
    )
    progress.sent_entries(len(entries))
    progress.sent_commit = log.committed


def next_lagging(core: Core) -> tuple[int, int] | None:
    """Return the next lagging follower (round-robin) and the index before the entries that it needs."""
    while core.lagging:
        to = core.lagging.pop(0)
        progress = core.tracker.progress_by_id.get(to)
        if progress is None or progress.is_paused:
            continue
        if progress.next <= core.log.compacted_index:
            core.lagging.append(to)
            return to, progress.next - 1
        maybe_send_append(core, to, progress, allow_empty=True)
    return None


def send_compacted(core: Core, to: int, previous_term: int, entries: list[Entry]) -> None:
    """Send a lagging follower the compacted entries that it needs."""
    progress = core.tracker.progress_by_id[to]
    assert entries[0].index == progress.next, (entries[0].index, progress.next)
    assert entries[-1].index <= core.log.committed, (entries[-1].index, core.log.committed)
    # If the window is full, the response to an empty append shows whether messages were lost.
    _send_append(core, to, progress, previous_term, [] if progress.inflights.is_full else entries)
    if progress.inflights.is_full or len(progress.inflights) >= COMPACTED_INFLIGHT_MAX:
        progress.is_flow_paused = True


def maybe_send_snapshot(core: Core, to: int, progress: Progress) -> bool:
    """Send a follower a snapshot instead of compacted entries. Return False if nothing was sent."""
    if to in core.lagging:
        core.lagging.remove(to)
    if not progress.is_active:
        return False  # do not waste a snapshot on an unresponsive follower
    snapshot = core.snapshot
    assert core.log.compacted_index <= snapshot.index <= core.log.committed, (
        core.log.compacted_index,
        snapshot.index,
    )
    progress.become_snapshot(snapshot.index)
    core.send(Message(MessageType.SNAP, to=to, snapshot=snapshot))
    core.trace("sent_snapshot", to=to, index=snapshot.index)
    return True


def _handle_append_response(core: Core, message: Message) -> None:
    progress = core.tracker.progress_by_id[message.from_]  # `RawNode.step` has dropped unknown senders
    progress.is_active = True
    progress.silent_ticks = 0
    if message.reject:
        _handle_rejection(core, message, progress)
    elif message.index > core.log.last_index:
        core.trace("impossible_acknowledgement", from_=message.from_, index=message.index)
    elif message.index == 0 and progress.next > 1:
        # This answers a message of an earlier term. Going back to the first entry would cost a snapshot.
        pass
    elif progress.maybe_update(message.index) or (
        progress.match == message.index and progress.state is ProgressState.PROBE
    ):
        _handle_acknowledgement(core, message, progress)


def _handle_rejection(core: Core, message: Message, progress: Progress) -> None:
    hint = message.reject_hint
    if message.log_term > 0:
        # The hint already skips follower entries with higher terms. Skip such entries in our log too.
        hint, _ = core.log.find_term_at_most(hint, message.log_term)
    if progress.maybe_decrease(message.index, hint):
        if progress.state is ProgressState.REPLICATE:
            progress.become_probe()
        maybe_send_append(core, message.from_, progress, allow_empty=True)


def _handle_acknowledgement(core: Core, message: Message, progress: Progress) -> None:
    to = message.from_
    if progress.state is ProgressState.PROBE:
        progress.become_replicate()
    elif progress.state is ProgressState.SNAPSHOT:
        # Resume replication if our log has the follower's next entry, whichever snapshot the follower used.
        if progress.match + 1 >= core.log.first_index:
            progress.become_replicate()
    else:
        progress.inflights.free_to(message.index)
    if maybe_commit(core):
        broadcast_append(core)
    elif progress.can_bump_commit(core.log.committed):
        maybe_send_append(core, to, progress, allow_empty=True)
    while maybe_send_append(core, to, progress, allow_empty=False):
        pass
    if to == core.transferee and progress.match == core.log.last_index:
        _send_timeout_now(core)


def report_unreachable(core: Core, id_: int) -> None:
    """Switch a follower to probing after messages to it were lost.

    Further pipelined entries would probably be lost too.
    """
    progress = core.tracker.progress_by_id.get(id_)
    if progress is not None and progress.state is ProgressState.REPLICATE:
        progress.become_probe()


def report_snapshot(core: Core, id_: int, *, ok: bool) -> None:
    progress = core.tracker.progress_by_id.get(id_)
    if progress is not None and progress.state is ProgressState.SNAPSHOT:
        progress.snapshot_finished(ok=ok)


# ---- heartbeats


def tick(core: Core) -> None:
    core.heartbeat_elapsed += 1
    core.election_elapsed += 1
    core.transfer_elapsed += 1
    for id_, progress in core.tracker.progress_by_id.items():
        if id_ != core.id:
            progress.silent_ticks += 1
    if core.transfer_elapsed >= core.config.election_ticks:
        core.transferee = 0  # abort a transfer after one election timeout, and accept proposals again
    if core.election_elapsed >= core.config.election_ticks:
        core.election_elapsed = 0
        if core.config.check_quorum and not _check_quorum(core):
            core.trace("lost_quorum")
            core.become_follower(core.term, 0)
            return
    if core.heartbeat_elapsed >= core.config.heartbeat_ticks:
        core.heartbeat_elapsed = 0
        broadcast_heartbeat(core)
    postponed = core.early.postponed_transfer
    if postponed is not None:
        core.early.postponed_transfer = None
        _handle_transfer(core, postponed)


def _check_quorum(core: Core) -> bool:
    """Return whether a quorum has responded since the last check (Raft thesis 6.2)."""
    is_active = core.tracker.is_quorum_active()
    for id_, progress in core.tracker.progress_by_id.items():
        progress.is_active = id_ == core.id
    return is_active


def broadcast_heartbeat(core: Core) -> None:
    """Send a heartbeat to every peer, including learners and paused followers, to prevent elections."""
    context = core.reads.begin_round()
    for id_, progress in core.tracker.progress_by_id.items():
        if id_ == core.id:
            progress.echoed_round = core.reads.sent_round
            continue
        # The follower's log may diverge after `match`, so it must not commit beyond that index.
        commit = min(progress.match, core.log.committed)
        core.send(Message(MessageType.HEARTBEAT, to=id_, commit=commit, context=context))
        progress.sent_commit = commit


def _handle_heartbeat_response(core: Core, message: Message) -> None:
    progress = core.tracker.progress_by_id[message.from_]  # `RawNode.step` has dropped unknown senders
    progress.is_active = True
    progress.silent_ticks = 0
    progress.is_flow_paused = False
    # If the follower responds but lacks entries, an append may have been lost, so resend it. A follower in
    # the probe state gets an empty append, whose response moves it to the replicate state.
    if progress.match < core.log.last_index or progress.state is ProgressState.PROBE:
        maybe_send_append(core, message.from_, progress, allow_empty=True)
    echoed = core.reads.round_of(message.context)
    if echoed > progress.echoed_round:
        progress.echoed_round = echoed
        if echoed > core.reads.confirmed_round:
            for read in core.reads.confirm(core.tracker.echoed_round()):
                _respond_to_read(core, read.request, read.index)


# ---- linearizable reads


def _handle_read_index(core: Core, message: Message) -> None:
    if core.log.term_at(core.log.committed) != core.term:
        # Until its first commit in this term, the leader's commit index may be behind an earlier leader's.
        core.postponed_reads.append(message)
        return
    _confirm_read(core, message)


def _confirm_read(core: Core, request: Message) -> None:
    """Confirm leadership for a read with a heartbeat round. A sole voter confirms it immediately."""
    if core.tracker.is_only_voter(core.id):
        _respond_to_read(core, request, core.log.committed)
        return
    core.reads.add(core.log.committed, request)
    broadcast_heartbeat(core)


def _respond_to_read(core: Core, request: Message, index: int) -> None:
    if request.from_ in (0, core.id):
        core.read_states.append(ReadState(index, request.entries[0].data))
    else:
        core.send(
            Message(MessageType.READ_INDEX_RESP, to=request.from_, index=index, entries=request.entries)
        )


# ---- leadership transfer


def _handle_transfer(core: Core, message: Message) -> None:
    """Transfer leadership to `message.from_`: catch it up, then make it campaign (Raft thesis 3.10)."""
    to = message.from_
    progress = core.tracker.progress_by_id.get(to)
    if progress is None or to in core.tracker.learners or to in (core.id, core.transferee):
        return
    if core.early.guard_ticks:
        core.early.postponed_transfer = message
        return
    core.transfer_elapsed = 0
    core.transferee = to
    core.trace("transfer_begins", to=to)
    if progress.match == core.log.last_index:
        _send_timeout_now(core)
    else:
        maybe_send_append(core, to, progress, allow_empty=True)


def _send_timeout_now(core: Core) -> None:
    core.has_sent_timeout_now = True
    core.send(Message(MessageType.TIMEOUT_NOW, to=core.transferee))


HANDLERS: Final[dict[MessageType, Handler]] = {
    MessageType.PROP: _handle_propose,
    MessageType.APP_RESP: _handle_append_response,
    MessageType.HEARTBEAT_RESP: _handle_heartbeat_response,
    MessageType.READ_INDEX: _handle_read_index,
    MessageType.TRANSFER_LEADER: _handle_transfer,
}
