"""Wraps each server response in an `Output`, which renders it as text, JSON, fields, protobuf or a table.

There is one function per response type. Every format matches etcdctl 3.7 byte for byte, except that control
characters in names, URLs, versions and errors are escaped. Keys and values are never escaped.
"""

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any, Final

from etcdpy.client.keys import UNBOUNDED, prefix_end
from etcdpy.commands.commandline.go_text import bool_text
from etcdpy.commands.ctl.printer import Output, Printer, Table
from etcdpy.foundation.escaping import printable
from etcdpy.proto.sizes import human_bytes
lazy from etcdpy.commands.ctl import fields_format, json_format
lazy from etcdpy.proto import auth_pb2 as auth
lazy from etcdpy.proto import kv_pb2 as kv
lazy from etcdpy.proto import rpc_pb2 as pb

# The root role has all permissions implicitly.
ROOT_ROLE: Final = "root"


def confirmation(response: Any, text: str, *, has_fields: bool = True) -> Output:
    """Return the output for a response that has no payload. The simple format prints `text`."""
    return _message(response, lambda: text + "\n", fields_format.header if has_fields else None)


def _message(
    response: Any, simple: Callable[[], bytes | str], fields: Callable[[Any, bool], Iterator[str]] | None
) -> Output:
    return Output(
        simple=simple,
        json=lambda: json_format.message_json(response),
        fields=None if fields is None else lambda in_hex: fields(response, in_hex),
        protobuf=response.SerializeToString,
    )


def get(response: pb.RangeResponse, printer: Printer) -> Output:
    """Return the output of `get`: keys and values."""
    # The second lambda delays the import of `fields_format`.
    return _message(response, lambda: printer.format_pairs(response.kvs), lambda *a: fields_format.get(*a))


def put(response: pb.PutResponse, printer: Printer) -> Output:
    """Return the output of `put`: `OK`, followed by the previous pair if `--prev-kv` is set."""
    return _message(response, lambda: _put_text(response, printer), fields_format.put)


def _put_text(response: pb.PutResponse, printer: Printer) -> bytes:
    return b"OK\n" + (printer.format_pair(response.prev_kv) if response.HasField("prev_kv") else b"")


def delete(response: pb.DeleteRangeResponse, printer: Printer) -> Output:
    """Return the output of `del`: the number of deleted keys, and the pairs if `--prev-kv` is set."""
    return _message(response, lambda: _delete_text(response, printer), fields_format.delete)


def _delete_text(response: pb.DeleteRangeResponse, printer: Printer) -> bytes:
    return b"%d\n" % response.deleted + printer.format_pairs(response.prev_kvs)


def txn(response: pb.TxnResponse, printer: Printer) -> Output:
    """Return the output of `txn`: whether the comparisons succeeded, and each operation's response."""
    return _message(response, lambda: _txn_text(response, printer), fields_format.txn)


def _txn_text(response: pb.TxnResponse, printer: Printer) -> bytes:
    parts = [b"SUCCESS\n" if response.succeeded else b"FAILURE\n"]
    for operation in response.responses:
        match operation.WhichOneof("response"):
            case "response_range":
                parts.append(b"\n" + printer.format_pairs(operation.response_range.kvs))
            case "response_put":
                parts.append(b"\n" + _put_text(operation.response_put, printer))
            case "response_delete_range":
                parts.append(b"\n" + _delete_text(operation.response_delete_range, printer))
            case other:
                parts.append(f"\nunexpected response {other}\n".encode())
    return b"".join(parts)


def watch(response: pb.WatchResponse, printer: Printer) -> Output:
    """Return the output for the events in a watch response. A progress notification has no events."""
    return Output(
        simple=lambda: b"".join(_event_text(event, printer) for event in response.events),
        json=lambda: json_format.watch_json(response),
        fields=lambda in_hex: fields_format.watch(response, in_hex),
        protobuf=response.SerializeToString,
    )


def _event_text(event: kv.Event, printer: Printer) -> bytes:
    previous = printer.format_pair(event.prev_kv) if event.HasField("prev_kv") else b""
    return f"{event.EventType.Name(event.type)}\n".encode() + previous + printer.format_pair(event.kv)


def grant(response: pb.LeaseGrantResponse) -> Output:
    """Return the output of `lease grant`."""
    text = f"lease {response.ID:016x} granted with TTL({response.TTL}s)"
    return _lease(response, text, json_format.grant_json, fields_format.grant)


def keep_alive(response: pb.LeaseKeepAliveResponse) -> Output:
    """Return the output of `lease keep-alive` for one renewal."""
    text = f"lease {response.ID:016x} keepalived with TTL({response.TTL})"
    return _lease(response, text, json_format.keep_alive_json, fields_format.grant)


def time_to_live(response: pb.LeaseTimeToLiveResponse, *, keys: bool) -> Output:
    """Return the output of `lease timetolive`. If `keys` is set, it includes the attached keys."""
    lease = f"lease {response.ID:016x}"
    times = f"granted with TTL({response.grantedTTL}s), remaining({response.TTL}s)"
    if response.grantedTTL == 0 and response.TTL == -1:
        text = f"{lease} already expired"
    elif keys:
        names = " ".join(key.decode("utf-8", "surrogateescape") for key in response.keys)
        text = f"{lease} {times}, attached keys([{names}])"
    else:
        text = f"{lease} {times}"
    return _lease(response, text, json_format.time_to_live_json, fields_format.time_to_live)


def leases(response: pb.LeaseLeasesResponse) -> Output:
    """Return the output of `lease list`."""
    lines = [f"found {len(response.leases)} leases", *(f"{lease.ID:016x}" for lease in response.leases)]
    return _lease(response, "\n".join(lines), json_format.leases_json, fields_format.leases)


def _lease(
    response: Any, text: str, json: Callable[[Any], object], fields: Callable[[Any, bool], Iterator[str]]
) -> Output:
    # etcd's Go client uses its own structs for these responses, so the protobuf output is just the header.
    return Output(
        simple=lambda: text + "\n",
        json=lambda: json(response),
        fields=lambda in_hex: fields(response, in_hex),
        protobuf=response.header.SerializeToString,
    )


def member_change(response: Any, text: str, printer: Printer) -> Output:
    """Return the output of a command that changes the membership. The simple format prints `text`."""
    output = confirmation(response, text, has_fields=False)
    return replace(output, json=lambda: _membership_json(response, printer))


def member_list(response: pb.MemberListResponse, printer: Printer) -> Output:
    headings = ["ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner"]
    rows = [
        [
            f"{member.ID:x}",
            "started" if member.name else "unstarted",
            member.name,
            ",".join(member.peerURLs),
            ",".join(member.clientURLs),
            bool_text(member.isLearner),
        ]
        for member in response.members
    ]
    return Output(
        simple=lambda: _comma_separated((headings, rows)),
        json=lambda: _membership_json(response, printer),
        fields=lambda in_hex: fields_format.members(response, in_hex),
        protobuf=response.SerializeToString,
        table=lambda: (headings, rows),
    )


def _membership_json(response: Any, printer: Printer) -> object:
    if printer.hex:
        return json_format.membership_json_with_hex_ids(response)
    return json_format.message_json(response)


def endpoint_health(results: list[fields_format.EndpointHealth]) -> Output:
    """Return the output of `endpoint health`.

    `endpoint.health` prints the simple format itself, because that format uses both standard output and
    standard error.
    """
    headings = ["endpoint", "health", "took", "error"]
    return Output(
        json=lambda: [
            {"endpoint": result.endpoint, "health": result.health, "took": result.took}
            | ({"error": result.error} if result.error else {})
            for result in results
        ],
        fields=lambda _: fields_format.endpoint_health(results),
        table=lambda: (
            headings,
            [[result.endpoint, bool_text(result.health), result.took, result.error] for result in results],
        ),
    )


def endpoint_status(results: list[tuple[str, pb.StatusResponse]]) -> Output:
    """Return the output of `endpoint status`: version, sizes, leader, term, index and errors."""
    headings = ["endpoint", "ID", "version", "storage version", "db size", "in use", "percentage not in use"]
    headings += ["quota", "is leader", "is learner", "raft term", "raft index", "raft applied index"]
    headings += ["errors", "downgrade target version", "downgrade enabled"]
    rows = [_status_row(endpoint, status) for endpoint, status in results]
    return _endpoints(results, (headings, rows), "Status", fields_format.endpoint_status)


def _status_row(endpoint: str, status: pb.StatusResponse) -> list[str]:
    return [
        endpoint,
        f"{status.header.member_id:x}",
        status.version,
        status.storageVersion,
        human_bytes(status.dbSize),
        human_bytes(status.dbSizeInUse),
        f"{100 - status.dbSizeInUse * 100 // max(status.dbSize, 1)}%",
        human_bytes(status.dbSizeQuota),
        bool_text(status.leader == status.header.member_id),
        bool_text(status.isLearner),
        str(status.raftTerm),
        str(status.raftIndex),
        str(status.raftAppliedIndex),
        ", ".join(status.errors),
        status.downgradeInfo.targetVersion,
        bool_text(status.downgradeInfo.enabled),
    ]


def endpoint_hash(results: list[tuple[str, pb.HashKVResponse]]) -> Output:
    """Return the output of `endpoint hashkv`."""
    rows = [[endpoint, str(response.hash), str(response.hash_revision)] for endpoint, response in results]
    headings = ["endpoint", "hash", "hash_revision"]
    return _endpoints(results, (headings, rows), "HashKV", fields_format.endpoint_hash)


def _endpoints(
    results: list[tuple[str, Any]], table: Table, json_name: str, fields: Callable[[Any, bool], Iterator[str]]
) -> Output:
    return Output(
        simple=lambda: _comma_separated(table),
        json=lambda: [
            {"Endpoint": url, json_name: json_format.message_json(response)} for url, response in results
        ],
        fields=lambda in_hex: fields(results, in_hex),
        table=lambda: table,
    )


def _comma_separated(table: Table) -> str:
    return "".join(printable(", ".join(row)) + "\n" for row in table[1])


def alarms(response: pb.AlarmResponse) -> Output:
    """Return the output for a list of alarms."""
    return _message(
        response,
        lambda: "".join(
            f"memberID:{alarm.memberID} alarm:{fields_format.alarm_name(alarm)}\n"
            for alarm in response.alarms
        ),
        fields_format.alarms,
    )


def auth_status(response: pb.AuthStatusResponse) -> Output:
    """Return the output of `auth status`: whether authentication is enabled, and the auth revision."""
    text = f"Authentication Status: {bool_text(response.enabled)}\nAuthRevision: {response.authRevision}"
    return confirmation(response, text, has_fields=False)


def user(response: pb.AuthUserGetResponse, name: str) -> Output:
    """Return the output of `user get`: the user's name and roles."""
    roles = "".join(f" {printable(role)}" for role in response.roles)
    return confirmation(response, f"User: {name}\nRoles:{roles}", has_fields=False)


def users(response: pb.AuthUserListResponse) -> Output:
    """Return the output of `user list`."""
    return _message(response, lambda: "".join(f"{printable(name)}\n" for name in response.users), None)


def roles(response: pb.AuthRoleListResponse) -> Output:
    """Return the output of `role list`."""
    return _message(
        response, lambda: "".join(f"{printable(name)}\n" for name in response.roles), fields_format.roles
    )


def role(response: pb.AuthRoleGetResponse, name: str) -> Output:
    """Return the output of `role get`: the key ranges that the role may read and write."""
    return _message(response, lambda: _role_text(response, name), fields_format.role)


def _role_text(response: pb.AuthRoleGetResponse, name: str) -> bytes:
    lines = [f"Role {printable(name)}".encode()]
    if name == ROOT_ROLE and not response.perm:
        all_keys = b"\t[, <open ended>"
        return b"\n".join([*lines, b"KV Read:", all_keys, b"KV Write:", all_keys]) + b"\n"
    for title, kinds in ((b"KV Read:", ("READ", "READWRITE")), (b"KV Write:", ("WRITE", "READWRITE"))):
        lines.append(title)
        lines += [
            b"\t" + _key_range_text(permission)
            for permission in response.perm
            if permission.Type.Name(permission.permType) in kinds
        ]
    return b"\n".join(lines) + b"\n"


def _key_range_text(permission: auth.Permission) -> bytes:
    key = permission.key
    end = permission.range_end
    if not end:
        return key
    text = b"[%b, <open ended>" % key if end == UNBOUNDED else b"[%b, %b)" % (key, end)
    return text + b" (prefix %b)" % key if prefix_end(key) == end else text
