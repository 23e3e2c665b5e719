"""Replicas of the FastAPI example are current or report a problem, and recover without a restart.

Each mishap is a context manager. Those that overlap are nested, and each lasts until it has had its effect.
"""

import random
import subprocess
import sys
from contextlib import ExitStack, contextmanager, suppress

import pytest

from etcdpy.client import CompactedError, NoSpace, prefix
from tests.client.shop import PARTS, SETTINGS, WAIT_S_MAX, Shop, find_missing_library
from tests.support.programs import clean_environment
from tests.support.tiers import needs, sized
from tests.support.waiting import eventually

pytestmark = [pytest.mark.release, pytest.mark.timeout(1200), needs(find_missing_library)]


def insist(call):
    """Repeat a request of the test itself, which an election or a restart can interrupt."""
    eventually(lambda: [call()], WAIT_S_MAX)


def wait_for_reports(shop, parts):
    shop.wait_for(lambda: all(replica.reports(part) for replica in shop.replicas for part in parts))


def start(shop, *members):
    for member in members:
        shop.cluster.launch(member)
    insist(lambda: [shop.cluster.wait_ready(member) for member in members])


def compact(shop):
    with suppress(CompactedError):
        shop.root.compact(shop.root.get(SETTINGS).header.revision, physical=True)


@contextmanager
def cut_link(shop, rng):
    """Drop the bytes of the leading replica. Its old connections stay silent after the repair."""
    (replica,) = (replica for replica in shop.replicas if replica.served["leads"])
    replica.delay_links(3600)
    yield
    shop.wait_for(lambda: all(map(replica.reports, PARTS)) and not replica.served["leads"])
    shop.wait_for(lambda: replica.address not in shop.registered + shop.candidates)
    replica.delay_links(0)


@contextmanager
def new_password(shop, rng):
    """Change the password in the cluster, and only later in the file."""
    password = f"password{rng.getrandbits(32)}"
    insist(lambda: shop.root.user_change_password("shop", password))
    yield
    wait_for_reports(shop, PARTS)
    if rng.random() < 0.5:
        shop.wait_for(lambda: not shop.registered)
    shop.mount_password(password)


@contextmanager
def spoiled_settings(shop, spoil):
    def is_spoiled():
        if b"greeting" in (shop.root.get(SETTINGS).value or b""):  # also after a late write of the editor
            spoil()
            return False
        return True

    with shop.editing:
        shop.wait_for(is_spoiled)
        yield
        shop.wait_for(lambda: is_spoiled() and all(replica.reports("settings") for replica in shop.replicas))


def bad_edit(shop, rng):
    return spoiled_settings(shop, lambda: shop.root.put(SETTINGS, '{"greetnig": "Hello"}'))


def deleted_settings(shop, rng):
    return spoiled_settings(shop, lambda: shop.root.delete(SETTINGS))


@contextmanager
def compaction(shop, rng):
    """Compact while the replicas are disconnected, so that their watches cannot resume."""
    delays = {replica: replica.relays[0].delay_s(0) for replica in shop.replicas}
    connected = [replica for replica, delay in delays.items() if delay == 0]
    for replica in connected:
        replica.delay_links(None)
    for _ in range(2):
        insist(lambda: shop.root.put("other", ""))
    insist(lambda: compact(shop))
    for replica in connected:
        replica.delay_links(0)
    yield


@contextmanager
def full_quota(shop, rng):
    """Fill the database, and revoke the leases of one replica, which then cannot get new ones."""

    def is_full():
        try:
            shop.root.put("ballast", bytes(500_000))
        except NoSpace:
            return True
        return False

    def free_space():
        shop.root.delete("ballast")
        compact(shop)
        for member in shop.cluster.members:
            shop.root.at(member.endpoint).defragment()
        shop.root.disarm()
        shop.root.put("other", "")

    def revoke_leases():
        for kv in shop.root.get(prefix("shop/")):
            if kv.lease and replica.address.encode() in kv.value:
                shop.root.revoke(kv.lease)

    replica = rng.choice(shop.replicas)
    shop.wait_for(is_full)
    insist(revoke_leases)
    yield
    shop.wait_for(lambda: replica.reports("registration") and replica.reports("campaign"))
    insist(free_space)


@contextmanager
def restarts(shop, rng):
    cluster = shop.cluster
    for member in rng.sample(cluster.members, 3):
        rng.choice([cluster.kill, cluster.stop_member])(member)
        start(shop, member)
    yield


@contextmanager
def lost_quorum(shop, rng):
    lost = rng.sample(shop.cluster.members, 2)
    for member in lost:
        shop.cluster.kill(member)
    shop.has_quorum = False
    yield
    wait_for_reports(shop, PARTS)
    shop.has_quorum = True
    start(shop, *lost)


@contextmanager
def recovery(shop, rng):
    """Build a new cluster at the same addresses, as the manual's disaster recovery does."""
    cluster = shop.cluster

    def recover(*arguments):
        command = [sys.executable, "-m", "etcdpy.commands.utl.main", "recover", *arguments]
        done = subprocess.run(
            command,
            cwd=cluster.directory,
            env=clean_environment(),
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr

    cluster.stop()
    shop.has_quorum = False
    yield
    first, *others = rng.sample(cluster.members, 3)
    recover(*(member.name for member in cluster.members), f"--data-dir={first.name}", "--in-place")
    for member in others:
        recover(f"--data-dir={member.name}", "--set-aside")
    shop.has_quorum = True
    start(shop, first)
    password = cluster.directory / "root.password"
    password.write_text("root")
    cluster.flags += (f"--join={','.join(member.url for member in cluster.members)}",)
    cluster.flags += (f"--join-password-file={password}",)
    for member in others:
        start(shop, member)
    shop.wait_for(lambda: [member.is_learner for member in shop.root.member_list()] == [False] * 3)


# Those of one row do not overlap. A mishap can begin and end while those of earlier rows last.
LAYERS = [
    [cut_link],
    [new_password],
    [bad_edit, deleted_settings],
    [compaction],
    [full_quota],
    [restarts, lost_quorum, recovery],
]


def plan(rng):
    """Return all mishaps in a random order, as groups of up to three that overlap."""
    layers = {mishap: number for number, row in enumerate(LAYERS) for mishap in row}
    groups = [[]]
    for mishap in rng.sample(list(layers), len(layers)):
        if len(groups[-1]) >= rng.choice([2, 2, 3]) or layers[mishap] in map(layers.get, groups[-1]):
            groups.append([])
        groups[-1].append(mishap)
    return [sorted(group, key=layers.get) for group in groups]


@pytest.mark.parametrize("seed", range(1, sized(2, 10) + 1))
def test_replicas_are_current_or_report_a_problem_and_recover(candidate_servers, seed):
    rng = random.Random(seed)
    groups = plan(rng)
    assert max(map(len, groups)) > 1
    with Shop(candidate_servers) as shop:
        for group in groups:
            print(*(mishap.__name__ for mishap in group))  # noqa: T201
            with ExitStack() as stack:
                for mishap in group:
                    stack.enter_context(mishap(shop, rng))
            shop.wait_until_well()
        for replica in shop.replicas:
            print(replica.address, "was silent for at most", replica.longest_silence_s)  # noqa: T201


def test_client_that_reports_nothing_is_noticed(candidate_servers):
    with (
        Shop(candidate_servers, "mute") as shop,
        pytest.raises(AssertionError, match="is silent about its settings"),
        cut_link(shop, None),
    ):
        pass
