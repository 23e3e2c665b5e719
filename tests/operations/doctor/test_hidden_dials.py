"""Dials that etcd does not report, with simulated counters and a simulated clock."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from etcdpy.operations.doctor import hidden_dials
from etcdpy.operations.doctor.observations import Contact, Durations, Metrics
from etcdpy.operations.doctor.visits import Visit

pytestmark = pytest.mark.land

HEALTHY_S, FAILING_S = 30, 5
HEARTBEAT_S = 5 / 3


def examine(
    monkeypatch, *, started_s, peer_writes, etcd_writes, probe_periods_s, is_etcdpy=False, responds_s=60
):
    """Return whether member 1 is found to reach member 2, and how long that took. Both report no link."""
    clock = SimpleNamespace(now=started_s)
    clock.sleep = lambda seconds: setattr(clock, "now", clock.now + seconds)
    monkeypatch.setattr(hidden_dials, "time", clock)

    def visit(own_id, peer_id, writes, is_etcdpy):
        def with_details(contact):
            if own_id == 1 and clock.now > started_s + responds_s:
                return replace(contact, metrics_problem="timed out")
            probes = sum(int((clock.now + 5 * n) // period_s) for n, period_s in enumerate(probe_periods_s))
            metrics = Metrics(
                member_id=own_id,
                is_etcdpy=is_etcdpy,
                sent_bytes={peer_id: 100 + writes * int(clock.now // HEARTBEAT_S)},
                round_trips={peer_id: Durations(((1.0, probes),))},
            )
            return replace(contact, metrics=metrics)

        return Visit(SimpleNamespace(with_details=with_details), with_details(Contact(url="")))

    visits = [visit(1, 2, etcd_writes, is_etcdpy), visit(2, 1, peer_writes, True)]
    hidden_dials.add_hidden_dials(visits)
    assert not visits[1].contact.metrics.connected_peers
    return 2 in visits[0].contact.metrics.connected_peers, clock.now - started_s


@pytest.mark.release
@pytest.mark.parametrize(
    ("peer_writes", "etcd_writes", "probe_periods_s", "is_connected"),
    [
        pytest.param(True, False, (HEALTHY_S, HEALTHY_S), True, id="only the opposite dial fails"),
        pytest.param(False, False, (HEALTHY_S, HEALTHY_S), False, id="both dials have just failed"),
        pytest.param(True, True, (HEALTHY_S, HEALTHY_S), False, id="all packets have just been dropped"),
        pytest.param(True, False, (FAILING_S, HEALTHY_S), False, id="packets are dropped, a prober hangs"),
    ],
)
def test_a_dial_needs_heartbeats_and_probes(
    monkeypatch, peer_writes, etcd_writes, probe_periods_s, is_connected
):
    link = {"peer_writes": peer_writes, "etcd_writes": etcd_writes, "probe_periods_s": probe_periods_s}
    assert {examine(monkeypatch, started_s=one, **link)[0] for one in range(30)} == {is_connected}


@pytest.mark.parametrize("responds_s", [0, 3])
def test_missing_metrics_confirm_no_dial(monkeypatch, responds_s):
    link = {"peer_writes": True, "etcd_writes": False, "probe_periods_s": (FAILING_S, HEALTHY_S)}
    assert not any(examine(monkeypatch, started_s=one, responds_s=responds_s, **link)[0] for one in range(30))


def test_members_of_etcdpy_cause_no_wait(monkeypatch):
    link = {"peer_writes": True, "etcd_writes": False, "probe_periods_s": (HEALTHY_S,)}
    assert examine(monkeypatch, started_s=0, is_etcdpy=True, **link) == (False, 0)
