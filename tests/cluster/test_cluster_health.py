"""`/health`, `/livez` and `/readyz` of a learner and of a member without a leader."""

from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import pytest

from etcdpy.testing.ports import free_ports
from tests.support.quorum import MixedCluster
from tests.support.scrape import Page, fetch, scrape
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.programs import Kind

pytestmark = pytest.mark.release


FLAGS = ("--election-timeout=200", "--heartbeat-interval=20", "--strict-reconfig-check=false")
NOT_FOR_LEARNERS = "[-]non_learner failed: not supported for learner\n"
HEALTH = ("/health", "/health?serializable=true", "/health?exclude=NOSPACE")
LIVEZ = ("/livez", "/livez?verbose", "/livez/serializable_read")
READY_ALONE = ("/readyz/serializable_read", "/readyz/data_corruption")


def responses(endpoint: str, *paths: str) -> list[tuple[int, str]]:
    with ThreadPoolExecutor(8) as pool:
        pages = list(pool.map(lambda path: fetch(endpoint, path), paths))
    return [(page.status, page.text) for page in pages]


def lines(page: Page) -> set[str]:
    return set(page.text.splitlines())


def check_learner(endpoint: str) -> None:
    """A learner is alive and can read, but is not ready for clients."""
    assert responses(endpoint, *LIVEZ) == [
        (200, "ok\n"),
        (200, "[+]serializable_read ok\nok\n"),
        (200, "ok\n"),
    ]
    assert responses(endpoint, *READY_ALONE, "/readyz/linearizable_read") == [(200, "ok\n")] * 3
    page = fetch(endpoint, "/readyz")
    assert (page.status, page.headers["content-type"]) == (503, "text/plain; charset=utf-8")
    ready = {f"[+]{name} ok" for name in ("serializable_read", "data_corruption", "linearizable_read")}
    assert lines(page) == {*ready, NOT_FOR_LEARNERS.strip(), ""}
    assert responses(endpoint, "/readyz/non_learner") == [(503, f"{NOT_FOR_LEARNERS}\n")]
    assert responses(endpoint, "/readyz?exclude=non_learner") == [(200, "ok\n")]
    verbose = fetch(endpoint, "/readyz?exclude=non_learner&verbose")
    assert (verbose.status, lines(verbose)) == (200, {*ready, "ok"})
    runs = scrape(endpoint)
    non_learner = {"type": "readyz", "name": "non_learner"}
    assert runs.value("etcd_server_healthcheck", **non_learner) == 0
    assert runs.value("etcd_server_healthchecks_total", status="error", **non_learner) == 2
    assert runs.value("etcd_server_healthcheck", type="readyz", name="linearizable_read") == 1


def check_without_leader(endpoint: str) -> None:
    """The member is alive, but linearizable reads fail after the request timeout."""
    assert responses(endpoint, *LIVEZ) == [
        (200, "ok\n"),
        (200, "[+]serializable_read ok\nok\n"),
        (200, "ok\n"),
    ]
    assert responses(endpoint, *READY_ALONE, "/readyz/non_learner") == [(200, "ok\n")] * 3
    assert responses(endpoint, "/readyz?exclude=linearizable_read") == [(200, "ok\n")]
    failed = "[-]linearizable_read failed: etcdserver: request timed out\n"
    page = fetch(endpoint, "/readyz")
    assert page.status == 503
    assert lines(page) == {
        failed.strip(),
        *(f"[+]{name} ok" for name in ("serializable_read", "data_corruption", "non_learner")),
        "",
    }


def health_of(kind: Kind, directory: Path) -> list[list[tuple[int, str]]]:
    """Return the responses of a learner, and of a voter without a quorum. Check the other pages of etcdpy."""
    with MixedCluster(directory / kind.name, [kind] * 2, FLAGS) as cluster:
        learner = cluster.new_member("learner", kind)
        cluster.join(learner, learner=True)
        eventually(lambda: fetch(learner.endpoint, "/health").status == 200)
        found = [responses(learner.endpoint, *HEALTH)]
        if kind.name == "etcdpy":
            check_learner(learner.endpoint)
        leader = cluster.leader()
        other = next(member for member in cluster.members if member not in (leader, learner))
        cluster.kill(other)
        eventually(lambda: "RAFT NO LEADER" in fetch(leader.endpoint, "/health").text)
        found.append(responses(leader.endpoint, *HEALTH))
        if kind.name == "etcdpy":
            check_without_leader(leader.endpoint)
        return found


def test_health_of_a_learner_and_without_a_leader_is_that_of_etcd(
    reference: Kind, candidate: Kind, tmp_path: Path
) -> None:
    with ThreadPoolExecutor(2) as pool:
        theirs, ours = pool.map(lambda kind: health_of(kind, tmp_path), (reference, candidate))
    assert ours[0] == theirs[0]
    assert [status for status, _ in ours[0]] == [200, 200, 200]
    assert ours[1] == theirs[1]
    assert [status for status, _ in ours[1]] == [503, 200, 503]


def test_rollout_waits_until_members_of_etcd_have_dialled_a_restarted_one(
    reference: Kind, candidate: Kind, tmp_path: Path
) -> None:
    # An election would end the wait, so the timeout is too long for one to happen by chance.
    with MixedCluster(tmp_path, [reference, reference, candidate], ["--election-timeout=5000"]) as cluster:
        *peers, ours = cluster.members
        if cluster.leader() is ours:
            cluster.move_leader(peers[0])
        cluster.kill(ours)
        # Its peers dial the old port, as they would dial the old address of a pod.
        (cluster.peer_listen_ports[ours.name],) = free_ports(1)
        cluster.start_member(ours)
        eventually(lambda: fetch(ours.endpoint, "/readyz").status == 200)
        page = fetch(ours.endpoint, "/readyz?rollout")
        assert page.status == 503
        assert all(f"{cluster.id_of(peer):x}" in page.text for peer in peers)

        cluster.kill(ours)
        cluster.peer_listen_ports.clear()
        cluster.start_member(ours)
        eventually(lambda: fetch(ours.endpoint, "/readyz?rollout").status == 200)
