"""Conditions of a transaction, for example that a key exists or has a certain revision.

>>> from etcdpy.client import compare
>>> compare.version("key", ">", 2)
Compare(version of b'key' > 2)
"""

from typing import Any, Final, Literal

from etcdpy.client.keys import Keys, as_bytes, bounds
from etcdpy.proto import rpc_pb2 as pb

Relation = Literal["==", "!=", "<", ">"]
_RELATIONS: Final[dict[Relation, pb.Compare.CompareResult]] = {
    "==": pb.Compare.EQUAL,
    "!=": pb.Compare.NOT_EQUAL,
    "<": pb.Compare.LESS,
    ">": pb.Compare.GREATER,
}


class Compare:
    """One condition, built by the functions of this module."""

    __slots__ = ("_namespace", "_text", "message")

    def __init__(
        self, keys: Keys, target: pb.Compare.CompareTarget, name: str, relation: Relation, wanted: int | bytes
    ) -> None:
        key, range_end = bounds(keys)
        if relation not in _RELATIONS:
            raise ValueError(f"etcd compares with {', '.join(_RELATIONS)}, not with {relation!r}")
        fields: dict[str, Any] = {name: wanted}
        self.message = pb.Compare(
            key=key, range_end=range_end, target=target, result=_RELATIONS[relation], **fields
        )
        # The condition of a lock names its key within the lock's namespace. None fits any client.
        self._namespace: bytes | None = None
        self._text = f"{name} of {key!r}{f' to {range_end!r}' if range_end else ''} {relation} {wanted!r}"

    def __repr__(self) -> str:
        return f"Compare({self._text})"


def value(keys: Keys, relation: Relation, wanted: str | bytes) -> Compare:
    """Compare the value of a key, or of every key in a range. The condition is false for a missing key."""
    return Compare(keys, pb.Compare.VALUE, "value", relation, as_bytes(wanted))


def version(keys: Keys, relation: Relation, wanted: int) -> Compare:
    """Compare the number of writes since the key was created. A missing key has version 0."""
    return Compare(keys, pb.Compare.VERSION, "version", relation, wanted)


def create_revision(keys: Keys, relation: Relation, wanted: int) -> Compare:
    """Compare the revision at which the key was created. For a missing key, that revision is 0."""
    return Compare(keys, pb.Compare.CREATE, "create_revision", relation, wanted)


def mod_revision(keys: Keys, relation: Relation, wanted: int) -> Compare:
    """Compare the revision at which the key was last written. For a missing key, that revision is 0."""
    return Compare(keys, pb.Compare.MOD, "mod_revision", relation, wanted)


def lease(keys: Keys, relation: Relation, wanted: int) -> Compare:
    """Compare the id of the key's lease. The id is 0 if the key has no lease."""
    return Compare(keys, pb.Compare.LEASE, "lease", relation, wanted)


def exists(keys: Keys) -> Compare:
    """Require that the key exists."""
    return create_revision(keys, ">", 0)


def missing(keys: Keys) -> Compare:
    """Require that the key does not exist."""
    return create_revision(keys, "==", 0)
