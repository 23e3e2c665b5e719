"""Which answers of the other voters stop a repeated `--force-new-cluster`, and when it is repeated."""

import asyncio
import ssl
from pathlib import Path
from types import SimpleNamespace

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from etcdpy.net.http1.client import HttpClient
from etcdpy.operations.join import force_check
from etcdpy.server.member.member import Identity
from etcdpy.server.startup.bootstrap import StoredCluster
from etcdpy.server.startup.force_flag import ONCE_NAME, WARNING_INTERVAL_S, ForceFlag, is_repeated
from etcdpy.state.cluster.founding import FoundingReport, Stage
from etcdpy.state.cluster.member import MemberRecord, encode_member
from tests.simulation.disk import SimDisk

pytestmark = pytest.mark.land

CLUSTER = 0xAB
DATA, WAL = Path("/data"), Path("/wal")


def report(stage, cluster_id=CLUSTER):
    return 200, FoundingReport(stage, cluster_id, 2).encode()


@pytest.mark.parametrize(
    ("answer", "members_of", "is_found"),
    [
        pytest.param(report(Stage.USED), None, True, id="has data"),
        pytest.param(report(Stage.EMPTY), None, False, id="waits to join"),
        pytest.param(report(Stage.FOUNDED), None, False, id="bootstrapped again"),
        pytest.param(report(Stage.USED, 7), None, False, id="another cluster"),
        pytest.param((412, b"history ID mismatch\n"), None, False, id="another history"),
        pytest.param((404, b""), CLUSTER, True, id="etcd"),
        pytest.param((404, b""), 7, False, id="etcd of another cluster"),
        pytest.param((401, b""), None, True, id="refuses our address"),
    ],
)
def test_only_a_voter_with_our_data_counts(answer, members_of, is_found, monkeypatch):
    monkeypatch.setattr(force_check, "WAIT_S", 3600)

    async def respond(request):
        if request.path == "/members" and members_of:
            return web.Response(
                body=b"[%b]" % encode_member(MemberRecord(2, ())),
                headers={"X-Etcd-Cluster-ID": f"{members_of:x}"},
            )
        return web.Response(status=answer[0], body=answer[1])

    async def scenario():
        async with RawTestServer(respond) as server, asyncio.timeout(60):
            voter, client = MemberRecord(2, (f"http://127.0.0.1:{server.port}",)), HttpClient()
            stored = StoredCluster(Identity(1, CLUSTER), 5, [voter])
            assert bool(await force_check._find_obstacle(client, stored)) == is_found
            await client.close()

    asyncio.run(scenario())


def test_a_voter_with_which_the_handshake_fails_counts(monkeypatch):
    async def request(*arguments, **options):
        raise ssl.SSLError(1, "certificate has expired")

    monkeypatch.setattr(force_check, "WAIT_S", 5)
    voter = MemberRecord(2, ("https://127.0.0.1:1",))
    stored = StoredCluster(Identity(1, CLUSTER), 5, [voter])
    assert "certificate" in asyncio.run(force_check._find_obstacle(SimpleNamespace(request=request), stored))


@pytest.mark.parametrize(
    ("names", "empty", "is_refused"),
    [
        pytest.param(["m2", "m3"], [], True, id="cut off"),
        pytest.param(["m2", "m3"], ["m2"], True, id="one is empty"),
        pytest.param(["m2"], [], True, id="two members"),
        pytest.param(["", ""], [], True, id="their names are not applied yet"),
        pytest.param([""], [], False, id="the second member has never started"),
    ],
)
def test_a_voter_that_does_not_respond_may_have_the_data(names, empty, is_refused, monkeypatch):
    async def request(method, url, *arguments, **options):
        if url not in empty:
            raise ConnectionRefusedError
        status, body = report(Stage.EMPTY)
        return SimpleNamespace(status=status, body=body)

    monkeypatch.setattr(force_check, "WAIT_S", 0.1)
    voters = [MemberRecord(number, (name,), name) for number, name in enumerate(names, start=2)]
    stored = StoredCluster(Identity(1, CLUSTER), 5, voters)
    obstacle = asyncio.run(force_check._find_obstacle(SimpleNamespace(request=request), stored))
    assert ("does not respond" in obstacle) == is_refused


class Starts:
    """Starts of one member, and the warnings that they log."""

    def __init__(self):
        self.disk, self.warnings = SimDisk(), []
        for directory in (DATA, WAL):
            self.disk.make_directory(directory)

    def start(self, *, has_flag):
        """Return whether the start is checked."""
        config = SimpleNamespace(force_new_cluster=has_flag, data_dir=DATA)
        is_checked = is_repeated(config, self.disk, WAL)
        log = SimpleNamespace(warn=lambda message, **_: self.warnings.append(message))
        self.flag = ForceFlag(config, self.disk, WAL, log)
        return is_checked


def test_the_flag_is_repeated_only_if_the_previous_start_had_it():
    starts = Starts()
    checked = [starts.start(has_flag=flag) for flag in (False, True, True, True, False, True)]
    assert checked == [False, False, True, True, False, False]


def test_the_warning_is_repeated_while_there_are_other_members():
    starts = Starts()
    starts.start(has_flag=True)
    starts.flag.tick(1, 1)
    assert not starts.warnings
    for now in (2, 3, 2 + WARNING_INTERVAL_S):
        starts.flag.tick(now, 2)
    assert len(starts.warnings) == 2


def test_a_flag_for_one_start_is_neither_checked_nor_reported():
    starts = Starts()
    starts.start(has_flag=True)
    starts.disk.write(DATA / ONCE_NAME, b"")
    assert not starts.start(has_flag=True)
    starts.flag.tick(1, 3)
    assert not starts.warnings
    assert not starts.flag.is_left_set
    assert [starts.start(has_flag=True) for _ in range(2)] == [False, True]
