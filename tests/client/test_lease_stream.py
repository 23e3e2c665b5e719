"""When a lease counts as held: `LeaseStream` without a server and without its background threads."""

import sys
import time
from types import SimpleNamespace

import pytest

from etcdpy.client import DeadlineExceeded, Lease, Settings, lease_stream
from etcdpy.client.lease_stream import LeaseStream
from etcdpy.client.transport.caller import Caller
from etcdpy.client.transport.sync_transport import SyncTransport
from etcdpy.proto import rpc_pb2 as pb

pytestmark = pytest.mark.land

TTL_S = 600
RESPONSE = pb.LeaseKeepAliveResponse(ID=1, TTL=TTL_S)


@pytest.fixture
def stream(monkeypatch):
    transport = SyncTransport(Settings())
    monkeypatch.setattr(transport, "run_in_background", lambda coroutine, name: coroutine.close())
    stream = LeaseStream(Caller(Settings(), transport))
    stream._stream = SimpleNamespace(send=lambda request: None, cancel=lambda: None)
    return stream


def add_lease(stream, clock) -> Lease:
    return Lease(None, stream, stream.add(1, TTL_S, clock()))


def test_lease_is_lost_after_its_ttl_although_no_thread_runs(stream, clock):
    lease = add_lease(stream, clock)
    clock.advance(TTL_S - 100)
    assert (lease.is_held, lease.is_lost) == (True, False)
    clock.advance(100)
    assert (lease.is_held, lease.is_lost) == (False, True)
    with pytest.raises(DeadlineExceeded, match="not renewed within its 600 s"):
        lease.check()
    assert lease.wait_lost()


def test_ttl_counts_from_the_sending_of_a_renewal(stream, clock):
    lease = add_lease(stream, clock)
    clock.advance(200)
    stream.on_open()
    clock.advance(300)
    stream.on_response(RESPONSE)
    clock.advance(200)
    assert lease.is_held
    clock.advance(100)
    assert lease.is_lost


def test_late_confirmation_does_not_revive_a_lease(stream, clock):
    lease = add_lease(stream, clock)
    clock.advance(500)
    stream.on_open()
    clock.advance(100)
    stream.on_response(RESPONSE)
    assert lease.is_lost


def test_new_object_for_the_same_lease_does_not_revive_the_old_one(stream, clock):
    old = add_lease(stream, clock)
    clock.advance(TTL_S)
    assert add_lease(stream, clock).is_held
    assert old.is_lost


def test_response_to_an_earlier_renewal_does_not_confirm_a_later_one(stream, clock):
    old = add_lease(stream, clock)
    stream.on_open()
    old.release()
    new = add_lease(stream, clock)
    clock.advance(300)
    stream._renew_due_leases()
    stream.on_response(RESPONSE)
    clock.advance(300)
    assert new.is_lost


def test_released_lease_is_held_and_is_lost_after_its_ttl(stream, clock):
    lease = add_lease(stream, clock)
    lease.release()
    assert (lease.is_held, lease.is_lost) == (True, False)
    clock.advance(TTL_S)
    assert lease.is_lost


@pytest.mark.skipif(sys.platform != "linux", reason="CLOCK_BOOTTIME exists only on Linux")
def test_time_counts_while_the_machine_is_suspended(stream, monkeypatch):
    lease, real = add_lease(stream, lease_stream.clock), time.clock_gettime
    monkeypatch.setattr(time, "clock_gettime", lambda id: real(id) + TTL_S * (id == time.CLOCK_BOOTTIME))
    assert lease.is_lost


def test_timer_visits_only_the_leases_that_are_due(stream, clock, monkeypatch):
    sent, visited, due_at = [], set(), lease_stream.LeaseState.due_at.fget
    stream._stream.send = lambda request: sent.append(request.ID)
    for number in range(1, 101):
        stream.add(number, 60 if number == 50 else TTL_S, clock())
    monkeypatch.setattr(
        lease_stream.LeaseState, "due_at", property(lambda one: visited.add(one.id) or due_at(one))
    )
    clock.advance(30)
    assert 0 < stream._renew_due_leases() <= 20
    assert (sent, visited) == ([50], {50})


def test_released_leases_leave_the_timer_and_can_return(stream, clock):
    sent = []
    stream._stream.send = lambda request: sent.append(request.ID)
    stream.add(1, TTL_S, clock())
    handles = [stream.add(number, TTL_S, clock()) for number in range(2, 50)]
    for handle in handles:
        stream.remove(handle)
    stream._renew_due_leases()
    assert len(stream._checks) == 1
    stream.add(2, TTL_S, clock())
    clock.advance(300)
    stream._renew_due_leases()
    assert sent == [1, 2]


def test_shorter_ttl_in_a_response_replaces_the_assumed_one(stream, clock):
    """`etcdpyctl lease keep-alive` has to guess the TTL, and another client can grant an id again."""
    lease = add_lease(stream, clock)
    stream.on_open()
    stream.on_response(pb.LeaseKeepAliveResponse(ID=1, TTL=60))
    assert stream._renew_due_leases() <= 20
    clock.advance(60)
    assert lease.is_lost
