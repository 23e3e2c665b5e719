"""Decoded Put, DeleteRange and Txn requests, as used by the applier and the permission and quota checks.

Two decoders produce these types. `fast_requests` reads the most frequent requests directly from their bytes.
All other requests are parsed by protobuf or `lenient_decoder`, and converted here. Reading a protobuf field
costs a function call, so the conversion reads each field once.
"""

from typing import TYPE_CHECKING, Any, Final

from etcdpy.proto.rpc_pb2 import Compare

if TYPE_CHECKING:
    from etcdpy.proto.rpc_pb2 import DeleteRangeRequest, PutRequest, RequestOp, TxnRequest

# Enum members are looked up once here, because a lookup costs as much as a comparison.
TARGET_VERSION: Final[int] = Compare.VERSION
TARGET_CREATE: Final[int] = Compare.CREATE
TARGET_MOD: Final[int] = Compare.MOD
TARGET_VALUE: Final[int] = Compare.VALUE
TARGET_LEASE: Final[int] = Compare.LEASE
# The field that each target selects. It has the same name in a Compare and in a KeyValue.
TARGET_FIELDS: Final[dict[int, str]] = {
    TARGET_VERSION: "version",
    TARGET_CREATE: "create_revision",
    TARGET_MOD: "mod_revision",
    TARGET_VALUE: "value",
    TARGET_LEASE: "lease",
}

# A key and a `range_end`, as in a request.
KeyRange = tuple[bytes, bytes]
# A key, a `range_end`, and the revision at which they are read. That is 0 for the current one.
KeyRead = tuple[bytes, bytes, int]


class DecodedPut:
    """The fields of a PutRequest."""

    __slots__ = ("ignore_lease", "ignore_value", "key", "lease", "prev_kv", "value")

    def __init__(self, key: bytes, value: bytes, lease: int) -> None:
        self.key = key
        self.value = value
        self.lease = lease
        self.prev_kv = False
        self.ignore_value = False
        self.ignore_lease = False


class DecodedDelete:
    """The fields of a DeleteRangeRequest."""

    __slots__ = ("key", "prev_kv", "range_end")

    def __init__(self, key: bytes, range_end: bytes, prev_kv: bool) -> None:
        self.key = key
        self.range_end = range_end
        self.prev_kv = prev_kv


class DecodedRange:
    """A read. `message` is its RangeRequest, or None if it reads only the current value of `key`."""

    __slots__ = ("key", "message", "range_end")

    def __init__(self, key: bytes, range_end: bytes, message: Any) -> None:
        self.key = key
        self.range_end = range_end
        self.message = message


class DecodedCompare:
    """A Compare. The operand is `value` if the target is VALUE, and `number` otherwise."""

    __slots__ = ("key", "number", "range_end", "result", "target", "value")

    def __init__(
        self, key: bytes, range_end: bytes, target: int, result: int, number: int, value: bytes
    ) -> None:
        self.key = key
        self.range_end = range_end
        self.target = target
        self.result = result
        self.number = number
        self.value = value


class DecodedTxn:
    """A TxnRequest. The subclasses differ only in how they store it."""

    __slots__ = ()

    def compares(self) -> list[DecodedCompare]:
        """Return the compares."""
        raise NotImplementedError

    def branch(self, succeeded: bool) -> list[Operation]:
        """Return the operations of the success or the failure branch."""
        raise NotImplementedError


# None stands for an empty RequestOp. That is invalid, but the quota check runs before validation and sees it.
Operation = DecodedPut | DecodedDelete | DecodedRange | DecodedTxn | None
Read = DecodedRange | DecodedTxn


class ShortTxn(DecodedTxn):
    """A Txn from the fast decoder. Each branch is at most one single-key operation, so no list is stored."""

    __slots__ = ("_compares", "failure", "success")

    def __init__(self, compares: list[DecodedCompare], success: Operation, failure: Operation) -> None:
        self._compares = compares
        self.success = success
        self.failure = failure

    def compares(self) -> list[DecodedCompare]:
        return self._compares

    @property
    def compares_values(self) -> bool:
        """Whether a compare reads a value. Its operations do so only for the response."""
        for compare in self._compares:  # noqa: SIM110  # a generator is slow, and this runs for each Txn
            if compare.target == TARGET_VALUE:
                return True
        return False

    def branch(self, succeeded: bool) -> list[Operation]:
        operation = self.success if succeeded else self.failure
        return [] if operation is None else [operation]


class FlatTxn(DecodedTxn):
    """A Txn from the fast decoder with any number of puts and gets. It is valid, and `writes` if it puts."""

    __slots__ = ("compared", "failure", "success", "writes")

    def __init__(self) -> None:
        self.compared: list[DecodedCompare] = []
        self.success: list[Operation] = []
        self.failure: list[Operation] = []
        self.writes = False

    def compares(self) -> list[DecodedCompare]:
        return self.compared

    def branch(self, succeeded: bool) -> list[Operation]:
        return self.success if succeeded else self.failure


class MessageTxn(DecodedTxn):
    """A Txn whose parts are converted from its message on first use.

    Converting the whole Txn at once could block the event loop and recurse through thousands of levels.
    """

    __slots__ = ("_branches", "_compares", "_message")

    def __init__(self, message: TxnRequest) -> None:
        self._message = message
        self._compares: list[DecodedCompare] | None = None
        self._branches: dict[bool, list[Operation]] = {}

    def compares(self) -> list[DecodedCompare]:
        if self._compares is None:
            self._compares = [convert_compare(compare) for compare in self._message.compare]
        return self._compares

    def branch(self, succeeded: bool) -> list[Operation]:
        if succeeded not in self._branches:
            operations = self._message.success if succeeded else self._message.failure
            self._branches[succeeded] = [_convert_operation(operation) for operation in operations]
        return self._branches[succeeded]


def nested_txns(request: DecodedTxn) -> list[DecodedTxn]:
    """Return the Txn and all Txns nested in either branch. Parents come before their children."""
    found = [request]
    for txn in found:  # The list grows during the loop.
        found += [
            operation
            for operation in txn.branch(True) + txn.branch(False)
            if isinstance(operation, DecodedTxn)
        ]
    return found


def ranges_read(request: Operation) -> tuple[list[KeyRange], list[KeyRange], list[KeyRange], list[KeyRead]]:
    """Return the ranges that a request touches, by what it does with them.

    Those are the ranges whose values its compares and writes read, those of its other compares, those that it
    writes, and those that it only returns.
    """
    values: list[KeyRange] = []
    compared: list[KeyRange] = []
    written: list[KeyRange] = []
    returned: list[KeyRead] = []
    operations = [request]
    for operation in operations:  # The list grows during the loop.
        if isinstance(operation, DecodedPut):
            written.append((operation.key, b""))
            if operation.prev_kv or operation.ignore_value or operation.ignore_lease:
                values.append((operation.key, b""))
        elif isinstance(operation, DecodedDelete):
            written.append((operation.key, operation.range_end))
            if operation.prev_kv:
                values.append((operation.key, operation.range_end))
        elif isinstance(operation, DecodedRange):
            revision = 0 if operation.message is None else operation.message.revision
            returned.append((operation.key, operation.range_end, revision))
        elif operation is not None:
            for compare in operation.compares():
                (values if compare.target == TARGET_VALUE else compared).append(
                    (compare.key, compare.range_end)
                )
            operations += operation.branch(True) + operation.branch(False)
    return values, compared, written, returned


def keys_read(request: Operation, default_revision: int = 0) -> list[KeyRead]:
    """Return all that a request may read. The ranges that name no revision get `default_revision`."""
    values, compared, _, returned = ranges_read(request)
    reads = [(key, range_end, default_revision) for key, range_end in values + compared]
    for key, range_end, revision in returned:
        reads.append((key, range_end, revision if revision > 0 else default_revision))
    return reads


def convert_put(message: PutRequest) -> DecodedPut:
    put = DecodedPut(message.key, message.value, message.lease)
    put.prev_kv = message.prev_kv
    put.ignore_value = message.ignore_value
    put.ignore_lease = message.ignore_lease
    return put


def convert_delete(message: DeleteRangeRequest) -> DecodedDelete:
    return DecodedDelete(message.key, message.range_end, message.prev_kv)


def convert_compare(message: Compare) -> DecodedCompare:
    """Convert a Compare. As in etcd, the operand is 0 if the oneof field does not match the target."""
    target: int = message.target
    number = 0
    value = b""
    if target == TARGET_VALUE:
        value = message.value
    elif target in TARGET_FIELDS:
        number = getattr(message, TARGET_FIELDS[target])
    return DecodedCompare(message.key, message.range_end, target, message.result, number, value)


def _convert_operation(message: RequestOp) -> Operation:
    kind = message.WhichOneof("request")
    if kind == "request_put":
        return convert_put(message.request_put)
    if kind == "request_range":
        read = message.request_range
        return DecodedRange(read.key, read.range_end, read)
    if kind == "request_delete_range":
        return convert_delete(message.request_delete_range)
    return MessageTxn(message.request_txn) if kind == "request_txn" else None
