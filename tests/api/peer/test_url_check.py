"""When a member warns that its peer URL flag is ignored, and that the check never delays its start."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest

from etcdpy import embed
from etcdpy.api.peer import url_check
from etcdpy.config.settings import Config
from etcdpy.config.sources import load
from etcdpy.server.startup.peer_url import is_flag_ignored
from etcdpy.state.cluster.member import MemberRecord
from etcdpy.state.cluster.urls import parse_urls

pytestmark = pytest.mark.land

FLAG = "--initial-advertise-peer-urls"
OLD = "http://10.0.0.1:2380"
NEW = "http://10.0.0.2:2380"
HOSTS = {"new.test": ["fd00::2", "10.0.0.2"], "10.0.0.1": ["10.0.0.1"], "10.0.0.2": ["10.0.0.2"]}
SECONDS_MAX = 60


class FakeMember:
    """A member with the id 1, whose flag is `NEW`. `warned` gets the stored URLs of each warning."""

    member_id = 1

    def __init__(self, stored, election_timeout_ms):
        self.config = Config(
            initial_advertise_peer_urls=parse_urls([NEW]), election_timeout_ms=election_timeout_ms
        )
        self.state = SimpleNamespace(membership={})
        self.warned = asyncio.Queue()
        self.log = SimpleNamespace(warn=lambda _text, **fields: self.warned.put_nowait(fields["stored"]))
        self.store(*stored)

    def store(self, *urls):
        self.state.membership[1] = MemberRecord(1, urls)


@pytest.fixture(autouse=True)
def name_server(monkeypatch):
    async def find_addresses(host):
        if host == "hangs.test":
            await asyncio.Event().wait()
        if host not in HOSTS:
            raise OSError("no such host")
        return HOSTS[host]

    monkeypatch.setattr(url_check, "find_addresses", find_addresses)


@pytest.mark.parametrize(
    ("flags", "stored", "expected"),
    [
        ([f"{FLAG}={NEW}"], (OLD,), True),
        ([f"{FLAG}=https://10.0.0.1:2380"], (OLD,), True),
        ([f"{FLAG}={OLD},{NEW}"], (NEW, OLD), False),
        ([], (OLD,), False),
        # A container gets a new address at each start, which the member detects.
        (["--listen-peer-urls=http://0.0.0.0:2380"], (OLD,), False),
        (["--listen-peer-urls=http://0.0.0.0:2380", f"{FLAG}=http://localhost:2380"], (OLD,), False),
        (["--listen-peer-urls=http://0.0.0.0:2380", f"{FLAG}={NEW}"], (OLD,), True),
    ],
)
def test_only_a_chosen_url_counts(flags, stored, expected):
    config = load(flags, {}, [], default_host=lambda: "10.0.0.9")
    assert is_flag_ignored(config, MemberRecord(1, stored)) == expected


@pytest.mark.parametrize(
    ("stored", "expected"),
    [
        ([NEW], False),
        ([OLD], True),
        ([OLD, NEW], True),
        (["http://new.test:2380"], False),
        (["https://new.test:2380"], True),
        (["http://new.test:2381"], True),
        (["http://gone.test:2380"], True),
        (["http://hangs.test:2380"], True),
        (["unix://peer:2380"], True),
        (["no URL"], True),
    ],
)
def test_only_another_address_causes_a_warning(stored, expected, monkeypatch):
    async def scenario():
        member = FakeMember(stored, election_timeout_ms=1000)
        check = url_check.PeerUrlCheck(member)
        published = asyncio.Future()
        published.set_result(None)
        await check.run(published)
        assert member.warned.qsize() == check.is_flag_ignored == expected

    monkeypatch.setattr(url_check, "LOOKUP_TIMEOUT_S", 0.01)  # the other lookups never suspend
    asyncio.run(scenario())


def test_member_that_learns_of_its_update_while_it_catches_up_does_not_warn():
    async def scenario():
        member = FakeMember([OLD], election_timeout_ms=3_600_000)
        published = asyncio.Future()
        running = asyncio.create_task(url_check.PeerUrlCheck(member).run(published))
        for _ in range(10):  # enough turns of the event loop for a check that does not wait
            await asyncio.sleep(0)
        member.store(NEW)
        published.set_result(None)
        await running
        assert member.warned.empty()

    asyncio.run(scenario())


@pytest.mark.parametrize("stored_later", [OLD, NEW])
def test_member_that_cannot_catch_up_warns_once(stored_later):
    async def scenario():
        member = FakeMember([OLD], election_timeout_ms=1)
        check = url_check.PeerUrlCheck(member)
        published = asyncio.Future()
        running = asyncio.create_task(check.run(published))
        assert await asyncio.wait_for(member.warned.get(), SECONDS_MAX) == OLD
        member.store(stored_later)
        published.set_result(None)
        await running
        assert member.warned.empty()
        assert check.is_flag_ignored == (stored_later == OLD)

    asyncio.run(scenario())


def test_hanging_lookup_delays_neither_the_start_nor_the_stop(tmp_path, monkeypatch):
    async def hang(_host):
        looking.set()
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.set()

    async def start(url):
        config = replace(Config.for_test(tmp_path), initial_advertise_peer_urls=parse_urls([url]))
        return await embed.start(replace(config, initial_cluster=config.default_initial_cluster()))

    async def scenario():
        async with asyncio.timeout(SECONDS_MAX):
            await (await start("http://127.0.0.1:1")).stop()
            server = await start("http://127.0.0.1:2")
            try:
                await looking.wait()
            finally:
                await server.stop()
            await cancelled.wait()

    looking = asyncio.Event()
    cancelled = asyncio.Event()
    monkeypatch.setattr(url_check, "find_addresses", hang)
    monkeypatch.setattr(url_check, "LOOKUP_TIMEOUT_S", 3600)
    asyncio.run(scenario())
