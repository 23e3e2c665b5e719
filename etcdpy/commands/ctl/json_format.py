"""Converts responses to the JSON of etcdctl's `--write-out=json`.

etcdctl passes the Go structs generated from etcd's protobuf files to `encoding/json`. The result differs from
protobuf's JSON mapping: zero fields are omitted, 64-bit integers are not quoted, enums are numbers, and a
oneof is an object containing the field that is set. Lease and watch responses are structs of etcd's Go
client, which have different field names.
"""

from typing import Any

lazy from google.protobuf.descriptor import FieldDescriptor
lazy from google.protobuf.message import Message

lazy from etcdpy.proto import rpc_pb2 as pb

JsonObject = dict[str, object]


def message_json(message: Message) -> JsonObject:
    """Convert a protobuf message to a JSON object, in field number order."""
    fields: JsonObject = {}
    declared: Any = message.DESCRIPTOR.fields
    for field in sorted(declared, key=lambda field: field.number):
        oneof = field.containing_oneof
        if oneof is None:
            value = getattr(message, field.name)
            if message.HasField(field.name) if _is_single(field) else value:
                fields[field.name] = _value_json(value)
        elif oneof.name.capitalize() not in fields:
            name = message.WhichOneof(oneof.name)
            value = None if name is None else {name: _value_json(getattr(message, name))}
            fields[oneof.name.capitalize()] = value
    return fields


def _is_single(field: FieldDescriptor) -> bool:
    return field.message_type is not None and not field.is_repeated


def _value_json(value: Any) -> object:
    if hasattr(value, "DESCRIPTOR"):
        return message_json(value)
    if isinstance(value, bool | int | str | bytes):
        return value
    return [_value_json(item) for item in value]


def grant_json(response: pb.LeaseGrantResponse) -> JsonObject:
    """Convert a `lease grant` response."""
    return {**message_json(response.header), "ID": response.ID, "TTL": response.TTL, "Error": response.error}


def keep_alive_json(response: pb.LeaseKeepAliveResponse) -> JsonObject:
    """Convert a lease keep-alive response."""
    return {**message_json(response.header), "ID": response.ID, "TTL": response.TTL}


def time_to_live_json(response: pb.LeaseTimeToLiveResponse) -> JsonObject:
    """Convert a `lease timetolive` response."""
    keys = list(response.keys) or None
    numbers = {"id": response.ID, "ttl": response.TTL, "granted-ttl": response.grantedTTL}
    return {**message_json(response.header), **numbers, "keys": keys}


def leases_json(response: pb.LeaseLeasesResponse) -> JsonObject:
    """Convert the list of leases."""
    return {**message_json(response.header), "leases": [{"id": lease.ID} for lease in response.leases]}


def watch_json(response: pb.WatchResponse) -> JsonObject:
    """Convert a watch response. If the server has refused the watch, the header is empty."""
    is_refused = response.canceled and not response.compact_revision
    events = [message_json(event) for event in response.events]
    return {
        "Header": {} if is_refused else message_json(response.header),
        "Events": events or None,
        "CompactRevision": response.compact_revision,
        "Canceled": response.canceled,
        "Created": False,
        "CancelReason": response.cancel_reason,
    }


def membership_json_with_hex_ids(response: Any) -> JsonObject:
    """Convert a membership response for `--hex`, which formats all ids as hexadecimal strings."""
    fields: JsonObject = {"header": _with_hex_ids(response.header, "cluster_id", "member_id")}
    if "member" in response.DESCRIPTOR.fields_by_name:
        fields["member"] = _with_hex_ids(response.member, "ID")
    return fields | {"members": [_with_hex_ids(member, "ID") for member in response.members]}


def _with_hex_ids(message: Message, *names: str) -> JsonObject:
    """Convert a message whose first fields are ids. The ids are included even if they are zero."""
    ids: JsonObject = {name: f"{getattr(message, name):x}" for name in names}
    return ids | {name: value for name, value in message_json(message).items() if name not in ids}
