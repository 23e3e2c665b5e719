"""Handles the Raft messages and peer requests that `peer.listener` receives.

Status codes and messages match etcd's handlers, because Go members compare them. Sockets and snapshot files
are handled by the `peer` package.
"""

import json
from collections.abc import Callable
from functools import partial
from typing import Protocol

from google.protobuf.message import DecodeError

from etcdpy.config.logs.logger import error_text
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.lease_pb2 import LeaseInternalRequest, LeaseInternalResponse
from etcdpy.raft.messages import Message as RaftMessage
from etcdpy.raft.messages import MessageType
from etcdpy.server.interfaces import renewal_batches
from etcdpy.server.interfaces.damage import REPAIR_CONTEXT, Health
from etcdpy.server.interfaces.errors import LearnerNotReady, PermanentlyRemoved
from etcdpy.server.report.status import versions_json
from etcdpy.server.requests.membership_changes import NOT_READY
from etcdpy.server.startup.advice import missed_restore
from etcdpy.server.startup.bootstrap import BOOTSTRAP_TERM
from etcdpy.state.auth import NO_USER, AuthError
from etcdpy.state.cluster.bootstrap import BootstrapError
from etcdpy.state.cluster.founding import FoundingReport, Stage
from etcdpy.state.cluster.membership import MemberNotFound, MemberNotLearner
from etcdpy.state.lease import LeaseNotFound
from etcdpy.state.mvcc import Compacted, FutureRevision, HashKV
lazy from etcdpy.server.interfaces.comparison_messages import Question
lazy from etcdpy.server.interfaces.proposals import Response, Result
lazy from etcdpy.server.member.origin import Lineage
lazy from etcdpy.server.runtime import Runtime

type Respond = Callable[[int, bytes], None]

UNKNOWN_ERROR = b'{"message":"Internal Server Error"}'


class MessageObserver(Protocol):
    """Observes incoming Raft messages and failed sends."""

    def received(self, message: RaftMessage) -> None:
        """Called when a Raft message arrives."""

    def unreachable(self, member_id: int) -> None:
        """Called when a message to a member could not be sent."""


class PeerApi:
    """Handles requests from peers. `peer.local_member.LocalMember` adds snapshot transfers."""

    observer: MessageObserver | None = None

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime  # not connected yet, because `Runtime.connect` needs the peer port
        member = runtime.member
        self.member = member
        self._renews_at_once = member.config.features["FastLeaseKeepAlive"]
        self.member_id = member.member_id
        self.cluster_id = member.cluster_id
        self.history_id = member.history_id
        # A member with a damaged database asks repeatedly for a copy of ours. By its id: True while the copy
        # is being sent, and False from a failed transfer until its next request.
        self._is_repairing: dict[int, bool] = {}
        # A member that cannot open its database may know only the ids of its peers (see `repair.stand_in`).
        # These are the peer URLs that such peers have sent with their requests.
        self.reported_urls: dict[int, tuple[str, ...]] = {}

    # Raft.

    def step(self, message: RaftMessage) -> None:
        """Process a Raft message from a peer."""
        if self.observer is not None:
            self.observer.received(message)
        self.member.run(partial(self._runtime.raft_loop.step, message))

    def report_unreachable(self, member_id: int) -> None:
        """Report to Raft that a message to a member could not be sent."""
        if self.observer is not None:
            self.observer.unreachable(member_id)
        self.member.run(lambda: self.member.node.report_unreachable(member_id))
        self.member.wakeup.wake()

    def report_snapshot(self, member_id: int, ok: bool) -> None:
        """Report to Raft whether a snapshot has reached a member."""
        member = self.member
        transfers = self._runtime.background.transfers
        transfers.running -= 1
        if self._is_repairing.pop(member_id, False) and not ok:
            self._is_repairing[member_id] = False
        if ok:
            transfers.sent_at = member.clock()
            # After installing a snapshot that covers more than 5000 entries, an etcd member rejects all
            # proposals until it applies another entry, because its applied index does not include the
            # snapshot. Send that member a no-op entry.
            member.propose_empty()
        member.run(lambda: member.node.report_snapshot(member_id, ok))
        member.wakeup.wake()

    def received_snapshot(self, message: RaftMessage, lineage: Lineage) -> None:
        """Pass on a snapshot message whose database has been stored: to Raft, or to the repair."""
        assert message.snapshot is not None, message
        if message.context == REPAIR_CONTEXT:
            self._runtime.background.repair.receive(message.snapshot, message.from_)
        else:
            self.history_id.offer(message.snapshot.index, lineage)
            self.step(message)

    def not_stored(self, message: RaftMessage, error: Exception) -> None:
        """Report why the database of a snapshot message could not be stored."""
        if message.context == REPAIR_CONTEXT and self.wants_snapshot(message):
            self._runtime.background.repair.not_stored(error)

    def wants_snapshot(self, message: RaftMessage) -> bool:
        """Whether the database of a snapshot message should be stored."""
        repair = self._runtime.background.repair
        return (
            message.to == self.member_id
            and not self.is_removed(message.from_)
            and not self.member.state.damage.is_stalled  # replacing the file would wait for its hung flush
            and (message.context != REPAIR_CONTEXT or repair.wants_database_of(message.from_))
        )

    def health(self, index: int) -> Health:
        """Handle GET /etcdpy/damage, from a member that needs the entries up to `index`."""
        health = self.member.state.damage.health
        return Health.BEHIND if health is Health.HEALTHY and self.member.applied_index < index else health

    def longest_stall_s(self) -> float:
        """Return the length of this member's longest recent stall, or 0."""
        return self._runtime.background.repair.stalls.longest_s(self.member.clock())

    def compare(self, question: Question, done: Respond) -> None:
        """Handle POST /etcdpy/compare. Call `done(status, body)`."""
        member = self.member
        if member.is_stopped or question.report.member_id not in member.state.membership:
            done(409, b"not a member")  # a removed member may have formed a cluster of its own
            return
        comparison = self._runtime.background.comparison
        member.run(lambda: comparison.answer(question, lambda answer: done(200, answer.encode())))

    def send_database(self, member_id: int, index: int, send: Callable[[RaftMessage], None]) -> bool:
        """Handle POST /etcdpy/repair. Return whether a database is being sent to that member.

        After a failed transfer the next request is refused, so that the member tries another source.
        """
        if member_id in self._is_repairing:
            return self._is_repairing[member_id] or self._is_repairing.pop(member_id)
        if self.health(index) is not Health.HEALTHY or member_id not in self.member.state.membership:
            return False
        self._is_repairing[member_id] = True
        # The database travels as a Raft snapshot message, but Raft must not install it. A receiver that was
        # downgraded meanwhile does not know `REPAIR_CONTEXT`, and would pass it to Raft. With a term that no
        # leader has, Raft ignores it.
        kind = MessageType.SNAP
        term = BOOTSTRAP_TERM
        send(RaftMessage(kind, to=member_id, from_=self.member_id, term=term, context=REPAIR_CONTEXT))
        return True

    def is_removed(self, member_id: int) -> bool:
        """Return whether a member has been permanently removed from the cluster."""
        return self.member.state.membership.is_removed(member_id)

    def report_urls(self, member_id: int, urls: list[str]) -> bool:
        """Note the peer URLs that a member has sent if its record has none. Return whether it has none."""
        record = self.member.state.membership.get(member_id)
        if record is None or record.peer_urls:
            return False
        self.reported_urls[member_id] = tuple(urls)
        return True

    def permanently_removed(self) -> None:
        """Stop this member because a peer reports that it has been removed from the cluster.

        A member that has already applied its own removal stops by itself.
        """
        if not self.is_removed(self.member_id):
            self.member.on_failure(PermanentlyRemoved())

    def stop_beside_restore(self, peer_urls: str) -> None:
        """Stop this member, which has bootstrapped empty, because a peer was restored from a backup.

        The restore has probably missed this member. A majority of such members would serve an empty cluster,
        so Raft gets no further input.
        """
        config = self.member.config
        peer = f"its peer at {peer_urls}" if peer_urls else "a peer"
        error = BootstrapError(missed_restore(config.data_dir, config.wal_dir, peer))
        self.member.fail("refusing to bootstrap beside a restored member", error)

    # Requests that any member handles.

    def members_json(self) -> bytes:
        """Return the body of GET /members."""
        return self.member.state.membership.encode_members() + b"\n"

    def version_json(self) -> bytes:
        """Return the body of GET /version."""
        return versions_json(self.member.state)

    def founding_json(self) -> bytes:
        """Return the body of GET /etcdpy/founding."""
        member = self.member
        node = member.node
        # A joining member asks whether this cluster has been used yet. A member restored from a backup has
        # the same term and last index as an unused founder. Only its snapshot, which moves `first_index`,
        # tells them apart.
        is_unused = (
            node.term == BOOTSTRAP_TERM
            and node.first_index == 1
            and node.last_index == len(member.state.membership)
        )
        stage = Stage.FOUNDED if is_unused else Stage.USED
        config = member.config
        return FoundingReport(
            stage, self.cluster_id, self.member_id, config.client_urls, learners_max=config.max_learners
        ).encode()

    def space_json(self) -> bytes:
        """Return the body of GET /etcdpy/space."""
        return self._runtime.background.space.report().encode()

    def hash_kv(self, revision: int, done: Respond) -> None:
        """Handle GET /members/hashkv. Call `done(status, body)`."""

        def hashed(result: HashKV | None, error: Exception | None) -> None:
            if isinstance(error, (Compacted, FutureRevision)):
                kind = "has been compacted" if isinstance(error, Compacted) else "is a future revision"
                done(400, f"mvcc: required revision {kind}".encode())
                return
            if result is None:
                done(500, str(error).encode())
                return
            fields: dict[str, object] = {"header": {"revision": self.member.state.store.revision}}
            fields |= {"hash": result.hash, "compact_revision": result.compact_revision}
            fields["hash_revision"] = result.revision
            shown = {name: value for name, value in fields.items() if value}
            done(200, json.dumps(shown, separators=(",", ":")).encode())

        self._runtime.background.hashing.hash_kv(revision, hashed, is_urgent=True)

    def downgrade_enabled(self, done: Respond) -> None:
        """Handle GET /downgrade/enabled. Call `done(status, body)`."""

        def confirmed(error: Exception | None) -> None:
            if error is not None:
                done(500, f"failed linearized read: {error_text(error)}".encode())
            else:
                enabled = self.member.state.membership.downgrade_target is not None
                done(200, b"true" if enabled else b"false")

        self.member.confirm_read(confirmed)

    # Requests that only the leader handles.

    def renew_lease(self, data: bytes, done: Respond) -> None:
        """Handle POST /leases, a renewal that another member has forwarded. Call `done(status, body)`.

        A newly elected leader cannot renew leases until it has applied its first entry. If it forwarded the
        renewal to the leader, it would keep sending it to itself. So a renewal is never forwarded a second
        time, and the sender retries instead.
        """
        try:
            request = pb.LeaseKeepAliveRequest.FromString(data)
        except DecodeError:
            done(400, b"error unmarshalling request")
            return

        def renew() -> None:
            self._runtime.api.renew_lease_here(
                request.ID, lambda result: _answer_lease(result, done), lambda: _answer_not_primary(done)
            )

        at_once = self._renews_at_once and self.member.state.lessor.lookup(request.ID) is not None
        self._call_as_leader(renew, done, at_once=at_once)

    def renew_leases(self, data: bytes, done: Respond) -> None:
        """Handle a batch of renewals. Call `done(status, body)`.

        The batch waits only for conditions that affect all renewals. A single lease never holds it up.
        """
        lease_ids = renewal_batches.decode(data)
        if lease_ids is None:
            done(400, b"error unmarshalling request")
            return

        def refuse(_: object = None) -> None:
            done(503, b"not a primary lessor")

        def renew() -> None:
            done(
                200,
                renewal_batches.encode(
                    [self._runtime.api.renew_lease_now(lease_id) for lease_id in lease_ids]
                ),
            )

        def caught_up(error: Exception | None) -> None:
            if error is None:
                self._runtime.api.at_leader(renew, refuse, refuse)
            else:
                refuse()

        if self._renews_at_once:
            caught_up(None)
        else:
            self.member.when_caught_up(caught_up)

    def lease_time_to_live(self, data: bytes, done: Respond) -> None:
        """Handle POST /leases/internal. Call `done(status, body)`."""
        try:
            request = LeaseInternalRequest.FromString(data).LeaseTimeToLiveRequest
        except DecodeError:
            done(400, b"error unmarshalling request")
            return

        def answered(result: Result) -> None:
            response = result.response
            if isinstance(response, pb.LeaseTimeToLiveResponse):
                if response.TTL == -1 and not response.grantedTTL:
                    done(404, b"lease not found")
                    return
                response.header.SetInParent()
                response = LeaseInternalResponse(LeaseTimeToLiveResponse=response)
            _answer_lease(result, done, response)

        self._call_as_leader(lambda: self._runtime.api.lease_time_to_live(request, answered), done)

    def _call_as_leader(self, action: Callable[[], None], done: Respond, *, at_once: bool = False) -> None:
        """Call `action` if this member is the leader and its lessor is the primary.

        Unless `at_once` is set, first wait until all currently committed entries are applied.
        """

        def caught_up(error: Exception | None) -> None:
            if error is not None:
                done(500, error_text(error).encode())
            elif not (self.member.is_leader and self.member.state.lessor.is_primary):
                _answer_not_primary(done)
            else:
                action()

        if at_once:
            caught_up(None)
        else:
            self.member.when_caught_up(caught_up)

    def promote(self, member_id: int, token: str, done: Respond) -> None:
        """Handle POST /members/promote/<id>. Call `done(status, body)`.

        If auth is enabled, the forwarding member sends its client's token, which must belong to an
        administrator. etcd before 3.7 sends no token, so its requests are rejected.
        """

        def promoted(result: Result) -> None:
            error = result.error
            if error is None:
                done(200, self.members_json())
            elif isinstance(error, MemberNotFound):
                done(404, str(error).encode())
            elif isinstance(error, MemberNotLearner):
                done(412, str(error).encode())
            elif isinstance(error, LearnerNotReady):
                done(412, NOT_READY.encode())
            else:
                done(500, UNKNOWN_ERROR)

        auth = self.member.state.auth
        if auth.is_enabled:
            try:
                auth.check_admin(auth.identify(token) if token else NO_USER)
            except AuthError:
                done(500, UNKNOWN_ERROR)
                return
        self._runtime.api.change_members(pb.MemberPromoteRequest(ID=member_id), promoted, token)


def _answer_not_primary(done: Respond) -> None:
    done(400, b"not a primary lessor")


def _answer_lease(result: Result, done: Respond, response: Response | None = None) -> None:
    response = response or result.response
    if isinstance(result.error, LeaseNotFound):
        done(404, b"lease not found")
    elif result.error is not None or response is None:
        done(500, str(result.error).encode())
    else:
        done(200, response.SerializeToString())
