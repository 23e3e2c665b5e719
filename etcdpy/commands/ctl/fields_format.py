"""Formats responses for etcdctl's `--write-out=fields`, which prints a `"Name" : value` line per field.

Each response type has a generator that yields its lines. `in_hex` is the value of `--hex`.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from etcdpy.commands.commandline.go_text import bool_text, quote
from etcdpy.foundation.escaping import printable
lazy from etcdpy.proto import kv_pb2 as kv
lazy from etcdpy.proto import rpc_pb2 as pb


def header(response: Any, in_hex: bool) -> Iterator[str]:
    """Yield the fields of the response header. Many responses contain nothing else."""
    fields: pb.ResponseHeader = response.header
    yield f'"ClusterID" : {_id(fields.cluster_id, in_hex)}'
    yield f'"MemberID" : {_id(fields.member_id, in_hex)}'
    if fields.revision > 0:
        yield f'"Revision" : {fields.revision}'
    yield f'"RaftTerm" : {fields.raft_term}'


def _id(number: int, in_hex: bool) -> str:
    """Format a cluster id or member id."""
    return f"{number:x}" if in_hex else str(number)


def _lease_id(number: int, in_hex: bool) -> str:
    return f"{number:016x}" if in_hex else str(number)


def _pair_lines(pair: kv.KeyValue, in_hex: bool, prefix: str = "") -> Iterator[str]:
    yield f'"{prefix}Key" : {quote(pair.key)}'
    yield f'"{prefix}CreateRevision" : {pair.create_revision}'
    yield f'"{prefix}ModRevision" : {pair.mod_revision}'
    yield f'"{prefix}Version" : {pair.version}'
    yield f'"{prefix}Value" : {quote(pair.value)}'
    yield f'"{prefix}Lease" : {_lease_id(pair.lease, in_hex)}'


def get(response: pb.RangeResponse, in_hex: bool) -> Iterator[str]:
    """Yield the key-value pairs and their total number."""
    yield from header(response, in_hex)
    for pair in response.kvs:
        yield from _pair_lines(pair, in_hex)
    yield f'"More" : {bool_text(response.more)}'
    yield f'"Count" : {response.count}'


def put(response: pb.PutResponse, in_hex: bool) -> Iterator[str]:
    """Yield the previous key-value pair if the response contains it."""
    yield from header(response, in_hex)
    if response.HasField("prev_kv"):
        yield from _pair_lines(response.prev_kv, in_hex, "Prev")


def delete(response: pb.DeleteRangeResponse, in_hex: bool) -> Iterator[str]:
    """Yield the number of deleted keys and the deleted pairs."""
    yield from header(response, in_hex)
    yield f'"Deleted" : {response.deleted}'
    for pair in response.prev_kvs:
        yield from _pair_lines(pair, in_hex, "Prev")


def txn(response: pb.TxnResponse, in_hex: bool) -> Iterator[str]:
    """Yield the response of each operation."""
    yield from header(response, in_hex)
    yield f'"Succeeded" : {bool_text(response.succeeded)}'
    for operation in response.responses:
        match operation.WhichOneof("response"):
            case "response_range":
                yield from get(operation.response_range, in_hex)
            case "response_put":
                yield from put(operation.response_put, in_hex)
            case "response_delete_range":
                yield from delete(operation.response_delete_range, in_hex)
            case other:
                yield f'"Unknown" : {quote(str(other))}'


def watch(response: pb.WatchResponse, in_hex: bool) -> Iterator[str]:
    """Yield the events with their key-value pairs."""
    yield from header(response, in_hex)
    for event in response.events:
        yield f'"Type" : {event.EventType.Name(event.type)}'
        if event.HasField("prev_kv"):
            yield from _pair_lines(event.prev_kv, in_hex, "Prev")
        yield from _pair_lines(event.kv, in_hex)


def grant(response: pb.LeaseGrantResponse | pb.LeaseKeepAliveResponse, in_hex: bool) -> Iterator[str]:
    """Yield the id and the TTL of a granted or renewed lease."""
    yield from header(response, in_hex)
    yield f'"ID" : {_lease_id(response.ID, in_hex)}'
    yield f'"TTL" : {response.TTL}'


def time_to_live(response: pb.LeaseTimeToLiveResponse, in_hex: bool) -> Iterator[str]:
    """Yield a lease's id, remaining TTL, granted TTL and keys."""
    yield from header(response, in_hex)
    yield f'"ID" : {_lease_id(response.ID, in_hex)}'
    yield f'"TTL" : {response.TTL}'
    yield f'"GrantedTTL" : {response.grantedTTL}'
    for key in response.keys:
        yield f'"Key" : {quote(key)}'


def leases(response: pb.LeaseLeasesResponse, in_hex: bool) -> Iterator[str]:
    """Yield the ids of all leases."""
    yield from header(response, in_hex)
    for lease in response.leases:
        yield f'"ID" : {_lease_id(lease.ID, in_hex)}'


def members(response: pb.MemberListResponse, in_hex: bool) -> Iterator[str]:
    """Yield all members, each followed by an empty line."""
    yield from header(response, in_hex)
    for member in response.members:
        yield f'"ID" : {_id(member.ID, in_hex)}'
        yield f'"Name" : {quote(member.name)}'
        for url in member.peerURLs:
            yield f'"PeerURL" : {quote(url)}'
        for url in member.clientURLs:
            yield f'"ClientURL" : {quote(url)}'
        yield f'"IsLearner" : {bool_text(member.isLearner)}'
        yield ""


def alarms(response: pb.AlarmResponse, in_hex: bool) -> Iterator[str]:
    """Yield all alarms, each followed by an empty line."""
    yield from header(response, in_hex)
    for alarm in response.alarms:
        yield f'"MemberID" : {_id(alarm.memberID, in_hex)}'
        yield f'"AlarmType" : {alarm_name(alarm)}'
        yield ""


def alarm_name(alarm: pb.AlarmMember) -> str:
    """Return the name of an alarm, such as `NOSPACE`, or its number if the alarm type is unknown."""
    kind: Any = type(alarm).DESCRIPTOR.fields_by_name["alarm"].enum_type
    known = kind.values_by_number.get(alarm.alarm)
    return str(known.name) if known is not None else str(alarm.alarm)


@dataclass(frozen=True, slots=True)
class EndpointHealth:
    """Result of the health check of one endpoint; `took` is a duration in Go's notation."""

    endpoint: str
    health: bool
    took: str = ""
    error: str = ""


def endpoint_health(results: list[EndpointHealth]) -> Iterator[str]:
    """Yield the health of each endpoint, followed by an empty line."""
    for result in results:
        yield f'"Endpoint" : {quote(result.endpoint)}'
        yield f'"Health" : {bool_text(result.health)}'
        yield f'"Took" : {result.took}'
        yield f'"Error" : {result.error}'
        yield ""


def endpoint_status(results: list[tuple[str, pb.StatusResponse]], in_hex: bool) -> Iterator[str]:
    """Yield the status of each endpoint, followed by an empty line."""
    for endpoint, status in results:
        yield from header(status, in_hex)
        yield f'"Version" : {quote(status.version)}'
        yield f'"StorageVersion" : {quote(status.storageVersion)}'
        yield f'"DBSize" : {status.dbSize}'
        yield f'"DBSizeInUse" : {status.dbSizeInUse}'
        yield f'"DBSizeQuota" : {status.dbSizeQuota}'
        yield f'"Leader" : {status.leader}'
        yield f'"IsLearner" : {bool_text(status.isLearner)}'
        yield f'"RaftIndex" : {status.raftIndex}'
        yield f'"RaftAppliedIndex" : {status.raftAppliedIndex}'
        yield f'"Errors" : [{printable(" ".join(status.errors))}]'
        yield f'"Endpoint" : {quote(endpoint)}'
        yield f'"DowngradeTargetVersion" : {quote(status.downgradeInfo.targetVersion)}'
        yield f'"DowngradeEnabled" : {bool_text(status.downgradeInfo.enabled)}'
        yield ""


def endpoint_hash(results: list[tuple[str, pb.HashKVResponse]], in_hex: bool) -> Iterator[str]:
    """Yield the HashKV of each endpoint, followed by an empty line."""
    for endpoint, response in results:
        yield from header(response, in_hex)
        yield f'"Endpoint" : {quote(endpoint)}'
        yield f'"Hash" : {response.hash}'
        yield f'"HashRevision" : {response.hash_revision}'
        yield ""


def role(response: pb.AuthRoleGetResponse, in_hex: bool) -> Iterator[str]:
    """Yield the permissions of a role."""
    yield from header(response, in_hex)
    for permission in response.perm:
        yield f'"PermType" :  {permission.Type.Name(permission.permType)}'
        yield f'"Key" : {quote(permission.key)}'
        yield f'"RangeEnd" : {quote(permission.range_end)}'


def roles(response: pb.AuthRoleListResponse, in_hex: bool) -> Iterator[str]:
    """Yield a single line that lists all role names."""
    yield from header(response, in_hex)
    yield '"Roles" :' + "".join(f" {quote(name)}" for name in response.roles)
