"""Removes from responses what may differ between two servers that behave alike, so that tests compare them.

This is identity (cluster, member, term), the remaining time of a lease, and orders that etcd does not define.
"""

from typing import TYPE_CHECKING

from google.protobuf import text_format

from etcdpy.proto import rpc_pb2 as pb

from .client import Refusal

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from etcdpy.proto import kv_pb2

LEASE_SECONDS_ELAPSED_MAX = 600  # a lease in these tests is granted for longer than any of them runs
TEXT_CHARACTERS_MAX = 4_000


def comparable(request: Message | None, response: Message | Refusal) -> Message | Refusal:
    """Return a copy of `response` without what may differ between two servers that behave alike."""
    if isinstance(response, Refusal):
        return response
    copy = type(response)()
    copy.CopyFrom(response)
    clear_identity(copy)
    if isinstance(copy, pb.RangeResponse):
        assert isinstance(request, pb.RangeRequest), f"a range response to a {type(request).__name__}"
        sort_ties(request, copy)
    elif isinstance(copy, pb.TxnResponse):
        assert isinstance(request, pb.TxnRequest), f"a txn response to a {type(request).__name__}"
        normalize_txn(request, copy)
    elif isinstance(copy, pb.LeaseTimeToLiveResponse):
        normalize_time_to_live(copy)
    elif isinstance(copy, pb.LeaseLeasesResponse):
        # etcd sorts leases by remaining time, which can be equal.
        ordered = sorted(copy.leases, key=lambda lease: lease.ID)
        del copy.leases[:]
        copy.leases.extend(ordered)
    return copy


def clear_identity(message: Message) -> None:
    """Clear cluster, member and term in the header, if the message has one."""
    if "header" in message.DESCRIPTOR.fields_by_name and message.HasField("header"):
        header: pb.ResponseHeader = getattr(message, "header")  # noqa: B009 - a field only some types have
        header.cluster_id = header.member_id = header.raft_term = 0


def normalize_txn(request: pb.TxnRequest, response: pb.TxnResponse) -> None:
    """Apply the rules of `comparable` to every response of a transaction, also of nested ones."""
    operations = request.success if response.succeeded else request.failure
    for operation, inner in zip(operations, response.responses, strict=False):
        if inner.HasField("response_range"):
            clear_identity(inner.response_range)
            sort_ties(operation.request_range, inner.response_range)
        elif inner.HasField("response_txn"):
            clear_identity(inner.response_txn)
            normalize_txn(operation.request_txn, inner.response_txn)
        elif inner.HasField("response_put"):
            clear_identity(inner.response_put)
        elif inner.HasField("response_delete_range"):
            clear_identity(inner.response_delete_range)


SORT_FIELDS: dict[int, str] = {
    pb.RangeRequest.VERSION: "version",
    pb.RangeRequest.CREATE: "create_revision",
    pb.RangeRequest.MOD: "mod_revision",
    pb.RangeRequest.VALUE: "value",
}


def sort_ties(request: pb.RangeRequest, response: pb.RangeResponse) -> None:
    """Sort elements with equal sort keys by key, because etcd's sort is not stable.

    If a limit cuts through a group of equal elements, any of them may be in the response. Of that last group,
    only the sort key and the number of elements are compared.
    """
    field = SORT_FIELDS.get(request.sort_target)
    if field is None or not response.kvs:
        return
    order = [getattr(kv, field) for kv in response.kvs]
    groups: dict[int | bytes, list[kv_pb2.KeyValue]] = {}
    for key, kv in zip(order, response.kvs, strict=True):
        groups.setdefault(key, []).append(kv)
    ordered_kvs = [kv for group in groups.values() for kv in sorted(group, key=lambda kv: kv.key)]
    assert [getattr(kv, field) for kv in ordered_kvs] == order, f"not sorted: {short_text(response)}"
    if response.more:
        cut = len(groups[order[-1]])
        ordered_kvs[-cut:] = [type(kv)(**{field: getattr(kv, field)}) for kv in ordered_kvs[-cut:]]
    copy = pb.RangeResponse(kvs=ordered_kvs)
    del response.kvs[:]
    response.kvs.extend(copy.kvs)


def normalize_time_to_live(response: pb.LeaseTimeToLiveResponse) -> None:
    """Ignore the elapsed time, and sort the attached keys, whose order is not defined."""
    if 0 <= response.grantedTTL - response.TTL <= LEASE_SECONDS_ELAPSED_MAX:
        response.TTL = response.grantedTTL
    keys = sorted(response.keys)
    del response.keys[:]
    response.keys.extend(keys)


def short_text(response: Message | Refusal | None) -> str:
    """Return a response as readable text of limited length."""
    if response is None:
        return "(no response)"
    if isinstance(response, Refusal):
        return f"{response.code} {response.text!r}"
    text = text_format.MessageToString(response, as_one_line=True)
    omitted = len(text) - TEXT_CHARACTERS_MAX
    cut = text if omitted <= 0 else f"{text[:TEXT_CHARACTERS_MAX]} ... {omitted} more characters"
    return f"{type(response).__name__} {{ {cut} }}"
