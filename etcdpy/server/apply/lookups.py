"""Lists the keys that a request may look up, so that their pages can be fetched before it runs."""

from typing import Final

from etcdpy.proto.wire.kv_requests import TARGET_VALUE, DecodedDelete, DecodedPut, DecodedRange, Operation
from etcdpy.server.apply.requests import decode_entry
from etcdpy.state.mvcc.key_lookups import KeyLookups
lazy from etcdpy.proto.rpc_pb2 import RangeRequest

# A Txn may have 100,000 operations, and converting them all would keep the event loop waiting for the GIL.
OPERATIONS_MAX: Final = 4096


def lookups_of_entry(data: bytes, has_previous_watchers: bool) -> KeyLookups:
    """Return the lookups of a normal entry. Raises DecodeError."""
    decoded = decode_entry(data)
    if decoded is not None and decoded[0] in ("put", "delete_range", "txn"):
        return lookups_of(decoded[1], has_previous_watchers)
    lookups = KeyLookups()
    if decoded is not None and decoded[0] == "lease_revoke":
        lookups.add_revoke(decoded[1].ID, with_values=has_previous_watchers)
    return lookups


def lookups_of(request: Operation, has_previous_watchers: bool = False) -> KeyLookups:
    """Return the lookups of a put, a delete, a read or a Txn, with both branches of each Txn.

    Args:
        has_previous_watchers: whether events may need the values that the request replaces.
    """
    lookups = KeyLookups()
    operations = [request]
    for operation in operations:  # The list grows during the loop.
        if isinstance(operation, DecodedPut):
            with_values = (
                has_previous_watchers or operation.prev_kv or operation.ignore_value or operation.ignore_lease
            )
            lookups.add(operation.key, b"", with_values=with_values, is_written=True)
        elif isinstance(operation, DecodedDelete):
            with_values = has_previous_watchers or operation.prev_kv
            lookups.add(operation.key, operation.range_end, with_values=with_values, is_written=True)
        elif isinstance(operation, DecodedRange):
            if operation.message is None:
                lookups.add(operation.key, b"", with_values=True)
            else:
                _add_range(lookups, operation.message)
        elif operation is not None and len(operations) < OPERATIONS_MAX:
            for compare in operation.compares():
                # The numbers of a single key are checked against its record.
                with_values = compare.target == TARGET_VALUE or not compare.range_end
                lookups.add(compare.key, compare.range_end, with_values=with_values)
            operations += operation.branch(True) + operation.branch(False)
    return lookups


def _add_range(lookups: KeyLookups, request: RangeRequest) -> None:
    with_values = not request.count_only
    lookups.add_read(request.key, request.range_end, request.revision, request.limit, with_values=with_values)
