"""A cluster goes from the previous release to this code and back, one member at a time, under writers."""

import pytest

from etcdpy import __version__
from tests.support.accounts_and_leases import change_accounts_and_leases
from tests.support.false_alarms import false_alarms
from tests.support.programs import candidate_kind
from tests.support.quorum import MixedCluster
from tests.support.releases import PREVIOUS_RELEASE, PREVIOUS_VERSION, extracted
from tests.support.scrape import scrape
from tests.support.tiers import sized
from tests.support.waiting import eventually
from tests.support.writers import Writers

pytestmark = pytest.mark.land

# A member that misses 10 writes of each writer needs a snapshot.
FLAGS = ("--snapshot-count=20", "--snapshot-catchup-entries=5", "--scrub-period=2s", "--bcrypt-cost=4")


def runs(member, version):
    return scrape(member.endpoint).value("etcdpy_build_info", version=version) == 1


def test_three_members_upgrade_without_a_lost_write_or_an_alarm(tmp_path):
    roll(tmp_path, turns=1, writes=10)


@pytest.mark.release
@pytest.mark.timeout(900)  # fifteen restarts at full size
def test_three_members_upgrade_and_go_back_without_a_lost_write_or_an_alarm(tmp_path):
    roll(tmp_path, turns=sized(2, 5), writes=50)


def roll(tmp_path, turns, writes):
    """Switch the release of all members in each turn. Each writer adds `writes` between two steps."""
    previous = extracted(PREVIOUS_RELEASE, tmp_path / "source")
    ours = candidate_kind("etcdpy")
    with MixedCluster(tmp_path, [previous] * 3, FLAGS) as cluster:
        assert all(runs(member, PREVIOUS_VERSION) for member in cluster.members)
        with Writers(3, lambda: cluster.endpoints) as writers:
            writers.wait_for_progress(writes)
            for turn in range(turns):
                kind, version = (previous, PREVIOUS_VERSION) if turn % 2 else (ours, __version__)
                for number, member in enumerate(cluster.members):
                    # Either program opens what the other has left after a stop and after a crash.
                    (cluster.kill if (turn + number) % 2 else cluster.stop_member)(member)
                    writers.wait_for_progress(writes)
                    change_accounts_and_leases(cluster.running()[0], 3 * turn + number)
                    cluster.replace_kind(member, kind)
                    cluster.start_member(member)
                    writers.wait_for_progress(writes)
                    assert runs(member, version)
        writers.check_history()
        cluster.check_equal_data()
        logs = [member.log_path for member in cluster.members]
        eventually(lambda: any("sent database snapshot" in log.read_text() for log in logs))
        assert not false_alarms(logs)
