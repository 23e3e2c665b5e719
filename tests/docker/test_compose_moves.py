"""A Compose cluster stays on its volumes when its clone moves or is upgraded, with a real Docker engine."""

import re

import pytest

from etcdpy import __version__
from tests.docker.clone import PORTS, REPLACE, START, UPDATE, Clone, blocks, checkout_command
from tests.docker.engine import missing_requirement
from tests.operations.backup import drill
from tests.support.releases import PREVIOUS_RELEASE
from tests.support.tiers import needs
from tests.support.waiting import eventually

pytestmark = [pytest.mark.release, pytest.mark.timeout(2400), needs(missing_requirement)]


@pytest.fixture
def cluster(project, tmp_path_factory, monkeypatch):
    """A clone whose project has the name of its directory."""
    monkeypatch.delenv("COMPOSE_PROJECT_NAME")
    clone = Clone(tmp_path_factory.mktemp("home") / "cluster", project.inside)
    with clone.applications:
        yield clone


def include(clone):
    """Move a clone into an application, and return the commands that lead to its directory."""
    clone.run("docker compose down")
    clone.move(clone.directory.with_name("shop") / "cluster")
    (clone.directory.parent / "compose.yaml").write_text("include: [cluster/docker-compose.yml]\n")
    return "cd ..\n"


def refusal(clone, prefix=""):
    """Check that no member starts, and return their logs."""
    assert clone.attempt(prefix + START).returncode != 0
    for member in PORTS:
        eventually(lambda member=member: "volumes of" in clone.run(f"{prefix}docker compose logs {member}"))
    logs = clone.run(f"{prefix}docker compose logs --no-color; docker compose stop")
    assert "ready to serve" not in logs
    return logs


def test_included_cluster_names_the_line_that_keeps_its_data(cluster):
    cluster.set("ETCD_BACKUP_URL=file:///backup/of/us")
    cluster.run(START)
    cluster.put("kept")
    drill.wait_until_archived((cluster.directory / "backup/of/us").as_uri(), 2)
    in_shop = include(cluster)
    logs = refusal(cluster, in_shop)
    assert "restore" not in logs
    line = re.search(r"`(ETCDPY_VOLUMES_OF=\w+)`", logs)[1]
    assert line in cluster.attempt(f"{in_shop}sh cluster/deploy/compose/restore.sh").stderr
    cluster.set(line)
    cluster.run(in_shop + START)
    cluster.check_members()

    replaced = cluster.members()["m3"]["ID"]
    cluster.run(in_shop + REPLACE.replace("deploy/", "cluster/deploy/"))
    assert cluster.members()["m3"]["ID"] != replaced
    cluster.run(f"{in_shop}docker compose down --volumes; sh cluster/deploy/compose/restore.sh; {START}")
    cluster.check_members()


@pytest.mark.explore
def test_clone_with_the_same_name_gets_the_volumes_only_if_it_takes_them_over(cluster, tmp_path_factory):
    cluster.run(START)
    cluster.put("kept")
    cluster.run("docker compose down")
    other = Clone(tmp_path_factory.mktemp("other") / "cluster", cluster.inside)
    assert "another clone" in other.attempt("sh deploy/compose/restore.sh --recover").stderr
    other.run(re.search(r"`(echo [^`]+)`", refusal(other))[1])
    other.run(START)
    other.check_members()
    other.run(f"docker compose down --volumes; {START}")
    other.check_members(0)


def test_previous_release_is_upgraded_and_comes_back_under_load(cluster):
    (go_back,) = blocks("Go back")
    checkout = f"git checkout {PREVIOUS_RELEASE}"
    assert checkout in go_back
    cluster.check_out_release(PREVIOUS_RELEASE)
    cluster.run(START)
    cluster.put("kept")
    with cluster.under_load():
        cluster.check_out()
        assert cluster.roll(UPDATE) == list(PORTS)
        cluster.lose_volume("m2")
        assert cluster.roll(go_back.replace(checkout, checkout_command(PREVIOUS_RELEASE))) == list(PORTS)
        assert __version__ not in cluster.run("docker compose exec m1 etcdpy --version")
        cluster.check_out()
        assert cluster.roll(UPDATE) == list(PORTS)
    cluster.check_members()
    assert "ETCDPY_VOLUMES_OF=cluster" in refusal(cluster, include(cluster))


@pytest.mark.explore
def test_previous_release_is_upgraded_and_included_at_once(cluster):
    cluster.check_out_release(PREVIOUS_RELEASE)
    cluster.run(START)
    cluster.put("kept")
    cluster.check_out()
    in_shop = include(cluster)
    assert "ETCDPY_VOLUMES_OF=NAME" in refusal(cluster, in_shop)
    cluster.set("ETCDPY_VOLUMES_OF=cluster")
    cluster.run(in_shop + START)
    cluster.check_members()
