"""Random combinations of troubles in real clusters: what doctor promises is tried by killing each member."""

import itertools
import random
import time
from contextlib import ExitStack, suppress

import pytest

from etcdpy.client import Client, EtcdError, rpcs
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.testing.ports import free_ports
from tests.operations.doctor.stage import Shared, Stage
from tests.support.scrape import fetch
from tests.support.waiting import eventually

pytestmark = pytest.mark.release

TIMING = ("--election-timeout=500", "--heartbeat-interval=50")
LIMITS = ("--dial-timeout=2s", "--command-timeout=2s")
VALUE = "A" * 40
# A cluster that doctor makes no promise for gets several elections. A promised write gets all the time.
UNPROMISED_S, PROMISED_S = 3, 60
SHORT_SEEDS, SEEDS = (4,), range(24)


class Troubles:
    """Stages troubles, and knows their effects without asking doctor."""

    def __init__(self, stage, cluster, rng):
        self.stage, self.cluster, self.rng = stage, cluster, rng
        self.ids = {one.name: cluster.id_of(one) for one in cluster.members}
        self.refused = set()  # the names of a sender and its target
        self.dead = []
        self.members_differ = self.is_failing = False

    def _one(self):
        return self.rng.choice([one for one in self.cluster.members if one not in self.dead])

    def other_quota(self):
        self.cluster.restart(self._one(), "--quota-backend-bytes=1000000000")
        self.members_differ = True

    def changed_value(self):
        self.cluster.change_value(self._one(), VALUE.encode(), b"B" * len(VALUE))
        self.members_differ = True

    def alarm(self):
        member = self._one()
        request = pb.AlarmRequest(action="ACTIVATE", memberID=self.ids[member.name], alarm=pb.NOSPACE)
        with Client(member.endpoint, timeout=30) as client:
            eventually(lambda: client.call(rpcs.ALARM, request))  # the leader may just have been forced
        self.is_failing = True

    def forced_member(self):
        member = self._one()
        elsewhere = f"--listen-peer-urls=http://127.0.0.1:{free_ports(1)[0]}"
        self.cluster.restart(member, "--force-new-cluster", elsewhere)
        self.members_differ = self.is_failing = True

    def dead_member(self):
        self.dead.append(self._one())
        self.cluster.kill(self.dead[-1])

    def one_way_link(self):
        self.refused.add(tuple(self.rng.sample(sorted(self.ids), 2)))

    def cut_link(self):
        self.refused.update(itertools.permutations(self.rng.sample(sorted(self.ids), 2)))

    def closed_peer_port(self):
        target = self._one().name
        self.refused.update((sender, target) for sender in self.ids if sender != target)

    def apply_links(self):
        """Refuse the dials, and wait until each member has noticed what it can dial."""
        self.cluster.refuse({(self.ids[sender], target) for sender, target in self.refused})
        if not self.is_failing:
            eventually(lambda: all(map(self._has_noticed, self.cluster.running())))

    def _has_noticed(self, member):
        metrics = fetch(member.endpoint, "/metrics").text
        series = 'etcd_network_active_peers{{Local="{:x}",Remote="{:x}"}} 1'
        return all(
            (series.format(self.ids[member.name], self.ids[other.name]) in metrics)
            == (other.is_running and (member.name, other.name) not in self.refused)
            for other in self.cluster.members
            if other is not member and (member.name, other.name) not in self.hidden_dials()
        )

    def hidden_dials(self):
        """Return the working dials that etcd stops reporting soon after the opposite one has ended."""
        etcd = {one.name for one in self.cluster.members if "etcdpy" not in self.cluster.kind_of(one).name}
        return {(target, sender) for sender, target in self.refused if target in etcd} - self.refused

    def examine(self):
        return self.stage.doctor(",".join(self.cluster.endpoints), *LIMITS)

    def can_write(self, seconds):
        end = time.monotonic() + seconds
        for member in itertools.cycle(self.cluster.running()):
            with suppress(EtcdError), Client(member.endpoint, timeout=0.7) as client:
                client.put("probe", "")
                return True
            if time.monotonic() > end:
                break
        return False

    def revive(self, member):
        """Start a member with all links, because it serves only after it has reached a leader."""
        self.cluster.refuse(set())
        received = self.cluster.relays[member.name].received
        received.clear()
        self.cluster.start_member(member)
        # Each stream that a peer opens makes etcd report that peer as active, until its own next dial fails.
        peers = [self.ids[one.name] for one in self.cluster.running() if one is not member]
        paths = [f"/raft/stream/{kind}/{peer:x}" for kind in ("message", "msgapp") for peer in peers]
        eventually(lambda: all(path.encode() in received for path in paths))


TROUBLES = (
    *(Troubles.other_quota, Troubles.changed_value, Troubles.alarm, Troubles.forced_member),
    *(Troubles.dead_member, Troubles.one_way_link, Troubles.cut_link, Troubles.closed_peer_port),
)
WEIGHTS = (2, 1, 0.5, 1, 1, 3, 4, 3)
# These are staged first, once each and in this order: a restart needs a quorum and no alarm.
FIRST = (*TROUBLES[:2], Troubles.forced_member, Troubles.alarm, Troubles.dead_member)


@pytest.mark.parametrize(
    "number", [pytest.param(one, marks=() if one in SHORT_SEEDS else pytest.mark.explore) for one in SEEDS]
)
def test_doctor_promises_exactly_what_holds(number, seed, candidate, reference, tmp_path, ctl):
    rng = random.Random(f"{seed} {number}")
    size = 5 if number % 3 == 2 else 3
    kinds = [candidate, *rng.choices([candidate, reference], k=size - 1)]
    chosen = rng.choices(TROUBLES, WEIGHTS, k=rng.randint(1, size))
    chosen = [one for one in FIRST if one in chosen] + [one for one in chosen if one not in FIRST]
    with ExitStack() as stack:
        stage = Stage(Shared(candidate, tmp_path, stack), tmp_path, stack, ctl)
        cluster = stage.cluster(*TIMING, kinds=kinds, relayed=True)
        with Client(cluster.leader().endpoint, timeout=30) as client:
            client.put("key", VALUE)
        cluster.wait_for_revision(2)
        troubles = Troubles(stage, cluster, rng)
        for trouble in chosen:
            trouble(troubles)
        outcomes = {victim.name: try_to_kill(troubles, victim) for victim in cluster.running()}
        print([one.__name__ for one in chosen], outcomes)  # noqa: T201  # shown if the test fails
        fatal = [one for one in cluster.running() if not outcomes[one.name][1]]
        if not fatal and not troubles.dead:
            troubles.apply_links()
            eventually(lambda: troubles.examine()["failures_survived"])
        if size == 3 and any(is_promised for is_promised, _ in outcomes.values()):
            for victim in fatal:  # among three, a promise holds under each leader
                troubles.apply_links()
                cluster.kill(victim)
                assert troubles.can_write(PROMISED_S), victim.name
                troubles.revive(victim)


def try_to_kill(troubles, victim):
    """Return whether doctor promises to survive a failure, and whether writes go on without this member."""
    cluster = troubles.cluster
    troubles.apply_links()
    is_writable = not troubles.is_failing and troubles.can_write(2 * UNPROMISED_S)
    report = troubles.examine()
    if troubles.members_differ or troubles.refused or troubles.dead or troubles.is_failing:
        assert report["status"] != "healthy", report
    is_promised = bool(report["failures_survived"])
    if troubles.is_failing:
        assert (report["status"], is_promised) == ("failing", False), report
    if not is_writable and not is_promised:
        return False, False
    cluster.kill(victim)
    has_survived = troubles.can_write(PROMISED_S if is_promised else UNPROMISED_S)
    assert has_survived or not is_promised, (victim.name, report)
    troubles.revive(victim)
    return is_promised, has_survived
