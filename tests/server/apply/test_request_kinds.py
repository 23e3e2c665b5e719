"""The table of request kinds is complete."""

import pytest

from etcdpy.proto.raft_internal_pb2 import InternalRaftRequest
from tests.server.three_members import ThreeMembers

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator replaces the disk of the member


def test_every_field_of_the_log_has_a_row() -> None:
    """Except those of requests that are never written to the log."""
    fields = {field.name for field in InternalRaftRequest.DESCRIPTOR.fields} - {"header", "ID"}
    kinds = ThreeMembers().elect().member.state.applier.kinds
    assert fields - set(kinds) == {"downgrade_version_test", "range"}
    assert set(kinds) <= fields
