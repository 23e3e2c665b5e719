"""Reads the state of all members for a switchover, and sends its changes."""

import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from etcdpy.client import rpcs
from etcdpy.client.errors import EtcdError, FailedPrecondition, NoLeader, Unavailable, Unimplemented
from etcdpy.foundation.threads import map_at_once
from etcdpy.operations.doctor.metrics import parse_metrics
from etcdpy.operations.doctor.sources import Access
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.replica_pb2 import BecomeReplicaRequest, BecomeReplicaResponse
from etcdpy.tools.switchover.plan import Member, Step
lazy from etcdpy.tools.client import ClusterClient

DEMOTE: Final = rpcs.UnaryRpc("/etcdpy.Replica/BecomeReplica", BecomeReplicaRequest, BecomeReplicaResponse)
DEMOTE_S: Final = 25.0  # the member first tries its --join URLs, some of which may be silent
POLL_S: Final = 0.1


class Cluster:
    """The cluster of a client, whose endpoints follow the voters. All methods raise EtcdError."""

    def __init__(self, client: ClusterClient, names: Sequence[str]) -> None:
        self._client = client
        self._call = client.try_call
        self._names = names
        self._obstacles: dict[int, str] = {}
        self._limits: dict[int, int | None] = {}

    def look(self) -> list[Member]:
        """Return the members by name, and whether each is in sync with the leader."""
        caller = self._client.caller
        endpoint = caller.current_endpoint
        try:
            listed = self._call(rpcs.MEMBER_LIST, pb.MemberListRequest(linearizable=True)).members
            # In an idle cluster, a member that is cut off has the whole log too. This call adds an entry.
            self._call(rpcs.ALARM, pb.AlarmRequest())
            status = self._call(rpcs.STATUS, pb.StatusRequest())
        except EtcdError:
            caller.mark_failed(endpoint)  # the client would stay at a learner that refuses these calls
            raise
        members = map_at_once(partial(self._examine, status), sorted(listed, key=lambda member: member.name))
        if not any(member.is_leader for member in members):
            raise NoLeader("the cluster has no leader")
        if voters := [member for member in members if not (member.is_learner or member.problem)]:
            caller.set_endpoints(voter.url for voter in sorted(voters, key=lambda voter: not voter.is_leader))
        return members

    def _examine(self, reference: pb.StatusResponse, listed: pb.Member) -> Member:
        name = listed.name or f"{listed.ID:x}"
        member = Member(listed.ID, name, listed.isLearner, is_leader=reference.leader == listed.ID)
        found = member._replace(problem="has not started", is_joining=True)
        for url in listed.clientURLs:
            found = self._probe(member._replace(url=url), reference)
            if not found.problem:
                return self._with_settings(found)
        return found

    def _probe(self, member: Member, reference: pb.StatusResponse) -> Member:
        """Give a member the dial timeout to apply what `reference` has committed."""
        timeout_s = self._client.settings.dial_timeout
        deadline = time.monotonic() + timeout_s
        applied: set[int] = set()
        while not applied or time.monotonic() < deadline:
            try:
                status = self._call(rpcs.STATUS, pb.StatusRequest(), timeout=timeout_s, endpoint=member.url)
            except (EtcdError, ValueError) as error:
                is_joining = "refused" not in str(error)  # a member opens its port before it has the data
                return member._replace(problem=f"does not answer at {member.url}", is_joining=is_joining)
            header = status.header
            if header.member_id != member.id or header.cluster_id != reference.header.cluster_id:
                return member._replace(problem=f"is not the member that answers at {member.url}")
            if status.raftAppliedIndex >= reference.raftIndex:
                return member
            applied.add(status.raftAppliedIndex)
            time.sleep(POLL_S)
        is_joining = len(applied) > 1
        if is_joining and not member.is_learner:  # wait, or --remove-unreachable would remove it for good
            raise Unavailable(f"{member.name} is behind")
        return member._replace(problem="is behind" if is_joining else "is cut off", is_joining=is_joining)

    def _with_settings(self, member: Member) -> Member:
        if member.id not in self._limits:
            self._limits[member.id] = None
            with suppress(OSError, ValueError, KeyError):  # etcd does not report it
                dialer = Access(self._client.settings).dialer(member.url)
                flags = parse_metrics(dialer.get("/metrics", self._client.command_timeout).text).flags
                self._limits[member.id] = int(flags["max-learners"])
        if not (member.is_learner or member.name in self._names or member.id in self._obstacles):
            try:
                self._demote(member, dry_run=True)
                self._obstacles[member.id] = ""
            except Unimplemented:
                self._obstacles[member.id] = "it runs etcd or an earlier etcdpy"
            except FailedPrecondition as error:
                if "with --learner-serves-clients" not in error.text:
                    raise  # it is meant to be a replica, and its trouble may pass or be repaired
                self._obstacles[member.id] = error.text.rpartition(": ")[2]
        obstacle = self._obstacles.get(member.id, "")
        return member._replace(obstacle=obstacle, learners_max=self._limits[member.id])

    def _demote(self, member: Member, *, dry_run: bool) -> None:
        request = BecomeReplicaRequest(member_id=member.id, dry_run=dry_run)
        self._call(DEMOTE, request, timeout=DEMOTE_S + self._client.command_timeout, endpoint=member.url)

    def change(self, step: Step) -> None:
        """Send a change. `look` has made the leader the current endpoint."""
        if step.action == "promote":
            self._call(rpcs.MEMBER_PROMOTE, pb.MemberPromoteRequest(ID=step.member.id))
        elif step.action == "move-leader":
            self._call(rpcs.MOVE_LEADER, pb.MoveLeaderRequest(targetID=step.member.id))
        elif step.action == "remove":
            self._call(rpcs.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=step.member.id))
        else:
            self._demote(step.member, dry_run=False)
