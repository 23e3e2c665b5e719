"""Authentication through both clients, on etcd and etcdpy: users, roles, permissions, lost tokens."""

import asyncio
from typing import TYPE_CHECKING, Any

import grpc
import pytest

from etcdpy.client import (
    AsyncClient,
    AuthFailed,
    AuthStatus,
    Client,
    EtcdError,
    InvalidArgument,
    Permission,
    PermissionDenied,
    prefix,
)
from tests.support.waiting import eventually, wait_until

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.testing.servers import Etcd, Servers
    from tests.client.conftest import Connect

pytestmark = pytest.mark.land


TTL_S = 1
# The server removes expired tokens once a second.
EXPIRY_WAIT_S = TTL_S + 1.2
TIMEOUT_S = 30.0


@pytest.fixture(scope="module")
def server(either_servers: Servers) -> Iterator[Etcd]:
    with either_servers.single(f"--auth-token-ttl={TTL_S}", "--bcrypt-cost=4") as server:
        yield server


@pytest.fixture
def auth_server(server: Etcd) -> Iterator[Etcd]:
    """A server with auth enabled. root has all permissions; alice writes below `a/` and reads below `b/`."""
    with Client(server.endpoint) as client:
        client.delete(prefix(""))
        client.user_add("root", "secret")
        client.role_add("root")
        client.user_grant_role("root", "root")
        client.user_add("alice", "wonder")
        client.role_add("tenant")
        client.role_grant_permission("tenant", "readwrite", prefix("a/"))
        client.role_grant_permission("tenant", "read", prefix("b/"))
        client.user_grant_role("alice", "tenant")
        client.auth_enable()
    yield server
    with Client(server.endpoint, user="root", password="secret") as client:
        client.auth_disable()
        for name in client.user_list():
            client.user_delete(name)
        for role in client.role_list():
            client.role_delete(role)


@pytest.mark.release
def test_users_and_roles_are_changed_and_listed(server: Etcd, connect: Connect) -> None:
    client = connect(server.endpoint)
    before = client.auth_status()
    assert before.enabled is False
    client.user_add("bob", "1")
    client.user_add("carol", None)
    client.role_add("r")
    client.role_grant_permission("r", "write", "k")
    client.role_grant_permission("r", "read", prefix("p/"))
    assert client.role_get("r") == [Permission("write", b"k"), Permission("read", prefix("p/"))]
    client.role_revoke_permission("r", "k")
    assert client.role_get("r") == [Permission("read", prefix("p/"))]
    client.user_grant_role("bob", "r")
    assert (client.user_list(), client.role_list(), client.user_get("bob")) == (
        ["bob", "carol"],
        ["r"],
        ["r"],
    )
    client.user_revoke_role("bob", "r")
    client.user_change_password("bob", "2")
    assert client.user_get("bob") == []
    client.role_delete("r")
    client.user_delete("bob")
    client.user_delete("carol")
    assert (client.user_list(), client.role_list()) == ([], [])
    assert client.auth_status() == AuthStatus(False, before.auth_revision + 12)


@pytest.mark.parametrize(
    ("call", "text"),
    [
        (lambda client: client.auth_enable(), "etcdserver: root user does not exist"),
        (lambda client: client.user_get("nobody"), "etcdserver: user name not found"),
        (lambda client: client.role_get("nothing"), "etcdserver: role name not found"),
        (lambda client: client.user_add("", "x"), "etcdserver: user name is empty"),
        (lambda client: client.role_revoke_permission("nothing", "k"), "etcdserver: role name not found"),
    ],
    ids=range(5),
)
def test_invalid_auth_requests_are_refused(server: Etcd, connect: Connect, call: object, text: str) -> None:
    with pytest.raises(EtcdError) as caught:
        call(connect(server.endpoint))  # type: ignore[operator]
    assert (caught.value.text, caught.value.maybe_applied) == (text, False)


def test_user_is_limited_to_its_permissions(auth_server: Etcd, connect: Connect) -> None:
    alice = connect(auth_server.endpoint, user="alice", password="wonder")
    alice.put("a/1", "x")
    assert [kv.key for kv in alice.get(prefix("a/"))] == [b"a/1"]
    assert alice.get("b/1").value is None
    for refused in (lambda: alice.put("b/1", "x"), lambda: alice.get("c"), alice.user_list):
        with pytest.raises(PermissionDenied, match=r"^etcdserver: permission denied$") as caught:
            refused()
        assert not caught.value.maybe_applied
    root = connect(auth_server.endpoint, user="root", password="secret")
    root.put("c", "x")
    assert root.user_list() == ["alice", "root"]


@pytest.mark.parametrize(("user", "password"), [("alice", "wrong"), ("nobody", "x")])
def test_wrong_password_or_user_is_refused(
    auth_server: Etcd, connect: Connect, user: str, password: str
) -> None:
    client = connect(auth_server.endpoint, user=user, password=password)
    for call in (lambda: client.get("a/1"), lambda: client.put("a/1", "x")):
        with pytest.raises(AuthFailed) as caught:
            call()
        assert caught.value.text == "etcdserver: authentication failed, invalid user ID or password"
        assert caught.value.code is grpc.StatusCode.INVALID_ARGUMENT
        assert not caught.value.maybe_applied


def test_call_without_a_user_is_refused(auth_server: Etcd, connect: Connect) -> None:
    with pytest.raises(InvalidArgument, match=r"^etcdserver: user name is empty$"):
        connect(auth_server.endpoint).put("a/1", "x")


def test_credentials_are_used_after_auth_is_enabled(
    server: Etcd, connect: Connect, request: pytest.FixtureRequest
) -> None:
    client = connect(server.endpoint, user="alice", password="wonder")
    client.put("c", "x")
    request.getfixturevalue("auth_server")
    client.put("a/1", "x")
    with pytest.raises(PermissionDenied):
        client.put("c", "x")


@pytest.mark.release
def test_expired_token_is_renewed_and_the_call_is_applied_once(auth_server: Etcd) -> None:
    alice = {"user": "alice", "password": "wonder"}

    async def scenario() -> None:
        async with (
            AsyncClient(auth_server.endpoint, **alice) as async_client,
            AsyncClient(auth_server.endpoint, **alice) as reader,
        ):
            before = (await async_client.put("a/1", "1")).header.revision
            sync_client = Client(auth_server.endpoint, **alice)
            await asyncio.to_thread(sync_client.put, "a/1", "2")
            assert (await reader.get("a/1")).value == b"2"
            await asyncio.sleep(EXPIRY_WAIT_S)
            assert (await async_client.put("a/1", "3")).header.revision == before + 2
            written = await asyncio.to_thread(sync_client.put, "a/1", "4")
            assert written.header.revision == before + 3
            assert (await reader.get("a/1")).kv.version == 4
            sync_client.close()

    asyncio.run(scenario())


@pytest.mark.release
def test_token_lost_in_a_restart_is_renewed_unless_the_password_changed(
    auth_server: Etcd, connect: Connect
) -> None:
    client = connect(auth_server.endpoint, user="alice", password="wonder")
    before = client.put("a/1", "x").header.revision
    auth_server.restart()
    assert client.put("a/1", "y").header.revision == before + 1
    with Client(auth_server.endpoint, user="root", password="secret") as root:
        root.user_change_password("alice", "land")
    with pytest.raises(AuthFailed):
        client.put("a/1", "z")
    again = connect(auth_server.endpoint, user="alice", password="land")
    assert again.put("a/1", "z").header.revision == before + 2


def test_changed_permissions_apply_immediately(auth_server: Etcd, connect: Connect) -> None:
    """The token is older than the permissions. Servers refuse its revision or apply the new permissions."""
    client = connect(auth_server.endpoint, user="alice", password="wonder")
    with pytest.raises(PermissionDenied):
        client.put("d", "x")
    with Client(auth_server.endpoint, user="root", password="secret") as root:
        root.role_grant_permission("tenant", "write", "d")
    before = client.put("d", "x").header.revision
    with Client(auth_server.endpoint, user="root", password="secret") as root:
        root.role_revoke_permission("tenant", "d")
        assert root.get("d").kv.version == 1
    with pytest.raises(PermissionDenied):
        client.put("d", "y")
    assert client.put("a/1", "x").header.revision == before + 1


def was_renewed(lease: Any, deadline: float) -> bool:
    return bool(lease._handle.lease.deadline > deadline)


@pytest.mark.release
def test_watches_and_leases_continue_after_their_token_is_lost(auth_server: Etcd) -> None:
    alice = {"user": "alice", "password": "wonder"}
    with (
        Client(auth_server.endpoint, **alice) as client,
        Client(auth_server.endpoint, **alice) as other,
        client.watch(prefix("a/")) as watch,
        client.lease(60) as lease,
    ):
        other.put("a/held", "1", lease=lease)
        assert next(watch).value == b"1"
        deadline = lease._handle.lease.deadline
        auth_server.restart()
        client.put("a/2", "2")
        assert watch.next_batch(TIMEOUT_S).events[0].value == b"2"
        with other.watch(prefix("a/")) as second_watch:
            client.put("a/2", "3")
            assert second_watch.next_batch(TIMEOUT_S).events[0].value == b"3"
        eventually(lambda: was_renewed(lease, deadline))
        assert client.get("a/held").value == b"1"


@pytest.mark.release
def test_async_calls_and_streams_continue_after_their_token_is_lost(auth_server: Etcd) -> None:
    """Concurrent calls that fail because of the token are all retried, and each is applied once."""

    async def scenario() -> None:
        async with (
            AsyncClient(auth_server.endpoint, user="alice", password="wonder") as client,
            client.watch(prefix("a/held")) as watch,
            client.lease(60) as lease,
        ):
            await client.put("a/held", "1", lease=lease)
            assert (await anext(watch)).value == b"1"
            deadline = lease._handle.lease.deadline
            await asyncio.to_thread(auth_server.restart)
            await asyncio.gather(*(client.put(f"a/{number}", "x") for number in range(50)))
            kvs = (await client.get(prefix("a/"))).kvs
            assert [kv.version for kv in kvs] == [1] * 51
            await client.put("a/held", "2", lease=lease)
            assert (await watch.next_batch(TIMEOUT_S)).events[0].value == b"2"
            await wait_until(lambda: was_renewed(lease, deadline))

    asyncio.run(scenario())


def test_watch_without_permission_is_refused(auth_server: Etcd) -> None:
    with Client(auth_server.endpoint, user="alice", password="wonder") as client:
        with pytest.raises(EtcdError, match="permission denied"):
            client.watch("c")
        with client.watch("b/1") as watch:
            with Client(auth_server.endpoint, user="root", password="secret") as root:
                root.put("b/1", "x")
            assert watch.next_batch(TIMEOUT_S).events[0].key == b"b/1"
