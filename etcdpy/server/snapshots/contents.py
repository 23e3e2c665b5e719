"""Builds the contents of a snapshot from a backend view: the Raft snapshot and etcd's buckets."""

import json
from collections.abc import Iterator
from typing import Protocol, cast

from etcdpy.raft.messages import ConfState, Snapshot
from etcdpy.state.cluster.membership import BucketWriter, Membership
from etcdpy.state.cluster.version import Version
from etcdpy.storage.backend import ETCD_BUCKETS, NAMES, Bucket, Reader
lazy from etcdpy.server.interfaces.extension import Extension
lazy from etcdpy.storage import bolt
lazy from etcdpy.storage.backend.long_keys import Row

CONSISTENT_INDEX = b"consistent_index"
TERM = b"term"
CONF_STATE = b"confState"
STORAGE_VERSION = b"storageVersion"
FIRST_WITH_STORAGE_VERSION = Version(3, 6)


class Rows(Protocol):
    """A point-in-time read interface to the buckets: a backend view, or a copy of some buckets."""

    def get(self, bucket: int, key: bytes, /) -> bytes | None: ...

    def items(self, bucket: int, /) -> Iterator[Row]: ...


def describe(view: Rows, extension: type[Extension]) -> tuple[Snapshot, str]:
    """Return the Raft snapshot that describes a view, and the storage version (empty before etcd 3.6)."""
    buckets = cast("BucketWriter", view)  # nothing is written through it here
    membership = Membership(buckets)
    head = Snapshot(
        _number(view, CONSISTENT_INDEX),
        _number(view, TERM),
        membership.conf_state(),
        extension(buckets, membership).snapshot_data(),
    )
    version = membership.cluster_version
    is_new = version is not None and version >= FIRST_WITH_STORAGE_VERSION
    return head, str(version) if is_new else ""


def _number(view: Rows, name: bytes) -> int:
    return int.from_bytes(view.get(Bucket.META, name) or b"", "big")


def database(view: Reader, conf_state: ConfState, version: str) -> dict[bytes, bolt.Source]:
    """Return the contents of etcd's buckets by name, for a bbolt file."""

    def source(bucket: Bucket) -> bolt.Source:
        return lambda: view.items(bucket)

    meta = meta_rows(view, conf_state, version)
    buckets = {NAMES[bucket]: source(bucket) for bucket in ETCD_BUCKETS}
    return buckets | {NAMES[Bucket.META]: lambda: meta}


def meta_rows(view: Rows, conf_state: ConfState, version: str) -> list[Row]:
    """Return the rows of the `meta` bucket, including the rows that only etcd maintains."""
    meta = dict(view.items(Bucket.META))
    meta[CONF_STATE] = encode_conf_state(conf_state)
    meta.pop(STORAGE_VERSION, None)
    if version:
        meta[STORAGE_VERSION] = version.encode()
    return sorted(meta.items())


def encode_conf_state(conf_state: ConfState) -> bytes:
    """Encode a ConfState as JSON like Go does, omitting empty lists."""
    fields: dict[str, object] = {"voters": conf_state.voters} if conf_state.voters else {}
    if conf_state.learners:
        fields["learners"] = conf_state.learners
    fields["auto_leave"] = False  # true only in a joint configuration
    return json.dumps(fields, separators=(",", ":")).encode()
