"""Handles client requests to validate, enable or cancel a downgrade by one minor version.

Enabling a downgrade stores a downgrade job in the replicated state. While the job exists, the leader lowers
the cluster version (`tasks.cluster_version`), so that members running the older release can join. The
leader removes the job when all members run that release. As in etcd 3.6, requests are checked after a
linearizable read.
"""

from functools import partial

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.membership_pb2 import DowngradeInfoSetRequest
from etcdpy.server.interfaces.errors import (
    ClusterVersionUnavailable,
    DowngradeInProcess,
    InvalidDowngradeTargetVersion,
    ServerError,
    WrongDowngradeVersionFormat,
)
from etcdpy.server.interfaces.proposals import Done, Result, on_success
from etcdpy.state.cluster.version import BadVersion, Version
lazy from etcdpy.server.member.member import Member
lazy from etcdpy.state.cluster.membership import Membership


def handle_downgrade(member: Member, request: pb.DowngradeRequest, done: Done) -> None:
    """Validate, enable or cancel a downgrade."""
    if request.action == pb.DowngradeRequest.CANCEL:
        action = partial(_cancel, member, done)
    else:
        try:
            action = partial(_enable, member, request, _parse_target(request.version), done)
        except WrongDowngradeVersionFormat as error:
            done(Result(error=error))
            return
    member.confirm_read(on_success(action, done))


def _enable(member: Member, request: pb.DowngradeRequest, target: Version, done: Done) -> None:
    """Validate a downgrade, then enable it unless the action is VALIDATE."""
    if (error := _refusal(member.state.membership, target)) is not None:
        member.log.warn("reject downgrade request", error=type(error).__name__)
        done(Result(error=error))
    elif request.action == pb.DowngradeRequest.VALIDATE:
        _respond(member, done, Result())
    else:
        member.log.info("enabling a downgrade", target_version=target.short)
        enable = DowngradeInfoSetRequest(enabled=True, ver=str(target))
        member.propose_internal("downgrade_info_set", enable, partial(_respond, member, done))


def _refusal(membership: Membership, target: Version) -> ServerError | None:
    if membership.cluster_version is None:
        return ClusterVersionUnavailable()
    if target != membership.cluster_version.previous_minor:
        return InvalidDowngradeTargetVersion()
    return None if membership.downgrade_target is None else DowngradeInProcess()


def _cancel(member: Member, done: Done) -> None:
    if member.state.membership.downgrade_target is None:
        # etcd logs this as a rejected request and returns success to the client.
        member.log.warn("reject downgrade request", error="no inflight downgrade job")
        _respond(member, done, Result())
    else:
        member.propose_internal(
            "downgrade_info_set", DowngradeInfoSetRequest(), partial(_respond, member, done)
        )


def _respond(member: Member, done: Done, result: Result) -> None:
    if result.error is None:
        version = member.state.membership.cluster_version
        response = pb.DowngradeResponse(version="" if version is None else version.short)
        result = Result(response, revision=member.state.store.revision)
    done(result)


def _parse_target(text: str) -> Version:
    """Parse a target version, `X.Y` or `X.Y.Z`.

    Raises:
        WrongDowngradeVersionFormat: the text has neither form.
    """
    for form in (text, text + ".0"):
        try:
            return Version.parse(form).without_patch
        except BadVersion:
            continue
    raise WrongDowngradeVersionFormat
