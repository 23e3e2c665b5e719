"""Follower: replicates the leader's log and forwards requests to the leader."""

from typing import TYPE_CHECKING, Final

from .messages import Message, MessageType, ReadState

if TYPE_CHECKING:
    from .core import Core, Handler


# ---- messages from the leader


def _reset_election_timeout(core: Core, message: Message) -> None:
    core.election_elapsed = 0
    core.leader = message.from_
    core.has_had_leader = True
    if core.early.is_leader_gone:
        core.early.leader_found()


def _handle_append(core: Core, message: Message) -> None:
    _reset_election_timeout(core, message)
    log = core.log
    if message.index < log.committed:
        core.send(Message(MessageType.APP_RESP, to=message.from_, index=log.committed))
    elif log.maybe_append(message.index, message.log_term, message.entries):
        last_new = message.index + len(message.entries)
        # An empty append that commits the rest of the log needs no response, which saves the leader two
        # wake-ups per single write. If the leader does wait for one, it repeats the append after a heartbeat.
        only_commits = not message.entries and log.committed < last_new <= message.commit
        log.commit_to(min(message.commit, last_new))
        if not only_commits:
            core.send(Message(MessageType.APP_RESP, to=message.from_, index=last_new))
    else:
        hint, hint_term = log.find_term_at_most(min(message.index, log.last_index), message.log_term)
        core.send(
            Message(
                MessageType.APP_RESP,
                to=message.from_,
                index=message.index,
                reject=True,
                reject_hint=hint,
                log_term=hint_term,
            )
        )


def _handle_heartbeat(core: Core, message: Message) -> None:
    _reset_election_timeout(core, message)
    core.log.commit_to(message.commit)
    core.send(Message(MessageType.HEARTBEAT_RESP, to=message.from_, context=message.context))


def _handle_snapshot(core: Core, message: Message) -> None:
    _reset_election_timeout(core, message)
    restored = _restore(core, message)
    core.trace("snapshot_received", restored=restored, committed=core.log.committed)
    core.send(Message(MessageType.APP_RESP, to=message.from_, index=core.log.committed))


def _restore(core: Core, message: Message) -> bool:
    """Replace the log with the snapshot. Return False if the log was kept."""
    snapshot = message.snapshot
    log = core.log
    assert snapshot is not None, message
    state = snapshot.conf_state
    if snapshot.index <= log.committed:
        return False
    if core.id not in state.voters and core.id not in state.learners:
        return False
    if log.term_at(snapshot.index) == snapshot.term:
        log.commit_to(snapshot.index)  # keep the log, which already has the snapshot's entries
        return False
    log.restore(snapshot)
    core.snapshot = snapshot
    core.restore_configuration(state)
    return True


# ---- requests for the leader


def _forward(core: Core, message: Message) -> None:
    """Forward a request to the leader. If there is no leader, drop the request; the caller must retry."""
    if core.leader == 0:
        core.trace("not_forwarded", kind=message.type.name)
        return
    core.send(
        Message(
            message.type,
            to=core.leader,
            from_=message.from_,
            entries=message.entries,
            context=message.context,
        )
    )


def _handle_read_index_response(core: Core, message: Message) -> None:
    core.read_states.append(ReadState(message.index, message.entries[0].data))


def _handle_forget_leader(core: Core, message: Message) -> None:
    core.leader = 0


HANDLERS: Final[dict[MessageType, Handler]] = {
    MessageType.APP: _handle_append,
    MessageType.HEARTBEAT: _handle_heartbeat,
    MessageType.SNAP: _handle_snapshot,
    MessageType.PROP: _forward,
    MessageType.READ_INDEX: _forward,
    MessageType.TRANSFER_LEADER: _forward,
    MessageType.READ_INDEX_RESP: _handle_read_index_response,
    MessageType.FORGET_LEADER: _handle_forget_leader,
}
