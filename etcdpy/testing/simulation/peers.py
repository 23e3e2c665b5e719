"""Simulated peer transport: the messages, connections and calls of one member to the others.

In production, `peer.transport` and `peer.calls` do this over HTTP. The receiving side is the production code,
`server.peer_api`.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, TypeVar

from etcdpy.cluster.version import Version
from etcdpy.peer.leader_requests import LeaderRequests, parse_hash, serve_request
from etcdpy.proto.version import ETCD_VERSION
from etcdpy.raft.messages import Message, MessageType
from etcdpy.server.snapshots import describe
from etcdpy.server.space.reports import SpaceReport
from etcdpy.v2.extension import V2Extension

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from etcdpy.backend import BackendError
    from etcdpy.peer.forwarded_calls import Post
    from etcdpy.server.background.corruption_check import PeerHash
    from etcdpy.testing.simulation.machine import Process

    # Receives the status and body of a response.
    Answer = Callable[[int, bytes], None]

T = TypeVar("T")

# A call without a response fails after this time.
CALL_TIMEOUT_S = 1.0
# The longest delay of a request or a response.
CALL_DELAY_S_MAX = 0.3


class SimPeers(LeaderRequests):
    """Implements the interfaces `Transport`, `Connections` and `PeerCalls`."""

    def __init__(self, process: Process) -> None:
        super().__init__(process.member, self)
        self._process = process
        self._world = process.world
        self._id = process.machine.id
        self.answered_late_at = 0.0
        """When this member last answered a call that had timed out. A renewal takes effect even then."""

    # Raft messages.

    def send(self, messages: Sequence[Message]) -> None:
        """Send messages, except to removed members."""
        network, checker = self._world.network, self._world.raft_checker
        for message in messages:
            kind = message.type
            if kind is MessageType.VOTE or kind is MessageType.VOTE_RESP:
                checker.sent(message)
            if self._process.peer_api.is_removed(message.to):
                continue
            if kind is MessageType.SNAP:
                self._send_snapshot(message)
            else:
                if kind is MessageType.APP and message.index < self._process.node.first_index - 1:
                    self._world.events["entries from the write-ahead log"] += 1
                network.send(self._id, message)

    def _send_snapshot(self, message: Message) -> None:
        """Send the current state instead of the snapshot that raft names, like the server."""
        process = self._process
        process.member.outgoing_snapshots += 1

        def flushed(error: BackendError | None) -> None:
            if error is not None:
                process.peer_api.report_snapshot(message.to, ok=False)
                return
            view = process.backend.view()
            snapshot, _ = describe(view, V2Extension)
            self._world.network.send_snapshot(self._id, replace(message, snapshot=snapshot), view)

        process.backend.flush(flushed)

    # Connections.

    def active_since(self, member_id: int) -> float | None:
        """Return the time since which both members run; None while they are disconnected."""
        other, network = self._running(member_id), self._world.network
        if other is None or network.is_cut(self._id, member_id) or network.is_cut(member_id, self._id):
            return None
        return max(self._process.started_at, other.started_at)

    def is_lost(self, member_id: int) -> bool:
        """Return whether no message can be sent to this member."""
        return self._running(member_id) is None or self._world.network.is_cut(self._id, member_id)

    def is_gone(self, member_id: int) -> bool:
        """Return whether this member's port refuses connections: it does not run, or a firewall refuses."""
        network = self._world.network
        if network.is_cut(self._id, member_id):
            return network.is_refused(self._id, member_id)
        return self._running(member_id) is None

    def _running(self, member_id: int) -> Process | None:
        machine = self._world.machines.get(member_id)
        return None if machine is None else machine.process

    # Calls.

    def _call(self, member_id: int, ask: Callable[[Process, Answer], None], answer: Answer) -> None:
        """Call another member; the status is 0 if there is no response."""
        clock, network, own = self._world.clock, self._world.network, self._process
        is_answered = False

        def finish(found: tuple[int, bytes]) -> None:
            nonlocal is_answered
            if own.alive and not is_answered and not own.maybe_postpone(finish, found):
                is_answered = True
                own.member.run(lambda: answer(*found))
                own.run_pending()

        def reply(status: int, body: bytes) -> None:
            if is_answered and (other := self._running(member_id)) is not None:
                other.peers.answered_late_at = clock.now
            if not network.is_cut(member_id, self._id):
                clock.later(min(network.delay(), CALL_DELAY_S_MAX), finish, (status, body))

        def arrive(_: object) -> None:
            other = self._running(member_id)
            if other is not None and not other.maybe_postpone(arrive):
                ask(other, reply)
                other.run_pending()

        if not network.is_cut(self._id, member_id):
            clock.later(min(network.delay(), CALL_DELAY_S_MAX), arrive)
        clock.later(CALL_TIMEOUT_S, finish, (0, b""))

    def post(
        self,
        member_id: int,
        request: Post,
        parse: Callable[[int, bytes], T | None],
        timeout_s: float,
        done: Callable[[T | None], None],
    ) -> Callable[[], object]:
        """Call `done` later with the parsed response, or with None. Return a function that cancels this."""
        waiting = [done]

        def answered(status: int, body: bytes) -> None:
            if waiting:
                waiting.pop()(parse(status, body))

        self._call(
            member_id, lambda leader, answer: serve_request(leader.peer_api, request, answer), answered
        )
        return waiting.clear

    def spare_connections(self, member_id: int) -> int:
        """Return 0, because simulated calls have no connections."""
        return 0

    def call_later(self, delay_s: float, callback: Callable[[], None]) -> None:
        """Run a callback of the member after a delay."""
        self._process.call_later(delay_s, self._member.run, callback)

    def _request_from_all(
        self, ask: Callable[[Process, Answer], None], done: Callable[[dict[int, tuple[int, bytes]]], None]
    ) -> None:
        """Send a request to each other member, and call `done` with all responses by member id."""
        members = self._process.member.state.membership.members
        others = [member.id for member in members if member.id != self._id]
        answers: dict[int, tuple[int, bytes]] = {}

        def call(member_id: int) -> None:
            def answered(status: int, body: bytes) -> None:
                answers[member_id] = (status, body)
                if len(answers) == len(others):
                    done(answers)

            self._call(member_id, ask, answered)

        for member_id in others:
            call(member_id)
        if not others:
            done(answers)

    def fetch_versions(self, done: Callable[[Mapping[int, Version | None]], None]) -> None:
        """Fetch the version of each other member."""
        version = Version.parse(ETCD_VERSION)

        def answered(answers: dict[int, tuple[int, bytes]]) -> None:
            done({id_: version if status else None for id_, (status, _) in answers.items()})

        self._request_from_all(lambda other, answer: answer(200, b""), answered)

    def fetch_hashes(self, revision: int, done: Callable[[Mapping[int, PeerHash | None]], None]) -> None:
        """Fetch the HashKV of each other member."""

        def answered(answers: dict[int, tuple[int, bytes]]) -> None:
            done({id_: parse_hash(body) for id_, (_, body) in answers.items()})

        self._request_from_all(lambda other, answer: other.peer_api.hash_kv(revision, answer), answered)

    def fetch_space(
        self, done: Callable[[Mapping[int, SpaceReport | None]], None], *, needs_size: bool
    ) -> None:
        """Fetch the report of each other member about its space."""

        def answered(answers: dict[int, tuple[int, bytes]]) -> None:
            done(
                {
                    id_: SpaceReport.from_response(*answer) if answer[0] else None
                    for id_, answer in answers.items()
                }
            )

        self._request_from_all(lambda other, answer: answer(200, other.peer_api.space_json()), answered)
