"""The conditions of a run, chosen by its seed: network, disks, flags and the mix of faults.

Each run has its own mix, because always mixing every kind of fault would miss some bugs.
"""

from dataclasses import replace
from pathlib import Path
from typing import Any

from etcdpy.config.settings import Config
from tests.simulation.divergence import Absence
from tests.simulation.machine import HEARTBEAT_MS, DiskSpeed, World

# With every 7th seed, connection resets are the only injected fault.
RESET_SEEDS = 7
# Every 5th seed uses faster automatic maintenance and a quota that is small enough to be reached.
QUOTA_SEEDS = 5
MAINTENANCE_TIME_SCALE = 0.05
# With these five of every 19 seeds, a learner joins at once and serves clients for a while.
REPLICA_SEEDS = 19
WITH_REPLICA = range(8, 13)
# A run lasts 10 to 30 simulated seconds, and should see several passes.
SCRUB_PERIOD_S = 3.0
# Each kind of fault except resets, with the maximum weight that a run can give it.
WEIGHTS_MAX = {
    "crash": 3,
    "blackout": 2,
    "partition": 8,
    "pause": 3,
    "starve": 3,
    "transfer": 3,
    "disk": 2,
    "full": 2,
}
INSTANT_DISK = DiskSpeed(1.0, 0.0, 0.0)


class Conditions:
    """Chooses the conditions of one run. Applies the network settings and member limits to `world`.

    Attributes:
        fault_s: the mean time between two faults.
        weights: the relative frequency of each kind of fault.
        pause_s, timeout_s: the clients' mean pause between requests, and their timeout.
        config: the flags that all members share.
        has_replica: whether each learner stays a read replica for a while before its promotion.
    """

    def __init__(self, world: World, seed: int) -> None:
        self._world = world
        rng = world.rng
        self._choose_world(seed)
        self.fault_s = rng.choice((0.4, 1.5, 4.0))
        self.weights = {name: rng.choice((0, 1, most)) for name, most in WEIGHTS_MAX.items()}
        self.weights["reset"] = seed // 2 % 3
        self.only_pauses = rng.random() < 0.2
        if self.only_pauses:
            # Inject only leader pauses, each long enough for a new leader to be elected.
            self.fault_s = 3.0
            self.weights = {"pause": 1}
        elif not any(self.weights.values()):
            self.weights = {"crash": 1}
        self.pause_s = rng.choice((0.005, 0.02, 0.1))
        self.timeout_s = rng.choice((0.2, 1.0, 3.0))
        self.config = Config(
            data_dir=Path("/"),
            heartbeat_interval_ms=HEARTBEAT_MS,
            election_timeout_ms=(3 if self.only_pauses else rng.choice((3, 5, 10))) * HEARTBEAT_MS,
            pre_vote=rng.random() < 0.8,
            snapshot_count=rng.choice((20, 60, 100_000)),
            auto_compaction_retention=rng.choice(("0", "1s", "5s")),
            feature_gates=rng.choice(("", "AllAlpha=true")),
            # The strict reconfiguration check requires members to have been connected for a few seconds.
            strict_reconfig_check=rng.random() < 0.3,
            snapshot_catchup_entries=10,
            max_wals=2,
            max_snapshots=2,
            bcrypt_cost=4,
            compaction_batch_limit=7,
            compact_hash_check_time_s=1.0,
            scrub_period_s=SCRUB_PERIOD_S,
            quota_backend_bytes=0,
            compact_on_quota=False,
            backup_interval_s=5.0,
            backup_retention_s=3600.0,
            learner_serves_clients=True,
        )
        # Only some runs wait at the end for all leases to expire, because that doubles the run time.
        self.awaits_leases = rng.random() < 0.2
        self.has_replica = seed % REPLICA_SEEDS in WITH_REPLICA
        if self.has_replica:
            self._choose_replica()
        self.only_resets = seed % RESET_SEEDS == 0
        if self.only_resets:
            self._choose_resets()
        if seed % QUOTA_SEEDS == QUOTA_SEEDS - 1:
            self.configure(quota_backend_bytes=rng.choice((1500, 3000, 8000)))
            self.configure(compact_on_quota=rng.random() < 0.6)
            world.limits = replace(world.limits, maintenance_time_scale=MAINTENANCE_TIME_SCALE)

    def configure(self, **flags: Any) -> None:
        self.config = replace(self.config, **flags)

    def choose_divergence(self, absence: Absence) -> None:
        """Keep the members reachable, and leave all faults except leader changes to `divergence`."""
        network = self._world.network
        self._world.has_divergence = True
        network.loss = 0.0
        network.resets = 0.0
        network.half_open = 0.0
        network.slow = 0.0
        network.jitter_s = min(network.jitter_s, 0.002)
        self.only_pauses = False
        self.only_resets = False
        self.has_replica = False
        self.weights = {"transfer": 1}
        self.pause_s = 0.1
        self.configure(scrub_period_s=3600.0, quota_backend_bytes=0, feature_gates="")
        if absence is Absence.BEHIND:
            self.configure(snapshot_count=10, snapshot_catchup_entries=2, max_wals=1)
        elif absence is Absence.DOWN:
            self.configure(snapshot_count=100_000)
            self._world.limits = replace(self._world.limits, log_age_s=3600.0, applied_log_bytes=4 << 20)

    def disk_speed(self) -> DiskSpeed:
        """Return a random speed for one machine's disk."""
        rng = self._world.rng
        if self._world.is_healed:
            return INSTANT_DISK
        if self.only_resets or self.has_replica or self._world.has_divergence:
            return DiskSpeed(0.5, 0.001, 0.0)
        at_once = 0.0 if self.only_pauses else rng.choice((0.0, 0.5, 0.95))
        return DiskSpeed(at_once, rng.choice((0.001, 0.01, 0.05)), rng.choice((0.0, 0.01, 0.05)))

    def _choose_world(self, seed: int) -> None:
        world = self._world
        rng = self._world.rng
        network = self._world.network
        network.loss = rng.choice((0.0, 0.0, 0.005, 0.02))
        network.resets = rng.choice((0.0, 0.0, 0.003, 0.02, 0.1))
        network.half_open = rng.choice((0.0, 0.02, 0.1))
        network.late = rng.choice((0.0, 0.3))
        network.repeat = rng.choice((0.0, 0.01, 0.1))
        network.delay_s = rng.choice((0.0005, 0.001, 0.02))
        network.jitter_s = rng.choice((0.0, 0.002, 0.02, 0.05))
        network.slow = rng.choice((0.0, 0.005, 0.02))
        world.limits = replace(
            world.limits,
            message_bytes_max=rng.choice((64, 300, 1 << 20)),
            inflight_messages_max=rng.choice((1, 4, 32)),
        )
        if seed % 3:  # the remaining seeds send more snapshots
            world.limits = replace(
                world.limits,
                catch_up_snapshot_count_min=0,
                catch_up_entries_min=0,
                log_age_s=(0.2, 2.0, 60.0)[seed // 3 % 3],
                aging_log_bytes_min=0,
                applied_log_bytes=(4 << 20, 2000, 200)[seed // 9 % 3],
            )
        world.delayed_share = rng.choice((0.0, 0.05, 0.3))

    def _choose_replica(self) -> None:
        """Inject mostly partitions, on a network on which a new learner catches up early in the run."""
        world = self._world
        network = self._world.network
        network.loss = min(network.loss, 0.005)
        network.resets = min(network.resets, 0.003)
        network.delay_s = min(network.delay_s, 0.002)
        network.jitter_s = min(network.jitter_s, 0.002)
        world.limits = replace(world.limits, inflight_messages_max=32)
        self.only_pauses = False
        self.pause_s = 0.1
        self.timeout_s = min(self.timeout_s, 1.0)
        self.fault_s = 2.0
        self.weights = {name: min(weight, 1) for name, weight in self.weights.items()}
        self.weights["partition"] = WEIGHTS_MAX["partition"]
        self.configure(strict_reconfig_check=False)

    def _choose_resets(self) -> None:
        """Inject only resets, which make a live leader look dead. Fast I/O lets a new leader act quickly."""
        network = self._world.network
        network.loss = 0.0
        network.slow = 0.0
        network.half_open = 0.0
        network.delay_s = 0.002
        network.jitter_s = 0.002
        network.repeat = 0.01
        self.only_pauses = False
        self.pause_s = 0.3
        self.fault_s = 2.0
        self.weights = {"reset": 1}
        self.configure(election_timeout_ms=10 * HEARTBEAT_MS, pre_vote=True)
