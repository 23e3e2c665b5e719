"""Switchovers, failovers and the ways back between two sites of real members."""

import random
import sys
import time

import pytest

from tests.cluster import site_moves as moves
from tests.cluster.two_sites import SWITCHOVER, TwoSites, names
from tests.support.networks import needs_namespaces
from tests.support.tiers import sized

pytestmark = [pytest.mark.release, pytest.mark.timeout(900), needs_namespaces]

FAULTS = ("command", "old voter", "new voter", "leader", "link")
STEPS = ("Promote", "Move", "Wait ", "Turn", "Waiting: m")
# Long enough for an election, or for the loss of the leader.
OUTAGE_S = 2.5


@pytest.fixture
def sites(request, tmp_path):
    with TwoSites(tmp_path, getattr(request, "param", 3)) as sites:
        sites.found(keys=500, leases=10)
        moves.add_replicas(sites, sites.second)
        yield sites


@pytest.mark.parametrize("sites", [3, 1], indirect=True)
def test_a_switchover_a_failover_and_their_ways_back_lose_nothing(sites):
    assert moves.switch_over_and_back(sites)["switchover_writes"] > 0
    holder = sites.leader()
    lost = moves.lose_link_and_power(sites, 5000)
    moves.fail_over(sites)
    moves.come_back(sites, lost, holder)


def interrupt_next_step(sites, old, new, seen, fault, rng) -> bool:
    """Run the command until it begins a step that is not in `seen`. Return False if it ends instead."""
    leader = sites.leader()
    with sites.start_ctl(*SWITCHOVER, *names(new)) as command:
        try:
            lines = []
            for line in command.stderr:
                lines.append(line)
                step = "Waiting: m" if line.startswith("Waiting: m") else line
                if line.startswith(STEPS) and step not in seen:
                    seen.add(step)
                    break
            else:
                assert command.wait() == 0, "".join(lines)
                return False
            sys.stderr.write(f"{time.strftime('%T')} the {fault} fails at: {line}")
            time.sleep(rng.uniform(0, 0.3))  # the step may be on its way, or done
            if fault == "command":
                return True
            site = {"old voter": old, "new voter": new, "leader": [leader], "link": []}[fault]
            victims = [member for member in site if member.name in line][:1] or rng.sample(
                site, len(site[:1])
            )
            for member in victims:
                sites.kill(member)
            if fault == "link":
                sites.cut_link()
            time.sleep(OUTAGE_S)
        finally:
            command.kill()
    sites.repair_links()
    sites.boot(*victims)
    sites.wait_until_serving(*sites.members)
    return True


@pytest.mark.parametrize("seed", range(sized(1, 5)))
def test_the_same_command_finishes_a_switchover_that_was_interrupted_at_each_step(sites, seed):
    rng = random.Random(seed)
    seen = set()
    with moves.application(sites, "interrupted/"):
        while interrupt_next_step(
            sites, sites.first, sites.second, seen, FAULTS[(seed + len(seen)) % 5], rng
        ):
            pass
        moves.check_switched(sites, sites.first, sites.second)
    assert seen


def test_a_failover_under_writes_keeps_all_that_reached_a_replica_and_passes_one_that_has_restarted(sites):
    restarted = sites.second[0]
    with sites.connect(*sites.first, timeout=1) as client, moves.writing(client, "last/") as writer:
        sites.kill(restarted)
        writer.wait_for_progress(20)
        reached = sites.keys("last/", *sites.second[1:])
        sites.cut_power()
    sites.boot(restarted)
    sites.wait_for(restarted, "now serving peer/client/metrics")
    moves.fail_over(sites)
    kept = sites.keys("last/", *sites.second)
    assert reached <= kept
    assert all(key > max(kept) for key in moves.acknowledged(writer) - kept)

    sites.repair_links()
    moves.boot_fenced(sites, "fenced after a recovery")


def test_a_failover_beside_a_first_site_that_has_returned_with_empty_disks(sites):
    sites.wait_until_serving(*sites.second)
    sites.cut_power()
    sites.lose_data(*sites.first)
    sites.repair_links()
    sites.boot(*sites.first)
    for member in sites.first:
        sites.wait_for(member, "waiting to join")
    sites.fail_over(sites.best_replica())
    sites.switch_over(sites.second)
    sites.check_roles(sites.second, sites.first)


def test_go_back_restores_the_old_cluster_after_two_switchovers_of_the_recovered_one(sites):
    lost = moves.lose_link_and_power(sites, 100)
    way_back = sites.fail_over(sites.best_replica())
    sites.switch_over(sites.second)
    sites.repair_links()
    sites.stop_and_recover(sites.first, "--set-aside")
    moves.add_replicas(sites, sites.first)
    sites.switch_over(sites.first)
    sites.switch_over(sites.second)

    sites.stop_and_recover(sites.members, "--in-place", way_back)
    sites.boot(*sites.members)
    sites.ready(*sites.members)
    sites.check_roles(sites.first, sites.second)
    assert sites.keys("lost/", *sites.second) == lost
