"""Who may use `/v2/keys` while authentication is enabled."""

import asyncio
from base64 import b64encode
from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest

from etcdpy.api.v2.http.key_access import KeyAccess
from etcdpy.client import AsyncClient
from etcdpy.commands.cli import run_command
from etcdpy.state.auth import passwords
from tests.api.v2.running_member import with_member
from tests.support.console import PASSWORD, enable_auth
from tests.support.v2_client import V2Client

FLAGS = ("--enable-v2", "--bcrypt-cost=4")
pytestmark = [pytest.mark.land, pytest.mark.etcd(*FLAGS)]

WITHDRAWALS = {
    "revoke": lambda root: root.user_revoke_role("bob", "root"),
    "delete": lambda root: root.user_delete("bob"),
    "password": lambda root: root.user_change_password("bob", "another"),
}


@pytest.fixture
def connect(etcd):
    with ExitStack() as clients:
        yield lambda login="": clients.enter_context(closing(V2Client(etcd.endpoint, login)))


@pytest.fixture
def root(etcd, etcd_client):
    """Enable authentication, and return a v3 client. Bob has the role root, and Alice has another."""
    etcd_client.user_add("bob", "grün:1")
    enable_auth(etcd_client)
    with etcd.client(user="root", password=PASSWORD) as client:
        client.user_grant_role("bob", "root")
        yield client


def basic(login):
    return {"Authorization": f"Basic {b64encode(login.encode()).decode()}"}


async def enable_auth_in_process(server):
    async with AsyncClient(server.client_urls[0]) as client:
        await client.user_add("root", PASSWORD)
        await client.user_grant_role("root", "root")
        await client.auth_enable()


@pytest.mark.release
def test_only_users_with_the_role_root_get_in(root, connect):
    bob = connect("bob:grün:1")
    assert bob.keys("PUT", "/k", value="hidden").status == 201
    for login in ("", "bob:wrong", "bob:", "bob", "nobody:x", ":", f"alice:{PASSWORD}"):
        for method, form in (
            *((method, {}) for method in ("GET", "HEAD", "DELETE", "POST")),
            ("GET", {"quorum": "true"}),
            ("GET", {"wait": "true", "waitIndex": "1"}),
            ("PUT", {"value": "changed", "prevValue": "guess"}),
        ):
            response = connect(login).keys(method, "/k", **form)
            assert response.status == 401, (login, method, form)
            assert method == "HEAD" or b"--v2-allow-anonymous" in response.raw
    for header in ("Basic", "Basic ?", "Basic /w==", "Basic é", "Bearer x"):
        assert connect().call("GET", "/v2/keys/k", Authorization=header).status == 401
    assert b"hidden" in bob.keys("GET", "/k").raw


@pytest.mark.release
@pytest.mark.etcd(*FLAGS, "--v2-allow-anonymous")
def test_a_flag_keeps_the_keys_open(root, connect):
    assert connect().keys("PUT", "/k", value="1").status == 201
    assert connect("bob:wrong").keys("GET", "/k").status == 200
    assert connect().call("DELETE", "/v2/members/12").status == 401


def test_check_config_says_that_clients_need_a_login(root, etcd, capsys):
    etcd.stop()
    for flags, is_said in (([], True), (["--v2-allow-anonymous"], False)):
        assert run_command(["--check-config", f"--data-dir={etcd.data_dir}", *FLAGS, *flags]) == 0
        assert ("v2 clients need the login" in capsys.readouterr().err) is is_said


def test_a_login_is_ignored_without_authentication(connect):
    assert connect("nobody:x").keys("PUT", "/k", value="1").status == 201


@pytest.mark.release
@pytest.mark.parametrize("withdrawal", WITHDRAWALS)
def test_a_withdrawn_right_ends_requests_and_watches(root, connect, withdrawal):
    bob = connect("bob:grün:1")
    writer = connect(f"root:{PASSWORD}")
    with closing(bob.wait("/k", stream="true")) as lost, closing(writer.wait("/k")) as kept:
        assert (lost.status, kept.status) == (200, 200)
        WITHDRAWALS[withdrawal](root)
        assert writer.keys("PUT", "/k", value="hidden").status == 201
        assert lost.next() is None
        assert "hidden" in str(kept.next())
    assert bob.keys("GET", "/k").status == 401


def test_a_watch_outlives_the_same_password_and_the_change_of_another_user(root, connect):
    bob = connect("bob:grün:1")
    with closing(bob.wait("/k")) as watch:
        root.user_change_password("bob", "grün:1")
        root.user_delete("alice")
        assert bob.keys("PUT", "/k", value="later").status == 201
        assert "later" in str(watch.next())


@pytest.mark.release
def test_enabling_authentication_ends_an_anonymous_watch(etcd_client, connect):
    with closing(connect().wait("/k")) as watch:
        enable_auth(etcd_client)
        assert watch.next() is None


@pytest.mark.release
def test_a_password_is_hashed_once_and_off_the_event_loop(tmp_path, monkeypatch):
    checked = []
    matches = passwords.password_matches

    def counted(password, hashed):
        with pytest.raises(RuntimeError, match="no running event loop"):
            asyncio.get_running_loop()
        checked.append(password)
        return matches(password, hashed)

    async def scenario(server, session):
        await enable_auth_in_process(server)
        for _ in range(5):
            async with session.post("/v2/keys/queue", headers=basic(f"root:{PASSWORD}")) as response:
                assert response.status == 201

    monkeypatch.setattr(passwords, "password_matches", counted)
    with_member(tmp_path, scenario)
    assert checked == [PASSWORD]


def test_a_member_that_lags_catches_up_before_it_accepts_a_write():
    auth = SimpleNamespace(is_enabled=False, revision=3, on_withdrawal=[], has_role=lambda *_: False)

    def confirm_read(done):
        auth.is_enabled = True
        done(None)

    config = SimpleNamespace(v2_allow_anonymous=False)
    member = SimpleNamespace(config=config, state=SimpleNamespace(auth=auth), confirm_read=confirm_read)
    access = KeyAccess(member)
    assert not access.allows(asyncio.run(access.log_in(SimpleNamespace(headers={}), is_write=True)))


@pytest.mark.release
@pytest.mark.parametrize(("method", "status"), [("GET", 401), ("PUT", 500)])
def test_a_request_that_outlives_its_right_returns_no_value(tmp_path, method, status):
    async def scenario(server, session):
        async with session.put("/v2/keys/k?value=hidden") as response:
            assert response.status == 201
        held = asyncio.Queue()
        propose = server.api.propose_entry
        server.api.propose_entry = lambda *arguments: held.put_nowait(arguments)
        request = asyncio.ensure_future(session.request(method, "/v2/keys/k?quorum=true"))
        arguments = await held.get()
        await enable_auth_in_process(server)
        propose(*arguments)
        async with await request as response:
            assert response.status == status
            assert "hidden" not in await response.text()

    with_member(tmp_path, scenario)
