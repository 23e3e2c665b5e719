"""Alarms that this release does not know. No client can raise them, but a snapshot may contain them."""

import pytest

from etcdpy.proto.rpc_pb2 import AlarmType
from etcdpy.server.apply.alarms import name_of

pytestmark = pytest.mark.land


def test_unknown_alarm_is_named_by_its_number() -> None:
    assert [name_of(alarm) for alarm in AlarmType.values()] == ["NONE", "NOSPACE", "CORRUPT"]
    assert name_of(9) == "9"
