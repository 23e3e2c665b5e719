"""Metrics of the traffic with other members (`etcd_network_*`), by member id.

The counters of a member are kept after it has left the cluster. Bytes that contain no message, such as the
heartbeats of an idle stream, are counted under id 0; etcd does the same.
"""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field

from etcdpy.foundation.metrics import Family, Histogram, doubling, labels

_ROUND_TRIP_BOUNDS = doubling(0.0001, 16)
_SNAPSHOT_BOUNDS = doubling(0.1, 10)
UNKNOWN_PEER = 0


@dataclass(slots=True)
class TransferMetrics:
    """Counters of snapshot transfers in one direction."""

    under_way: int = 0
    succeeded: int = 0
    failed: int = 0
    durations_s: Histogram = field(default_factory=lambda: Histogram(_SNAPSHOT_BOUNDS))

    def finish(self, ok: bool, seconds: float) -> None:
        """Record the result of a finished transfer."""
        self.under_way -= 1
        if ok:
            self.succeeded += 1
            self.durations_s.observe(seconds)
        else:
            self.failed += 1

    @property
    def is_empty(self) -> bool:
        """Whether there have been no transfers yet."""
        return not (self.under_way or self.succeeded or self.failed)


@dataclass(slots=True)
class PeerMetrics:
    """The counters of one peer."""

    active: bool | None = None
    """Whether the peer is connected, or None if it has never connected."""
    disconnects: int = 0
    sent_bytes: int = 0
    sent_failures: int = 0
    received_bytes: int = 0
    received_failures: int = 0
    round_trips_s: Histogram = field(default_factory=lambda: Histogram(_ROUND_TRIP_BOUNDS))
    sent_snapshots: TransferMetrics = field(default_factory=TransferMetrics)
    received_snapshots: TransferMetrics = field(default_factory=TransferMetrics)


class TransportMetrics:
    """One member's counters for all of its peers."""

    def __init__(self, member_id: int) -> None:
        self._member_id = member_id
        self._by_id: defaultdict[int, PeerMetrics] = defaultdict(PeerMetrics)

    def peer(self, member_id: int) -> PeerMetrics:
        """Return the counters of one peer."""
        return self._by_id[member_id]

    def families(self) -> Iterator[Family]:
        """Yield the metric families for the metrics endpoint."""
        yield from self._connection_families()
        yield from self._traffic_families()
        yield from self._snapshot_families()

    def _connection_families(self) -> Iterator[Family]:
        active = Family(
            "etcd_network_active_peers", "gauge", "The current number of active peer connections."
        )
        disconnected = Family(
            "etcd_network_disconnected_peers_total", "counter", "The total number of disconnected peers."
        )
        local = f"{self._member_id:x}"
        for member_id, peer in sorted(self._by_id.items()):
            labelled = labels(Local=local, Remote=f"{member_id:x}")
            if peer.active is not None:
                active.add(int(peer.active), labelled)
            if peer.disconnects:
                disconnected.add(peer.disconnects, labelled)
        yield from (active, disconnected)

    def _traffic_families(self) -> Iterator[Family]:
        peers = sorted(self._by_id.items())
        for counter, label, text in (
            ("received_bytes", "From", "The total number of bytes received from peers."),
            ("sent_bytes", "To", "The total number of bytes sent to peers."),
            ("received_failures", "From", "The total number of receive failures from peers."),
            ("sent_failures", "To", "The total number of send failures from peers."),
        ):
            family = Family(f"etcd_network_peer_{counter}_total", "counter", text)
            for member_id, peer in peers:
                if count := getattr(peer, counter):
                    family.add(count, labels(**{label: f"{member_id:x}"}))
            yield family
        text = "Round-Trip-Time histogram between peers"
        round_trips = Family("etcd_network_peer_round_trip_time_seconds", "histogram", text)
        for member_id, peer in peers:
            if peer.round_trips_s.count:
                round_trips.add_histogram(peer.round_trips_s, labels(To=f"{member_id:x}"))
        yield round_trips

    def _snapshot_families(self) -> Iterator[Family]:
        for direction, label in (("send", "To"), ("receive", "From")):
            name = f"etcd_network_snapshot_{direction}_"
            done = Family(name + "success", "counter", f"Total number of successful snapshot {direction}s")
            failed = Family(name + "failures", "counter", f"Total number of snapshot {direction} failures")
            under_way = Family(
                name + "inflights_total", "gauge", f"Total number of inflight snapshot {direction}s"
            )
            times = Family(
                name + "total_duration_seconds",
                "histogram",
                f"Total latency distributions of v3 snapshot {direction}s",
            )
            for member_id, peer in sorted(self._by_id.items()):
                transfers = peer.sent_snapshots if direction == "send" else peer.received_snapshots
                if transfers.is_empty:
                    continue
                labelled = labels(**{label: f"{member_id:x}"})
                done.add(transfers.succeeded, labelled)
                failed.add(transfers.failed, labelled)
                under_way.add(transfers.under_way, labelled)
                times.add_histogram(transfers.durations_s, labelled)
            yield from (done, failed, under_way, times)
