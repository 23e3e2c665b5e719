"""Members with archivers on a simulated clock, at the default interval and without faults of their own."""

from dataclasses import replace

from etcdpy.foundation.metrics import exposition
from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.catalog import Catalog
from etcdpy.proto import rpc_pb2 as pb
from tests.server.three_members import disk
from tests.simulation.backups import SimBackups
from tests.simulation.simulator import Simulator
from tests.support.scrape import parse

SETTINGS = {
    "heartbeat_interval_ms": 200,
    "election_timeout_ms": 1000,
    "pre_vote": True,
    "auto_compaction_retention": "0",
    "feature_gates": "",
    "snapshot_count": 100_000,
}


class ArchivedCluster:
    """`acknowledged` has the time and the revision of each put. Clusters of one size have the same id."""

    def __init__(self, size=3, *, after=None, seed=1, **settings):
        self.simulator = simulator = Simulator(seed, size)
        self.clock, self.network = simulator.clock, simulator.network
        self.network.make_reliable()
        simulator.world.delayed_share = 0.0
        self.backups = SimBackups(simulator.world, seed)
        if after is not None:
            self.backups.store.contents = after.backups.store.contents
            self.clock.now = after.clock.now + 1000
        self.machines = list(simulator.machines.values())
        self.acknowledged = []
        for machine in self.machines:
            machine.speed = disk(0.0)
            machine.config = replace(machine.config, **{**SETTINGS, **settings})

    def start(self, *machines):
        for machine in machines or self.machines:
            process = machine.start()
            process.run_pending()
            process.call_later(0.0, process.runtime.start)
        self.run_until(lambda: self.leader() is not None)
        return self

    def run_until(self, condition, seconds=120.0):
        deadline = self.clock.now + seconds
        while not condition():
            assert self.clock.now < deadline, "the condition was never true"
            handler, argument = self.clock.next()
            handler(argument)

    def run_for(self, seconds):
        until = self.clock.now + seconds
        self.clock.later(seconds, lambda _: None)
        self.run_until(lambda: self.clock.now >= until, seconds + 1)

    def settle(self):
        """Wait until all running members know that everything is archived."""
        self.run_for(1.0)
        self.run_until(lambda: not any(self.archiver(one).unarchived_age_s for one in self.running()))

    def running(self):
        return [machine for machine in self.machines if machine.process is not None]

    def leader(self):
        return next((one for one in self.running() if one.process.member.state.lessor.is_primary), None)

    def archiver(self, machine):
        return self.backups.archivers[machine.id]

    def metric(self, name):
        """Return the values of `etcdpy_backup_NAME` on the running members."""
        texts = [exposition(self.archiver(machine).families()) for machine in self.running()]
        return [parse(text).value(f"etcdpy_backup_{name}") for text in texts]

    def uploaders(self):
        return [machine for machine in self.running() if self.archiver(machine).is_uploader]

    def propose(self, kind, request, done=lambda _: None):
        if (leader := self.leader()) is not None:
            leader.process.member.propose(kind, request.SerializeToString(), done)
            leader.process.run_pending()

    def write(self, seconds, *, value=b"value", pause_s=0.25, after_each=lambda: None):
        def note(result):
            if result.error is None:
                self.acknowledged.append((self.clock.now, self.revision()))

        for _ in range(round(seconds / pause_s)):
            self.propose("put", pb.PutRequest(key=b"key", value=value), note)
            self.run_for(pause_s)
            after_each()

    def revision(self):
        return max(machine.process.member.state.store.revision for machine in self.running())

    def timelines(self):
        return Catalog(Archive(self.backups.store)).timelines

    def timeline(self):
        (timeline,) = self.timelines()
        return timeline

    def requests(self, kind):
        return sum(store.counts[kind] for store in self.backups.stores.values())

    def set_down(self, is_down, *machines):
        for machine in machines or self.machines:
            self.backups.stores[machine.id].is_down = is_down
