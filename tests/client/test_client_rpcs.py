"""The client's RPC definitions match the generated service descriptors."""

from typing import TYPE_CHECKING, Any

import pytest

from etcdpy.client import rpcs
from etcdpy.proto import election_pb2, health_pb2, lock_pb2, rpc_pb2

if TYPE_CHECKING:
    from google.protobuf.descriptor import MethodDescriptor

pytestmark = pytest.mark.land

RPC_CLASSES = {
    (False, False): rpcs.UnaryRpc,
    (False, True): rpcs.ServerStreamRpc,
    (True, True): rpcs.BidirectionalRpc,
}


def methods_by_path() -> dict[str, MethodDescriptor]:
    return {
        f"/{service.full_name}/{method.name}": method
        for module in (rpc_pb2, lock_pb2, election_pb2, health_pb2)
        for service in module.DESCRIPTOR.services_by_name.values()
        for method in service.methods
    }


def rows_by_path() -> dict[str, Any]:
    rows = [one for one in vars(rpcs).values() if isinstance(one, tuple(RPC_CLASSES.values()))]
    assert len({row.path for row in rows}) == len(rows)
    return {row.path: row for row in rows}


def test_table_has_every_rpc_with_its_message_types() -> None:
    rows, methods = rows_by_path(), methods_by_path()
    assert rows.keys() == methods.keys()
    for path, method in methods.items():
        row = rows[path]
        assert type(row) is RPC_CLASSES[method.client_streaming, method.server_streaming], path
        assert row.request.DESCRIPTOR is method.input_type, path
        assert row.response.DESCRIPTOR is method.output_type, path


def test_only_reads_are_repeatable() -> None:
    repeatable = {
        path.rpartition("/")[2] for path, row in rows_by_path().items() if getattr(row, "repeatable", False)
    }
    assert repeatable == {
        *("Range", "LeaseTimeToLive", "LeaseLeases", "MemberList", "Status", "Hash", "HashKV"),
        *("Check", "List"),
        *("AuthStatus", "Authenticate", "UserGet", "UserList", "RoleGet", "RoleList", "Leader"),
    }
