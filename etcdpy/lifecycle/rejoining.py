"""Lets a member with a read replica's flags set its data aside and join again, without exiting.

That happens in two cases. etcd's log cannot demote a voter, so the call `BecomeReplica` makes one remove
itself and return as a learner. And a replica *follows* the recovered cluster that has replaced its own, if
that cluster has all its writes.

In both, this module checks that the join will work, and ends the member. The stop then moves the files
(`old_data`), and `program` starts a member without data.
"""

import asyncio
import os
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import Final

from etcdpy.api.callbacks import result_of
from etcdpy.api.rpc.grpc.errors import FAULTS, Code, RpcError
from etcdpy.api.rpc.grpc.permissions import check_admin
from etcdpy.api.rpc.grpc.request_decoding import decode_request
from etcdpy.api.rpc.grpc.router import Method, OnLearner, RpcType
from etcdpy.config.harms import judge_start
from etcdpy.config.value_types import ConfigError
from etcdpy.lifecycle import old_data, preparation
from etcdpy.net.tasks import Tasks, cancel_all
from etcdpy.proto.replica_pb2 import BecomeReplicaRequest
from etcdpy.proto.rpc_pb2 import AlarmRequest, MemberRemoveRequest
from etcdpy.server.interfaces.errors import PermanentlyRemoved
from etcdpy.state.cluster.membership import MemberNotFound
lazy from etcdpy.api.rpc.grpc.call import Call
lazy from etcdpy.operations.fencing.guard import Guard
lazy from etcdpy.operations.join.rehearsal import find_obstacle
lazy from etcdpy.server.interfaces.proposals import Result
lazy from etcdpy.server.runtime import Runtime

CHECK_INTERVAL_S: Final = 0.5
# The pause after an obstacle to following, which is logged each time.
RETRY_S: Final = 5.0
_INSTALLED_AT: Final = os.stat(__file__).st_mtime_ns


class Rejoining:
    """Decides whether a member joins again."""

    def __init__(self, runtime: Runtime, guard: Guard, root_password: str) -> None:
        self.is_program = False  # only `program` starts a member again, and no program that embeds it
        self._runtime = runtime
        self._member = runtime.member
        self._config = runtime.member.config
        self._guard = guard
        self._root_password = root_password
        self._is_leaving = old_data.is_leaving(self._member)
        self._successor_id = 0  # set when it ends the member to follow that cluster
        self._removing = asyncio.Lock()
        self._tasks = Tasks()
        self._run = partial(self._tasks.start, asyncio.get_running_loop())

    @property
    def _is_enabled(self) -> bool:
        return self.is_program and self._guard.has_replica_flags

    def methods(self) -> list[Method]:
        return [Method("/etcdpy.Replica/BecomeReplica", RpcType.UNARY, self._handle, OnLearner.ALWAYS)]

    def start(self) -> None:
        """Call this just before Raft starts."""
        if self._is_enabled:
            # This import takes half a second, for which a later call would stall the member.
            import_module("etcdpy.operations.join.rehearsal")
            self._run(self._watch())

    def confirm_joined(self) -> None:
        """Call this when the member has caught up with its cluster."""
        if self._is_enabled:
            self._run(old_data.delete_demoted(self._member))

    def cluster_to_join(self, error: Exception) -> int:
        """Return the id of the cluster that the member joins after this error, or 0 if it ends for good."""
        if not (isinstance(error, PermanentlyRemoved) and self._is_enabled):
            return 0
        return self._successor_id or (self._member.cluster_id if self._is_leaving else 0)

    async def stop(self) -> None:
        await cancel_all(self._tasks)

    async def _watch(self) -> None:
        while not self._member.is_stopped:
            if successor_id := self._guard.successor_to_follow():
                await self._follow(successor_id)
            elif self._is_leaving:
                await self._forget_lost_removal()
            await asyncio.sleep(CHECK_INTERVAL_S)

    async def _follow(self, successor_id: int) -> None:
        member = self._member
        if obstacle := await self._find_obstacle(successor_id):
            member.log.warn(
                "cannot follow the cluster that has replaced this replica's",
                cluster_id=f"{successor_id:x}",
                reason=obstacle,
            )
            await asyncio.sleep(RETRY_S)
        # The old leader may have returned during the checks, and sent more writes.
        elif self._guard.successor_to_follow() == successor_id:
            self._successor_id = successor_id
            member.stop()
            member.on_failure(PermanentlyRemoved())

    async def _find_obstacle(self, cluster_id: int) -> str:
        """Return why this member could not join a cluster without its data, or an empty text."""
        if not self._is_enabled:
            # `etcdpyctl switchover` recognizes this text, and then removes the member for good.
            return "it does not run as a program with --learner-serves-clients and --join"
        try:
            # A start imports more modules, which would now be those of another release.
            if os.stat(__file__).st_mtime_ns != _INSTALLED_AT:
                return "its program files have been replaced since its start; restart it"
            preparation.check_settings(self._config, self._root_password)
            judge_start(self._config, has_data=False, has_password=bool(self._root_password))
            return await find_obstacle(self._member, cluster_id, self._root_password)
        except (ConfigError, OSError) as error:
            return str(error)

    # A voter that becomes a replica.

    def _handle(self, call: Call, data: bytes) -> None:
        request = decode_request(BecomeReplicaRequest, data)
        check_admin(self._runtime.api, call)
        if request.member_id != self._member.member_id:
            raise MemberNotFound
        self._run(self._answer(call, is_dry_run=request.dry_run))

    async def _answer(self, call: Call, *, is_dry_run: bool) -> None:
        member = self._member
        try:
            if obstacle := await self._find_obstacle(member.cluster_id):
                text = f"etcdserver: {self._config.name} cannot become a read replica: {obstacle}"
                raise RpcError(Code.FAILED_PRECONDITION, text)
            async with self._removing:
                if not (is_dry_run or member.is_learner or call.closed):
                    await self._remove_self()
        except FAULTS as error:
            call.fail_with(error)
        else:
            call.reply(b"")

    async def _remove_self(self) -> None:
        """Store the mark first, so that a member that is killed after its removal still joins again."""
        try:
            old_data.mark_leaving(self._member)
        except OSError as error:
            raise RpcError(Code.FAILED_PRECONDITION, f"etcdserver: {error}") from error
        self._is_leaving = True
        self._member.log.info("removing this voter, to join again as a read replica")
        # A removed member never learns the outcome of its writes. So new ones go elsewhere, and an entry that
        # changes nothing shows when those in flight have ended.
        self._member.is_removed = True
        await result_of(partial(self._member.propose_internal, "alarm", AlarmRequest()))
        outcome: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
        self._runtime.api.change_members(MemberRemoveRequest(ID=self._member.member_id), outcome.set_result)
        if (refusal := (await asyncio.shield(outcome)).error) is not None:
            self._member.is_removed = self._member.state.membership.is_removed(self._member.member_id)
            raise refusal

    async def _forget_lost_removal(self) -> None:
        """Delete the mark of a removal that has not happened, after a refusal, a timeout or a crash.

        A leader that still had that entry commits it when it reaches a quorum, which the first read proves.
        After the second read, this member has applied it.
        """
        async with self._removing:
            for _ in range(2):
                if await result_of(self._member.confirm_read) is not None:
                    return
                await asyncio.sleep(CHECK_INTERVAL_S)
            if not self._member.is_removed:
                with suppress(OSError):  # the next check tries again
                    old_data.unmark_leaving(self._member)
                    self._is_leaving = False
