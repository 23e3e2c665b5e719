"""Lease renewals on the HTTP/2 connection: responses, cancelled streams, deadlines and slow clients."""

import gc

import pytest

from etcdpy.api.rpc.grpc.call import WRITABLE_BYTES
from etcdpy.api.rpc.services import Health, make_router
from etcdpy.api.rpc.services.lease import PENDING_BYTES_MAX, QUEUED_RENEWALS_MAX
from etcdpy.net.http2 import Limits
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.interfaces.proposals import Result
from etcdpy.state.lease import LeaseNotFound
from tests.api.rpc.fakes import FakeMember
from tests.api.rpc.grpc_wire import MemoryClient, StreamResponse, pack_message
from tests.net.http2 import wire

pytestmark = pytest.mark.land

KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
TIMEOUT = ("grpc-timeout", "5S")
LEASE, LONG_LEASE, UNKNOWN = 7, 0x694D_8F3C_2211_0000, 8


def connect(member: FakeMember, **options: int) -> MemoryClient:
    return MemoryClient(make_router(member, Health()), **options)


@pytest.fixture
def member() -> FakeMember:
    member = FakeMember()
    member.state.lessor.grant(LEASE, 60)
    member.state.lessor.grant(LONG_LEASE, 9_000_000)
    return member


@pytest.fixture
def client(member: FakeMember) -> MemoryClient:
    return connect(member)


def renewal(lease_id: int = LEASE) -> bytes:
    return pack_message(pb.LeaseKeepAliveRequest(ID=lease_id).SerializeToString())


def open_frame(client: MemoryClient, stream_id: int, *fields: tuple[str, str]) -> bytes:
    return client.headers_frame(stream_id, fields, KEEP_ALIVE)


def renewals_of(stream: StreamResponse) -> list[tuple[int, int]]:
    found = [pb.LeaseKeepAliveResponse.FromString(message) for message in stream.messages]
    assert all(response.header.member_id and response.header.revision for response in found)
    return [(response.ID, response.TTL) for response in found]


@pytest.mark.parametrize("lease_id", [LEASE, LONG_LEASE, UNKNOWN])
def test_immediate_and_delayed_responses_have_equal_bytes(member: FakeMember, lease_id: int) -> None:
    client = connect(member)
    found = []
    for delays_responses in (False, True):
        member.delays_responses = delays_responses
        stream_id = client.open(path=KEEP_ALIVE)
        client.body(stream_id, renewal(lease_id))
        member.release()
        client.flush()
        found.append(client.response(stream_id).messages)
    assert found[0] == found[1]
    assert len(found[0]) == 1


@pytest.mark.release
def test_requests_may_be_split_anywhere(member: FakeMember) -> None:
    """Headers, two renewals and the half-close arrive in two reads or in two frames."""
    messages = renewal() + renewal(LONG_LEASE)
    size = len(open_frame(connect(member), 1, TIMEOUT) + wire.body(1, messages, end=True))
    for cut in range(size + 1):
        client = connect(member)
        data = open_frame(client, 1, TIMEOUT) + wire.body(1, messages, end=True)
        client.send(data[:cut], data[cut:])
        assert renewals_of(client.response(1)) == [(LEASE, 60), (LONG_LEASE, 9_000_000)], cut
        assert client.response(1).status == (0, ""), cut
        assert not client.layer.calls
    for cut in range(len(messages) + 1):
        client = connect(member)
        client.send(
            open_frame(client, 1), wire.body(1, messages[:cut]), wire.body(1, messages[cut:], end=True)
        )
        assert renewals_of(client.response(1)) == [(LEASE, 60), (LONG_LEASE, 9_000_000)], cut


def test_responses_of_one_turn_share_a_frame(client: MemoryClient) -> None:
    client.send(open_frame(client, 1) + b"".join(wire.body(1, renewal()) for _ in range(5)))
    frames_before = len(client.control)
    assert renewals_of(client.response(1)) == [(LEASE, 60)] * 5
    data = bytearray()
    client.receive = lambda piece: data.extend(piece)  # type: ignore[method-assign]
    client.send(b"".join(wire.body(1, renewal()) for _ in range(5)))
    (one,) = wire.cut_frames(bytes(data))
    assert one.kind == wire.DATA
    assert len(client.control) == frames_before


def test_clients_may_reset_each_stream_after_its_response(client: MemoryClient) -> None:
    """KeepAliveOnce of the Go client does this. It must not be counted as a rapid reset."""
    for stream_id in range(1, 2 * 3 * Limits().wasted_frames_max, 2):
        client.send(open_frame(client, stream_id, TIMEOUT) + wire.body(stream_id, renewal()))
        assert renewals_of(client.response(stream_id)) == [(LEASE, 60)]
        assert not wire.feed(client.engine, wire.reset(stream_id), client.clock.time())
    assert not client.engine.closed
    assert not client.layer.calls
    assert not len(client.deadlines)


def test_streams_reset_before_their_response_are_counted(client: MemoryClient) -> None:
    stream_ids = range(1, 2 * 3 * Limits().wasted_frames_max, 2)
    data = b"".join(
        open_frame(client, one) + wire.body(one, renewal()) + wire.reset(one) for one in stream_ids
    )
    assert wire.feed(client.engine, data, client.clock.time()) == 3
    assert not client.engine.closed
    assert not client.layer.calls


@pytest.mark.release
def test_ended_streams_leave_no_reference_cycles(client: MemoryClient) -> None:
    def renew(stream_id: int) -> None:
        client.send(open_frame(client, stream_id, TIMEOUT) + wire.body(stream_id, renewal()))
        if stream_id % 4 == 1:
            client.reset(stream_id)
        else:
            client.body(stream_id, b"", end=True)

    renew(1)
    while gc.collect():  # what one collection frees can release further garbage of earlier tests
        pass
    gc.disable()
    try:
        for stream_id in range(3, 203, 2):
            renew(stream_id)
        assert gc.collect() == 0
    finally:
        gc.enable()


def test_deadline_ends_a_stream_after_its_first_response(client: MemoryClient) -> None:
    client.send(open_frame(client, 1, TIMEOUT) + wire.body(1, renewal()))
    assert renewals_of(client.response(1)) == [(LEASE, 60)]
    client.advance(6)
    assert client.response(1).status == (4, "context deadline exceeded")
    assert not client.layer.calls


def test_responses_wait_for_the_window_of_the_client(member: FakeMember) -> None:
    client = connect(member, stream_window=0)
    client.send(open_frame(client, 1), wire.body(1, renewal()))
    client.send(wire.body(1, renewal(LONG_LEASE)))
    assert client.response(1).headers
    assert not client.response(1).data
    for _ in range(200):
        client.send_window_update(1, 1)
    assert renewals_of(client.response(1)) == [(LEASE, 60), (LONG_LEASE, 9_000_000)]


def test_stream_of_a_client_that_does_not_read_is_paused(member: FakeMember) -> None:
    """Memory is limited to some responses, some queued requests, and the window of the stream."""
    client = connect(member, stream_window=0)
    client.send(open_frame(client, 1))
    call = client.layer.calls[1]
    requested = 0
    while not call.is_paused:
        client.send(wire.body(1, renewal() * 100))
        requested += 100
        assert requested < 10_000
    size = call.pending_bytes
    assert size < PENDING_BYTES_MAX + 100
    for _ in range(10):
        client.send(wire.body(1, renewal() * 100))
    requested += 1000
    assert call.pending_bytes == size
    assert requested * 50 > PENDING_BYTES_MAX
    assert size > WRITABLE_BYTES + QUEUED_RENEWALS_MAX
    client.send_window_update(1, 10_000_000)
    assert renewals_of(client.response(1)) == [(LEASE, 60)] * requested
    assert not call.is_paused


def test_waiting_renewal_does_not_delay_the_next_ones_of_its_stream(member: FakeMember) -> None:
    """They take effect at once. Only their responses keep the order."""
    waiting = {}
    member.maybe_renew_lease = lambda lease_id: 60 if lease_id == LEASE else None
    member.renew_lease = waiting.__setitem__
    client = connect(member)
    client.send(open_frame(client, 1), wire.body(1, renewal(1) + renewal(LEASE) + renewal(2), end=True))
    waiting[2](Result(pb.LeaseKeepAliveResponse(ID=2, TTL=20)))
    client.flush()
    waiting[1](Result(error=LeaseNotFound()))
    client.flush()
    assert renewals_of(client.response(1)) == [(1, 0), (LEASE, 60), (2, 20)]
    assert client.response(1).status == (0, "")
