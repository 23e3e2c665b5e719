"""A writer's journal tells the results of its writes apart, and an error in its thread fails the test."""

import functools

import grpc
import pytest

from etcdpy.client import EtcdError
from tests.support.writers import Writer

pytestmark = pytest.mark.land


def test_journal_has_each_result_and_an_unexpected_error_is_raised():
    errors = {
        2: EtcdError("refused"),
        3: EtcdError("timed out", maybe_applied=True),
        4: grpc.RpcError(),
        6: AssertionError("stale read"),
    }

    def write(number):
        if number in errors:
            raise errors[number]
        return -number

    writer = Writer(write)
    failing = functools.partial(pytest.raises, AssertionError, match="stale read")
    with failing(), writer, failing():  # both the wait and the end of the writer's block raise
        writer.wait_for_progress(3)
    assert (writer.acknowledged, writer.unknown, writer.attempted) == ({1: -1, 5: -5}, {3, 4}, 6)
