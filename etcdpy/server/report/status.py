"""Builds the responses to `Maintenance.Status` and `GET /version`.

Health checks and client libraries request the status often, and it seldom changes. The encoded response is
therefore cached until one of its input values changes.
"""

import json
from typing import Final

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.version import ETCD_VERSION
from etcdpy.server.apply.alarms import name_of
from etcdpy.server.repair.damage_guard import quoted
from etcdpy.server.report.status_codes import StatusCode, with_code
from etcdpy.state.cluster.version import Version
lazy from etcdpy.server.member.member import Member
lazy from etcdpy.server.member.state import State

# The storage version reported for etcd 3.5 and earlier clusters, which do not store one.
FIRST_SCHEMA: Final = Version(3, 5)
DAMAGED: Final = "etcdserver: damaged database: "
DIFFERS: Final = "etcdserver: data differs from that of member "
STALLED: Final = "etcdserver: the database's flush has stalled"
FINDINGS_SHOWN: Final = 10


class StatusReport:
    """Creates and caches the StatusResponse of one member."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._cached_for: tuple[object, ...] = ()
        self._encoded = b""

    def encoded(self) -> bytes:
        """Return the serialized StatusResponse without its header."""
        member = self._member
        state = self._member.state
        node = member.node
        backend = state.backend
        membership = state.membership
        values: tuple[object, ...] = (
            node.leader,
            node.term,
            node.commit,
            member.applied_index,
            member.is_learner,
            backend.quota_bytes,
            backend.live_bytes,
            state.quota.limit_bytes,
            membership.cluster_version,
            membership.downgrade_target,
            _alarm_texts(state) if state.alarms.active else (),
            _damage_texts(state) if state.damage.opponents or not state.damage.is_healthy else (),
        )
        if values != self._cached_for:
            self._encoded = self._message().SerializeToString()
            self._cached_for = values
        return self._encoded

    def _message(self) -> pb.StatusResponse:
        member = self._member
        state = self._member.state
        errors = [] if member.leader_id else ["etcdserver: no leader"]
        response = pb.StatusResponse(
            version=ETCD_VERSION,
            dbSize=state.backend.quota_bytes,
            dbSizeInUse=state.backend.live_bytes,
            leader=member.leader_id,
            raftIndex=member.commit_index,
            raftTerm=member.raft_term,
            raftAppliedIndex=member.applied_index,
            errors=errors + _alarm_texts(state) + _damage_texts(state),
            isLearner=member.is_learner,
            storageVersion=storage_version(state),
            dbSizeQuota=state.quota.limit_bytes,
        )
        target = state.membership.downgrade_target
        response.downgradeInfo.SetInParent()
        if target is not None:
            response.downgradeInfo.enabled = True
            response.downgradeInfo.targetVersion = str(target)
        return response


def storage_version(state: State) -> str:
    """Return the database's schema version, or "" if the cluster has no version yet."""
    version = state.membership.cluster_version
    return "" if version is None else str(max(version, FIRST_SCHEMA))


def versions_json(state: State) -> bytes:
    """Return the body of `GET /version`, which is the same on the client port and the peer port."""
    versions = {
        "etcdserver": ETCD_VERSION,
        "etcdcluster": str(state.membership.cluster_version or "not_decided"),
        "storage": storage_version(state) or "unknown",
    }
    return json.dumps(versions, separators=(",", ":")).encode()


def _damage_texts(state: State) -> list[str]:
    """Describe what is wrong. With authentication, name no keys: every user can read this."""
    findings = state.damage.findings
    texts = [
        DAMAGED
        + finding.reason
        + (f" (key {quoted(finding.key)})" if finding.key and not state.auth.is_enabled else "")
        for finding in findings[:FINDINGS_SHOWN]
    ]
    if len(findings) > FINDINGS_SHOWN:
        texts.append(f"{DAMAGED}at least {len(findings)} findings")
    errors = [with_code(text, StatusCode.DAMAGED) for text in texts]
    errors += [
        with_code(f"{DIFFERS}{member_id:x}", StatusCode.DIFFERS) for member_id in state.damage.opponents
    ]
    if state.damage.is_stalled:
        errors.append(with_code(STALLED, StatusCode.STALLED))
    return errors


def _alarm_texts(state: State) -> list[str]:
    return [f"memberID:{alarm.memberID} alarm:{name_of(alarm.alarm)}" for alarm in state.alarms.list()]
