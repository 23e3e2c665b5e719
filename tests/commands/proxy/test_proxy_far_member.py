"""`etcdpy grpc-proxy` with its member 50 ms away. With one round trip for each item, these tests time out."""

import pytest

from etcdpy.client import rpcs
from etcdpy.proto import rpc_pb2 as pb
from tests.commands.proxy.conftest import ROUND_TRIP_S
from tests.commands.proxy.held_member import WAIT_S, HeldMember
from tests.support.programs import BOTH_KINDS

pytestmark = pytest.mark.release


ITEMS = 2 * int(WAIT_S / ROUND_TRIP_S)


@pytest.fixture(scope="module", params=BOTH_KINDS)
def far(request, candidate, tmp_path_factory):
    with HeldMember(
        request.getfixturevalue(request.param), candidate, tmp_path_factory.mktemp("far")
    ) as member:
        member.relay.delay_s = lambda _: ROUND_TRIP_S / 2
        yield member


def test_renewals(far):
    leases, responses = far.keep_alive()
    for lease in (*range(1, ITEMS), None):
        leases.put(lease)
    assert [one.ID for one in responses] == list(range(1, ITEMS))


def test_watches_with_progress_requests(far):
    stream = far.watch_stream()
    for number in range(ITEMS):
        stream.create(key=b"%d" % number)
    assert stream.wait(lambda: len(stream.responses) == ITEMS, WAIT_S)
    revision = far.direct.put(b"unwatched").header.revision
    for _ in range(ITEMS):
        stream.progress()
    assert stream.wait(lambda: stream.responses[-1].header.revision == revision, WAIT_S)
    for number in range(ITEMS):
        stream.cancel_watch(number)
    # The answer to the last progress requests may follow.
    assert stream.wait(
        lambda: next((one.watch_id for one in reversed(stream.responses) if one.canceled), 0) == number,
        WAIT_S,
    )
    assert [one.watch_id for one in stream.responses if one.canceled] == list(range(ITEMS))


def test_a_snapshot(far):
    """etcd sends it in parts of 32 KiB."""
    size = 1_000_000
    for number in range(ITEMS * 32 * 1024 // size):
        far.direct.put(b"large", bytes([number]) * size)
    parts = far.start(rpcs.SNAPSHOT, pb.SnapshotRequest())
    assert sum(len(part.blob) for part in parts) > ITEMS * 32_000
