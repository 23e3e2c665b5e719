"""Patroni with PostgreSQL on etcdpy: election, loss of an etcdpy member, failover, switchover."""

import importlib.util
import subprocess
import tempfile
from contextlib import ExitStack, closing
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from tests.support.console import PASSWORD, enable_auth
from tests.support.patroni import SECONDS_MAX, PatroniNode, postgresql_directory
from tests.support.quorum import MixedCluster
from tests.support.v2_client import V2Client
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.support.programs import Kind

pytestmark = pytest.mark.release


@pytest.fixture
def programs() -> Path:
    found = postgresql_directory()
    if found is None or importlib.util.find_spec("patroni") is None:
        pytest.skip("needs PostgreSQL and tests/interop/requirements.txt")
    return found


@pytest.fixture
def short_directory() -> Iterator[Path]:
    """Return a directory with a short path, because the length of Unix socket paths is limited."""
    with tempfile.TemporaryDirectory(prefix="patroni-", ignore_cleanup_errors=True) as name:
        yield Path(name)


def accepts_writes(node: PatroniNode, statement: str) -> bool:
    try:
        node.sql(statement)
    except subprocess.CalledProcessError:
        return False
    return True


@pytest.mark.parametrize("members", [1, pytest.param(3, marks=pytest.mark.release)])
def test_replica_takes_over_when_the_primary_is_killed(
    candidate: Kind, tmp_path: Path, short_directory: Path, programs: Path, members: int
) -> None:
    with MixedCluster(tmp_path, [candidate] * members) as etcd, ExitStack() as stack:
        store = {"etcd3": {"hosts": [member.endpoint for member in etcd.members]}}
        nodes = [PatroniNode(f"pg{n}", short_directory / f"pg{n}", store, programs) for n in range(2)]
        first, second = nodes
        stack.enter_context(first)
        eventually(lambda: first.role() == "primary", SECONDS_MAX)
        stack.enter_context(second)
        eventually(lambda: second.role() == "replica", SECONDS_MAX)
        first.sql("create table kept (number int)")
        first.sql("insert into kept values (1)")
        eventually(
            lambda: second.sql("select count(*) from pg_stat_wal_receiver where status='streaming'") == "1",
            SECONDS_MAX,
        )
        if members > 1:
            etcd.kill(etcd.leader())
            eventually(lambda: accepts_writes(first, "insert into kept values (2)"), SECONDS_MAX)
        keys = etcd.ctl("get", "/service/demo/", "--prefix", "--keys-only") or ""
        assert "/service/demo/leader" in keys.split()

        # The primary is killed. Its lock expires with its lease, and the replica takes over.
        first.kill()
        eventually(lambda: second.role() == "primary", SECONDS_MAX)
        assert second.sql("select number from kept where number = 1") == "1"
        assert accepts_writes(second, "insert into kept values (3)")

        # The old primary comes back as a replica. A manual switchover makes it the primary again.
        first.start()
        eventually(lambda: first.role() == "replica", SECONDS_MAX)
        eventually(lambda: first.sql("select count(*) from kept where number = 3") == "1", SECONDS_MAX)
        second.post("switchover", {"leader": second.name, "candidate": first.name})
        eventually(lambda: first.role() == "primary", SECONDS_MAX)


@pytest.mark.etcd("--enable-v2")
def test_switchover_with_a_login_over_the_v2_api(etcd, etcd_client, short_directory, programs):
    """Authentication is enabled under a running primary that already has its password."""
    store = {"etcd": {"hosts": [etcd.endpoint], "username": "root", "password": PASSWORD}}
    first, second = (PatroniNode(f"pg{n}", short_directory / f"pg{n}", store, programs) for n in range(2))
    with first, closing(V2Client(etcd.endpoint)) as anonymous:
        eventually(lambda: first.role() == "primary", SECONDS_MAX)
        enable_auth(etcd_client)
        assert anonymous.keys("GET", "/service/demo/leader").status == 401
        with second:
            eventually(lambda: "streaming" in str(first.cluster()), SECONDS_MAX)
            first.post("switchover", {"leader": first.name, "candidate": second.name})
            eventually(lambda: second.role() == "primary", SECONDS_MAX)
