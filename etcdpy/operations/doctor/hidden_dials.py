"""Finds working peer connections that etcd reports as lost.

etcd has a single "active" flag for both directions of a link. When a peer can no longer dial an etcd member,
that member clears the flag, although the streams that it dialled itself still carry the peer's messages. The
member then sends its own messages as separate requests. Two followers exchange no messages until the next
election, however, so between followers the flag stays clear.

Two counters together show that the member's own dial still works: the peer keeps writing link heartbeats to
the streams, and the member's probes of the peer succeed. The heartbeats alone would prove nothing if packets
were being dropped silently.
"""

import time
from dataclasses import replace
from itertools import permutations
from typing import Final

from etcdpy.foundation import threads
lazy from etcdpy.operations.doctor.observations import Metrics
lazy from etcdpy.operations.doctor.visits import Visit

# Each stream carries a link heartbeat every 1.7 s.
HEARTBEAT_WINDOW_S: Final = 2.0
# etcd has two probers per peer. Each records a round trip every 5 s while failing, and every 30 s while
# succeeding. If both are healthy, at least one of three consecutive windows therefore has no new record.
PROBE_WINDOW_S: Final = 5.5
PROBE_WINDOWS_MAX: Final = 3


def add_hidden_dials(visits: list[Visit]) -> None:
    """Add the working dials that etcd does not report to `connected_peers` in the visits' metrics.

    This sleeps between samples, but only if an etcd member and a peer both report their link as lost.
    """
    after = {visit: visit.contact.metrics for visit in visits if visit.contact.metrics}
    dials = [
        (visit, peer) for visit, peer in permutations(after, 2) if _may_be_hidden(after[visit], after[peer])
    ]
    for window_s in (HEARTBEAT_WINDOW_S, *[PROBE_WINDOW_S] * PROBE_WINDOWS_MAX):
        if not dials:
            return
        time.sleep(window_s)
        before = after
        ends = list({visit for dial in dials for visit in dial})
        fetched = zip(ends, threads.map_at_once(_fetch_metrics, ends), strict=True)
        after = {visit: metrics for visit, metrics in fetched if metrics}
        pending = []
        for dialer, peer in dials:
            if dialer not in after or peer not in after:
                continue
            own_id = dialer.contact.member_id
            peer_id = peer.contact.member_id
            # etcd sets its flag again as soon as it sends a message to the peer.
            if peer_id in after[dialer].connected_peers:
                _add_peer(dialer, peer_id)
            elif not _has_sent(before[peer], after[peer], own_id) or _has_sent(
                before[dialer], after[dialer], peer_id
            ):
                continue  # there is no stream, or both ends still write to streams that lead nowhere
            elif window_s == PROBE_WINDOW_S and _probes(before[dialer], peer_id) == _probes(
                after[dialer], peer_id
            ):
                _add_peer(dialer, peer_id)
            else:
                pending.append((dialer, peer))
        dials = pending


def _may_be_hidden(own: Metrics, peer: Metrics) -> bool:
    is_reported = peer.member_id in own.connected_peers or own.member_id in peer.connected_peers
    return not own.is_etcdpy and not is_reported and own.member_id in peer.sent_bytes


def _fetch_metrics(visit: Visit) -> Metrics | None:
    """Return the member's current metrics, or None on failure: stale counters could pass for a good dial."""
    assert visit.source is not None
    metrics = visit.source.with_details(visit.contact).metrics
    return None if metrics is visit.contact.metrics else metrics


def _has_sent(before: Metrics, after: Metrics, peer_id: int) -> bool:
    return after.sent_bytes.get(peer_id, 0) > before.sent_bytes.get(peer_id, 0)


def _probes(metrics: Metrics, peer_id: int) -> int:
    return metrics.round_trips[peer_id].count if peer_id in metrics.round_trips else 0


def _add_peer(visit: Visit, peer_id: int) -> None:
    metrics = visit.contact.metrics
    assert metrics is not None
    metrics = replace(metrics, connected_peers=metrics.connected_peers | {peer_id})
    visit.contact = replace(visit.contact, metrics=metrics)
