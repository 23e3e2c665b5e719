"""The memory that the proxy reserves for a list, given its first key."""

import pytest

from etcdpy.api.rpc.grpc.backpressure import Need
from etcdpy.commands.proxy.grpc.read_sizes import FEW_KEYS, VALUE_BYTES, ReadSizes
from etcdpy.proto import rpc_pb2 as pb

pytestmark = pytest.mark.land


def estimate(sizes, keys):
    sample = pb.RangeResponse(kvs=[{"key": b"a"}], count=keys)
    return sizes.estimate_from(pb.RangeRequest(key=b"a", range_end=b"b"), sample)


@pytest.mark.parametrize(("keys", "need"), [(2, Need.MESSAGE), (FEW_KEYS, Need.MESSAGE), (10, Need.READ)])
def test_a_tiny_first_key_says_nothing_about_the_others(keys, need):
    reservation = estimate(ReadSizes(), keys)
    assert reservation.need is need
    assert reservation.size >= (keys - 1) * VALUE_BYTES


def test_a_large_response_raises_the_memory_for_a_few_keys_but_does_not_queue_them():
    sizes = ReadSizes()
    before = estimate(sizes, 3)
    sizes.note_response(12_000_000)
    after = estimate(sizes, 3)
    assert after.size > 2 * before.size
    assert after.need is Need.MESSAGE
