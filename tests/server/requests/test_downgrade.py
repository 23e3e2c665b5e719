"""Which requests for a downgrade are refused, and which are proposed."""

from unittest.mock import Mock

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.membership_pb2 import DowngradeInfoSetRequest
from etcdpy.server.interfaces.errors import DowngradeInProcess, InvalidDowngradeTargetVersion
from etcdpy.server.requests.downgrade import handle_downgrade
from etcdpy.state.cluster.version import Version


@pytest.mark.parametrize(
    ("action", "version", "is_running", "outcome"),
    [
        ("VALIDATE", "3.6", False, None),
        ("ENABLE", "3.6.4", False, DowngradeInfoSetRequest(enabled=True, ver="3.6.0")),
        ("ENABLE", "3.6", True, DowngradeInProcess),
        ("ENABLE", "3.5", False, InvalidDowngradeTargetVersion),
        ("ENABLE", "3.7", False, InvalidDowngradeTargetVersion),
        ("CANCEL", "", False, None),
        ("CANCEL", "", True, DowngradeInfoSetRequest()),
    ],
)
def test_a_request_is_judged_after_a_linearizable_read(action, version, is_running, outcome):
    member, outcomes = Mock(), []
    member.propose_internal = lambda kind, request, done: outcomes.append(request)
    request = pb.DowngradeRequest(action=action, version=version)
    handle_downgrade(member, request, lambda result: outcomes.append(result.error and type(result.error)))
    member.state.store.revision = 1
    target = Version(3, 6) if is_running else None
    member.state.membership = Mock(cluster_version=Version(3, 7), downgrade_target=target)
    member.confirm_read.call_args.args[0](None)
    assert outcomes == [outcome]
