"""The rows of a snapshot that only etcd reads."""

import json

import pytest

from etcdpy.server.interfaces.extension import Extension
from etcdpy.server.snapshots.contents import CONF_STATE, STORAGE_VERSION, describe, meta_rows
from etcdpy.state.cluster.member import MemberRecord
from etcdpy.state.cluster.membership import Membership
from etcdpy.state.cluster.v2_format import ClusterState
from etcdpy.state.cluster.version import Version
from etcdpy.storage.backend import Bucket
from tests.support.memory_buckets import MemoryBuckets


@pytest.mark.parametrize(("minor", "stored"), [(5, None), (6, b"3.6.0")])
def test_the_rows_follow_the_membership_and_replace_imported_ones(minor, stored):
    backend = MemoryBuckets()
    members = {1: MemberRecord(1), 2: MemberRecord(2, is_learner=True)}
    Membership(backend).replace(ClusterState(members, version=Version(3, minor)))
    backend.put(Bucket.META, STORAGE_VERSION, b"3.7.0")
    backend.put(Bucket.META, CONF_STATE, b"{}")
    head, version = describe(backend, Extension)
    rows = dict(meta_rows(backend, head.conf_state, version))
    assert rows.get(STORAGE_VERSION) == stored
    assert json.loads(rows[CONF_STATE]) == {"voters": [1], "learners": [2], "auto_leave": False}
