"""Deliberate bugs that a raft server could have. The simulator must find each of them.

Each function patches the running code; its docstring describes the programmer's mistake.
`python -m tests.simulation.mutations [NAME ...]` prints after how many seeds each bug was found, and the seed
that found it.
"""

import sys
from contextlib import ExitStack
from dataclasses import replace
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from etcdpy.api.peer.codec import MessageDecoder, MessageEncoder
from etcdpy.net.http1 import client as http_client
from etcdpy.proto.wire.kv_requests import DecodedDelete, nested_txns
from etcdpy.raft import election, leader
from etcdpy.raft.log import Log
from etcdpy.raft.messages import EntryType, HardState, Message, MessageType, ReadState, Role
from etcdpy.raft.raw_node import RawNode
from etcdpy.raft.tracker import VoteResult
from etcdpy.server.agreement import standing
from etcdpy.server.agreement.comparison import Comparison
from etcdpy.server.agreement.copies import Copies, Recipient
from etcdpy.server.agreement.trail import Trail
from etcdpy.server.apply.requests import decode_entry, kind_of
from etcdpy.server.interfaces.errors import Timeout, TimeoutDueToLeaderFail
from etcdpy.server.loop import committed_entries
from etcdpy.server.loop.committed_entries import CommittedEntries
from etcdpy.server.loop.lost_proposals import LostProposals
from etcdpy.server.loop.raft_loop import RaftLoop
from etcdpy.server.member.linearizable_reads import ReadQueue
from etcdpy.server.member.member import Member
from etcdpy.server.requests.member_api import MemberApi
from etcdpy.state.lease import Lessor
from etcdpy.state.lease.stalls import Stalls
from etcdpy.state.mvcc import Store
from etcdpy.state.mvcc.watch.states import WatcherStates
from etcdpy.state.mvcc.watch.watcher import WatcherState, WatcherTrigger
from etcdpy.storage.wal import Log as WalLog
from tests.simulation import database
from tests.simulation.backend import MemoryBackend
from tests.simulation.run import size_of
from tests.simulation.scenarios import ConflictingLogs, FrozenLeader, LateMessages, Scenario, StarvedLeader
from tests.simulation.simulator import Failed, Simulator

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

SEEDS_MAX = 200
# About every second seed of a scenario finds its bugs.
SCENARIO_SEEDS = range(1, 17)
SCENARIO_MEMBERS = 3
TURNS = 10_000


def vote_twice() -> Any:
    """A member forgets its vote."""
    original = election.handle_vote_request

    def handle(core: Any, message: Message) -> None:
        original(core, message)
        if core.vote == message.from_:
            core.vote = 0

    return patch.object(election, "handle_vote_request", handle)


def commit_old_term_by_counting() -> Any:
    """Entries of earlier terms are committed as soon as a quorum has them (figure 8 of the Raft paper)."""

    def maybe_commit(core: Any) -> bool:
        index = core.tracker.committed_index()
        if index <= core.log.committed:
            return False
        core.log.commit_to(index)
        return True

    return patch.object(leader, "maybe_commit", maybe_commit)


def send_before_save() -> Any:
    """A follower sends its responses before its save has ended, as a leader does with its messages."""
    return patch.object(Member, "role", property(lambda self: Role.LEADER))


def skip_term_check() -> Any:
    """An append is accepted if its previous index exists, even if the term there differs."""
    original = Log.maybe_append

    def maybe_append(self: Any, prev_index: int, prev_term: int, entries: Any) -> bool:
        known = self.term_at(prev_index)
        return original(self, prev_index, prev_term if known is None else known, entries)

    return patch.object(Log, "maybe_append", maybe_append)


def keep_conflicting_tail() -> Any:
    """Existing entries are never replaced."""

    def maybe_append(self: Any, prev_index: int, prev_term: int, entries: Any) -> bool:
        if self.term_at(prev_index) != prev_term:
            return False
        self.append([entry for entry in entries if entry.index > self.last_index])
        return True

    return patch.object(Log, "maybe_append", maybe_append)


def forget_hard_state() -> Any:
    """A member restarts with its log, but without its term and vote."""
    original = RawNode.__init__

    def start(self: Any, *arguments: Any, **options: Any) -> None:
        options["hard_state"] = HardState(0, 0, options["hard_state"].commit)
        original(self, *arguments, **options)

    return patch.object(RawNode, "__init__", start)


def propose_twice() -> Any:
    """A write that is still pending when the leader changes is proposed to the new leader again."""

    def check(self: Any) -> None:
        member = self._member
        while self.terms and self.terms[0].number < member.raft_term:
            for data in self._pending.of_term(self.terms.popleft().number):
                if kind_of(data) == "put":
                    member.inbox.add_request(data)

    return patch.object(LostProposals, "check", check)


def propose_again_as_new_request() -> Any:
    """A put that has failed with its leader is proposed again with the same value and another request id."""
    original = Member.propose

    def propose(self: Any, kind: str, data: bytes, done: Any, *rest: Any, **options: Any) -> None:
        def retry(result: Any) -> None:
            if kind == "put" and isinstance(result.error, Timeout | TimeoutDueToLeaderFail):
                original(self, kind, data, done, *rest, **options)
            else:
                done(result)

        original(self, kind, data, retry, *rest, **options)

    return patch.object(Member, "propose", propose)


def repeat_post_on_closed_connection() -> Any:
    """The HTTP client repeats any request whose pooled connection closes without a response."""
    return patch.object(http_client, "SAFE_METHODS", {"GET", "POST"})


def decode_whole_messages_only() -> Any:
    """The reader of a stream fails when only a part of a message has arrived."""
    original = MessageDecoder.feed

    def feed(self: Any, data: bytes) -> Any:
        messages = list(original(self, data))
        assert messages or data == MessageEncoder().heartbeat
        return messages

    return patch.object(MessageDecoder, "feed", feed)


def confirm_reads_by_their_context() -> Any:
    """Heartbeats carry the context of the latest read, which confirms all reads that are queued before it."""

    def pending(core: Any) -> dict[bytes, tuple[Message, int, dict[int, bool]]]:
        """Return request, index and acknowledgements by context."""
        by_term: dict[int, dict[bytes, Any]] = vars(core).setdefault("reads_by_term", {})
        return by_term.setdefault(core.term, {})

    def confirm(core: Any, request: Message) -> None:
        if core.tracker.is_only_voter(core.id):
            confirm_by_round(core, request)
            return
        context = request.entries[0].data
        pending(core).setdefault(context, (request, core.log.committed, {core.id: True}))
        broadcast(core, context)

    def broadcast(core: Any, context: bytes = b"") -> None:
        first = len(core.messages)
        broadcast_round(core)
        for message in core.messages[first:]:
            message.context += context or next(reversed(pending(core)), b"")

    def handle_response(core: Any, message: Message) -> None:
        handle_round(core, replace(message, context=message.context[:8]))  # renewals still need the rounds
        reads, context = pending(core), message.context[8:]
        if context in reads:
            reads[context][2][message.from_] = True
            if core.tracker.vote_result(reads[context][2]) is VoteResult.WON:
                while context in reads:
                    leader._respond_to_read(core, *reads.pop(next(iter(reads)))[:2])

    confirm_by_round, broadcast_round = leader._confirm_read, leader.broadcast_heartbeat
    handle_round = leader.HANDLERS[MessageType.HEARTBEAT_RESP]
    stack = ExitStack()
    stack.enter_context(patch.object(leader, "_confirm_read", confirm))
    stack.enter_context(patch.object(leader, "broadcast_heartbeat", broadcast))
    stack.enter_context(patch.dict(leader.HANDLERS, {MessageType.HEARTBEAT_RESP: handle_response}))
    return stack


def renew_until_stepping_down() -> Any:
    """A leader renews leases until it steps down, which takes ticks. Only after a pause it asks a quorum."""
    count_late = RaftLoop._count_late_heartbeats

    def check_pause(self: Any, now: float) -> None:
        if now - self._ticked_at > self._late_s:
            self._member.round_after_pause = self._member.node.sent_round
        count_late(self, now)

    def is_confirmed(self: Any) -> bool:
        loop = self.process.raft_loop
        is_paused = self.clock() - loop._ticked_at > loop._late_s
        is_checked = self.node.confirmed_round >= getattr(self, "round_after_pause", 0)
        return self.is_leader and not is_paused and is_checked

    stack = ExitStack()
    stack.enter_context(patch.object(RaftLoop, "_count_late_heartbeats", check_pause))
    stack.enter_context(patch.object(Member, "is_confirmed_leader", property(is_confirmed)))
    return stack


def promote_without_longer_leases() -> Any:
    """A new leader gives each lease only its TTL, although the former one may still renew it."""
    return patch.object(Member, "lease_extension_s", 0.0)


def read_without_quorum() -> Any:
    """A leader answers reads without confirming with a quorum that it is still the leader."""

    def confirm(core: Any, request: Message) -> None:
        context = request.entries[0].data
        if request.from_ in (0, core.id):
            core.read_states.append(ReadState(core.log.committed, context))
        else:
            core.send(
                Message(
                    MessageType.READ_INDEX_RESP,
                    to=request.from_,
                    index=core.log.committed,
                    entries=request.entries,
                )
            )

    return patch.object(leader, "_confirm_read", confirm)


def read_before_applied() -> Any:
    """A confirmed read does not wait until its index has been applied."""
    original = ReadQueue.release
    return patch.object(ReadQueue, "release", lambda self, applied: original(self, 1 << 62))


def read_locally_on_learner() -> Any:
    """A learner serves linearizable reads from its own data, without a read index."""
    original = Member.confirm_read

    def confirm(self: Any, done: Any) -> None:
        if self.is_learner:
            done(None)
        else:
            original(self, done)

    return patch.object(Member, "confirm_read", confirm)


def renew_locally_on_learner() -> Any:
    """A learner confirms the renewal of a lease that it knows, and the leader never learns of it."""
    original = MemberApi.maybe_renew_lease

    def renew(self: Any, lease_id: int) -> int | None:
        lease = self.state.lessor.lookup(lease_id) if self.is_learner else None
        return original(self, lease_id) if lease is None else lease.ttl

    return patch.object(MemberApi, "maybe_renew_lease", renew)


def apply_out_of_order() -> Any:
    """Two requests that were committed together are applied in the wrong order."""
    original = RaftLoop.apply

    def apply(self: Any, ready: Any) -> None:
        entries = ready.committed_entries
        pair = entries[-2:]
        if len(pair) == 2 and all(entry.type is EntryType.NORMAL and entry.data for entry in pair):
            first, second = pair
            swapped = [replace(first, data=second.data), replace(second, data=first.data)]
            original(self, replace(ready, committed_entries=[*entries[:-2], *swapped]))
        else:
            original(self, ready)

    return patch.object(RaftLoop, "apply", apply)


def apply_twice() -> Any:
    """A follower applies some entries twice."""
    original = CommittedEntries._apply

    def apply(self: Any, entry: Any) -> bool:
        is_complete = original(self, entry)
        is_request = entry.type is EntryType.NORMAL and entry.data
        if is_complete and is_request and entry.index % 16 == 0 and not self._member.is_leader:
            return bool(self._apply_request(entry))
        return is_complete

    return patch.object(CommittedEntries, "_apply", apply)


def lose_consistent_index() -> Any:
    """A flush does not store the index of the last entry that it contains."""
    return patch.object(MemoryBackend, "set_consistent", lambda self, index, term: None)


def elect_shorter_log() -> Any:
    """Votes are given without comparing the logs."""
    return patch.object(Log, "is_up_to_date", lambda self, last_index, last_term: True)


def never_sync() -> Any:
    """The log is written, but not synced."""
    return patch.object(WalLog, "sync", lambda self: None)


def heartbeat_commits_all() -> Any:
    """A heartbeat carries the leader's commit index, although the follower's log may not match up to it."""
    original = leader.broadcast_heartbeat

    def broadcast(core: Any) -> None:
        original(core)
        for message in core.messages:
            if message.type is MessageType.HEARTBEAT:
                message.commit = core.log.committed

    return patch.object(leader, "broadcast_heartbeat", broadcast)


def forget_slow_watchers() -> Any:
    """A watcher whose buffer was full for an event continues with the next one."""
    move = WatcherStates.move

    def skip_refused(self: Any, watcher: Any, cause: WatcherTrigger, next_revision: int) -> None:
        if cause is not WatcherTrigger.REFUSED:
            move(self, watcher, cause, next_revision)
        elif watcher.state is WatcherState.UNSYNCED:
            move(self, watcher, WatcherTrigger.CAUGHT_UP, self._source.revision + 1)

    return patch.object(WatcherStates, "move", skip_refused)


def forward_revocations() -> Any:
    """A leader revokes leases without reading the renewals that arrived while it was paused.

    In addition, proposals that only the leader may make are forwarded to another leader.
    """
    expired = Lessor.expired
    stack = ExitStack()
    stack.enter_context(patch.object(Member, "propose_as_leader", Member.propose_internal))
    stack.enter_context(
        patch.object(Lessor, "expired", lambda self, now, limit, grace_s: expired(self, now, limit))
    )
    stack.enter_context(patch.object(Stalls, "extension_s", lambda self, mark, ttl: 0.0))
    return stack


def skip_unreadable_entries() -> Any:
    """Only the proposer can apply nested transactions. The other members skip them."""
    apply = CommittedEntries._apply_request

    def apply_request(self: Any, entry: Any) -> bool:
        kind, request, _ = decode_entry(entry.data) or ("", None, None)
        is_nested = kind == "txn" and request is not None and len(nested_txns(request)) > 1
        return (is_nested and entry.data not in self._pending) or apply(self, entry)

    return patch.object(CommittedEntries, "_apply_request", apply_request)


def decode_otherwise() -> Any:
    """The proposer applies the original request. The others lose the end of a range when they decode it."""
    apply = CommittedEntries._apply_request

    def apply_request(self: Any, entry: Any) -> bool:
        with ExitStack() as stack:
            if entry.data not in self._pending:
                stack.enter_context(patch.object(committed_entries, "decode_entry", _decode_without_end))
            return apply(self, entry)

    return patch.object(CommittedEntries, "_apply_request", apply_request)


def delete_in_one_step() -> Any:
    """A range delete is taken for a small one, so that its loop over the keys has no bound."""
    return patch.object(Store, "count_rows", lambda self, key, range_end, rows_max: 0)


def flush_half_an_entry() -> Any:
    """A flush between two steps of a large entry writes the steps so far."""
    freeze = MemoryBackend._freeze

    def freeze_staged(self: Any) -> None:
        if self._hidden is not None:
            self._changes = list(self._hidden[2])
        freeze(self)

    return patch.object(MemoryBackend, "_freeze", freeze_staged)


def trust_records() -> Any:
    """Records are not compared with their checksums."""
    return patch.multiple(database, is_intact=lambda *_: True, first_damaged=lambda *_: None)


def send_without_comparing() -> Any:
    """Members do not compare their data, so a wrong one counts as healthy and is copied."""
    return patch.object(Comparison, "connected_peers", lambda _: [])


def compare_only_keys() -> Any:
    """A member that has lost a change of an account or a lease counts as right."""
    mark = Trail.mark

    def without_others(trail: Trail, index: int) -> Any:
        found = mark(trail, index)
        return found and found._replace(accounts=0, leases=0)

    return patch.object(Trail, "mark", without_others)


def serve_while_undecided() -> Any:
    """Both sides of a difference serve until a majority decides."""
    return patch.object(standing, "is_undecided", lambda *_, **__: False)


def await_no_votes() -> Any:
    """A member that sees a difference refuses its clients before the others have voted."""
    return patch.object(Comparison, "_awaited", lambda _: [])


def copy_for_the_quorum() -> Any:
    """A disputed leader sends a snapshot once its opponents are gone, because it needs the recipient."""
    obstacle = Copies.obstacle

    def lenient(copies: Copies, recipient: Recipient) -> str:
        connected = {peer.id for peer in copies._comparison.connected_peers()}
        is_needed = not recipient.is_repair and connected.isdisjoint(copies._member.state.damage.opponents)
        return "" if is_needed and not copies._member.state.damage.is_found else obstacle(copies, recipient)

    return patch.object(Copies, "obstacle", lenient)


def _decode_without_end(data: bytes) -> Any:
    decoded = decode_entry(data)
    if decoded is not None and isinstance(decoded[1], DecodedDelete):
        decoded[1].range_end = b""
    return decoded


MUTATIONS: dict[str, Callable[[], Any]] = {
    mutation.__name__: mutation
    for mutation in (
        vote_twice,
        commit_old_term_by_counting,
        send_before_save,
        skip_term_check,
        keep_conflicting_tail,
        forget_hard_state,
        propose_twice,
        propose_again_as_new_request,
        repeat_post_on_closed_connection,
        decode_whole_messages_only,
        confirm_reads_by_their_context,
        renew_until_stepping_down,
        promote_without_longer_leases,
        read_without_quorum,
        read_before_applied,
        read_locally_on_learner,
        renew_locally_on_learner,
        apply_out_of_order,
        apply_twice,
        lose_consistent_index,
        elect_shorter_log,
        never_sync,
        heartbeat_commits_all,
        forget_slow_watchers,
        forward_revocations,
        skip_unreadable_entries,
        decode_otherwise,
        delete_in_one_step,
        flush_half_an_entry,
        trust_records,
        send_without_comparing,
        compare_only_keys,
        serve_while_undecided,
        await_no_votes,
        copy_for_the_quorum,
    )
}


# Bugs that need a rare sequence of faults, and the scenario that produces it.
SCENARIOS: dict[str, type[Scenario]] = {
    "confirm_reads_by_their_context": LateMessages,
    "elect_shorter_log": ConflictingLogs,
    "forward_revocations": FrozenLeader,
    "promote_without_longer_leases": StarvedLeader,
    "read_without_quorum": StarvedLeader,
    "renew_until_stepping_down": StarvedLeader,
    "skip_term_check": ConflictingLogs,
}

# Other bugs that few seeds find: a seed that does. The search starts there, to be quick.
# When a change of the member makes the search long, copy the seed that `main` prints.
FIRST_SEEDS = {
    "await_no_votes": 14,
    "compare_only_keys": 14,
    "copy_for_the_quorum": 32,
    "decode_otherwise": 2,
    "delete_in_one_step": 6,
    "flush_half_an_entry": 6,
    "forget_hard_state": 5,
    "lose_consistent_index": 5,
    "never_sync": 5,
    "read_before_applied": 7,
    "read_locally_on_learner": 8,
    "renew_locally_on_learner": 27,
    "repeat_post_on_closed_connection": 3,
    "send_without_comparing": 14,
    "serve_while_undecided": 48,
    "skip_unreadable_entries": 2,
    "trust_records": 9,
    "vote_twice": 7,
}


def simulators_for(name: str) -> Iterator[Simulator]:
    """Yield the runs that search for a bug, one for each seed."""
    if name in SCENARIOS:
        for seed in SCENARIO_SEEDS:
            yield Simulator(seed, SCENARIO_MEMBERS, scenario=SCENARIOS[name])
    else:
        first = FIRST_SEEDS.get(name, 1)
        for seed in (*range(first, SEEDS_MAX + 1), *range(1, first)):
            yield Simulator(seed, size_of(seed))


def seeds_until_found(name: str) -> tuple[int, str]:
    """Return after how many seeds the bug was found (0 if it was not), and the failure."""
    with ExitStack() as stack:
        stack.enter_context(MUTATIONS[name]())
        for count, simulator in enumerate(simulators_for(name), 1):
            try:
                simulator.run(TURNS)
            except Failed as failed:
                if isinstance(failed.cause, AttributeError | TypeError):
                    raise  # the patch no longer fits the code
                return count, f"seed {failed.seed}, turn {failed.turn}: {failed}"
    return 0, ""


def main(names: list[str]) -> int:
    """Return exit status 1 if a bug was not found."""
    missed = 0
    for name in names or MUTATIONS:
        seeds, failure = seeds_until_found(name)
        missed += not seeds
        sys.stdout.write(f"{name:28} {f'{seeds:3} seeds' if seeds else 'NOT FOUND'}  {failure[:120]}\n")
        sys.stdout.flush()
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
