"""Doctor names each member's version of etcdpy, which it reads from the metrics."""

import pytest

from etcdpy import __version__
from etcdpy.proto.version import ETCD_VERSION

pytestmark = pytest.mark.land


def test_member_is_listed_with_its_release(own_stage):
    (member,) = own_stage.doctor(own_stage.server().endpoint)["members"]
    assert member["server"] == f"etcdpy {__version__}, API {ETCD_VERSION}"
