"""Which calls the client retries, and which it must not: scripted servers record the calls they get."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import grpc
import pytest

from etcdpy.client import (
    AsyncClient,
    AuthFailed,
    Client,
    DeadlineExceeded,
    EtcdError,
    NoLeader,
    Unauthenticated,
    compare,
    op,
    rpcs,
)
from etcdpy.client.transport import caller, retry
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.interfaces.errors import UnreadableResponse
from tests.client.scripted_server import TIMEOUT_S, Code, ScriptedServer, stop_during_call
from tests.support.waiting import eventually, wait_until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from tests.client.conftest import Connect
    from tests.client.scripted_server import Script

pytestmark = pytest.mark.land


def abort_with(code: grpc.StatusCode, text: str) -> Script:
    def script(server: ScriptedServer, name: str, context: grpc.ServicerContext) -> None:
        if name != "Authenticate":
            context.abort(code, text)

    return script


@pytest.fixture
def start_server() -> Iterator[Callable[..., ScriptedServer]]:
    servers: list[ScriptedServer] = []

    def make(script: Script | None = None) -> ScriptedServer:
        servers.append(ScriptedServer(script))
        return servers[-1]

    yield make
    for server in servers:
        server.stop()


WRITES: dict[str, Callable[[Client], Any]] = {
    "Put": lambda client: client.put("k", "v"),
    "DeleteRange": lambda client: client.delete("k"),
    "Txn": lambda client: client.txn(when=[compare.missing("k")], then=[op.put("k", "v")]),
    "Compact": lambda client: client.compact(1),
    "LeaseGrant": lambda client: client.grant(10),
    "LeaseRevoke": lambda client: client.revoke(1),
    "MemberAdd": lambda client: client.member_add(["http://127.0.0.1:1"]),
    "MemberRemove": lambda client: client.member_remove(1),
    "UserAdd": lambda client: client.user_add("x", "y"),
    "Defragment": lambda client: client.defragment(),
    "MoveLeader": lambda client: client.at(client.endpoints[0]).move_leader(1),
    "Downgrade": lambda client: client.downgrade("cancel"),
}
READS: dict[str, Callable[[Client], Any]] = {
    "Range": lambda client: client.get("k"),
    "Txn": lambda client: client.txn(then=[op.get("k")]),
    "Status": lambda client: client.status(),
    "HashKV": lambda client: client.hash_kv(),
    "MemberList": lambda client: client.member_list(),
    "Alarm": lambda client: client.alarms(),
    "UserList": lambda client: client.user_list(),
}
UNKNOWN_OUTCOMES = [
    (Code.UNAVAILABLE, "etcdserver: request timed out"),
    (Code.UNAVAILABLE, "etcdserver: leader changed"),
    (Code.UNAVAILABLE, "Socket closed"),
    (Code.INTERNAL, "stream terminated by RST_STREAM"),
    (Code.CANCELLED, "context canceled"),
    (Code.UNKNOWN, "panic: index out of range"),
]
INCOMPLETE = "etcdserver: the txn was applied at revision 7 (success branch), but the response is incomplete"
ERRORS_AFTER_A_WRITE = [
    (Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded"),
    (Code.RESOURCE_EXHAUSTED, "trying to send message larger than max (3 vs. 2)"),
    (Code.UNKNOWN, "etcdserver: request timed out"),
    (Code.UNKNOWN, "etcdserver: server stopped"),
    (Code.DATA_LOSS, f"etcdserver: {UnreadableResponse(OSError('the database is damaged'))}"),
    (Code.UNKNOWN, str(UnreadableResponse(OSError("input/output error")))),
    (Code.DATA_LOSS, f"{INCOMPLETE}: the database is damaged"),
    (Code.UNKNOWN, f"{INCOMPLETE}: its revision was compacted"),
    (Code.UNKNOWN, f"{INCOMPLETE}: invalid auth token"),
    (Code.DATA_LOSS, "a proxy has lost the response"),
]


def test_error_that_can_follow_a_write_says_so(
    connect: Connect, start_server: Callable[..., ScriptedServer]
) -> None:
    server = start_server()
    client = connect(server.endpoint, user="u", password="p")
    for code, text in ERRORS_AFTER_A_WRITE:
        server.script = abort_with(code, text)
        server.calls.clear()
        with pytest.raises(EtcdError) as of_write:
            client.put("k", "v")
        assert server.calls.count("Put") == 1, text
        with pytest.raises(EtcdError) as of_read:
            client.get("k")
        assert (text, of_write.value.maybe_applied, of_read.value.maybe_applied) == (text, True, False)
    for text in ("etcdserver: corrupt cluster", "etcdserver: the database is damaged"):
        server.script = abort_with(Code.DATA_LOSS, text)
        with pytest.raises(EtcdError) as refused:
            client.put("k", "v")
        assert not refused.value.maybe_applied


def test_repeated_write_remembers_an_attempt_with_an_unknown_outcome(
    connect: Connect, start_server: Callable[..., ScriptedServer]
) -> None:
    first = start_server(abort_with(Code.UNAVAILABLE, "etcdserver: request timed out"))
    second = start_server(abort_with(Code.PERMISSION_DENIED, "etcdserver: permission denied"))
    with pytest.raises(EtcdError, match="permission denied") as caught:
        connect([first.endpoint, second.endpoint]).call(rpcs.PUT, pb.PutRequest(key=b"k"), repeatable=True)
    assert caught.value.maybe_applied


def test_write_that_is_interrupted_by_closing_may_have_been_applied(
    start_server: Callable[..., ScriptedServer],
) -> None:
    server = start_server(lambda server, *_: server.stopping.wait(TIMEOUT_S) and None)

    async def scenario() -> None:
        async with AsyncClient(server.endpoint) as client:
            put = asyncio.create_task(client.put("k", "v"))
            await wait_until(lambda: server.calls)
        with pytest.raises(EtcdError) as caught:
            await put
        assert caught.value.maybe_applied

    asyncio.run(scenario())


@pytest.mark.release
@pytest.mark.parametrize("name", WRITES)
def test_write_with_an_unknown_outcome_is_not_retried(
    name: str, connect: Connect, start_server: Callable[..., ScriptedServer]
) -> None:
    first, second = start_server(), start_server()
    for code, text in UNKNOWN_OUTCOMES:
        first.script, first.calls = abort_with(code, text), []
        with pytest.raises(EtcdError) as caught:
            WRITES[name](connect([first.endpoint, second.endpoint]))
        assert (caught.value.text, caught.value.maybe_applied) == (text, True)
        assert (first.calls, second.calls) == ([name], [])


@pytest.mark.parametrize(
    ("code", "text"),
    [
        (Code.UNAVAILABLE, "etcdserver: no leader"),
        (Code.RESOURCE_EXHAUSTED, "etcdserver: too many requests"),
        (Code.RESOURCE_EXHAUSTED, "grpc: received message larger than max (3 vs. 2)"),
        (Code.UNKNOWN, "etcdserver: some refusal"),
        (Code.FAILED_PRECONDITION, "etcdserver: not leader"),
    ],
)
def test_refused_write_is_reported_as_not_applied(
    code: grpc.StatusCode, text: str, connect: Connect, start_server: Callable[..., ScriptedServer]
) -> None:
    first, second = start_server(abort_with(code, text)), start_server()
    with pytest.raises(NoLeader if text.endswith("no leader") else EtcdError) as caught:
        connect([first.endpoint, second.endpoint]).put("k", "v")
    assert (caught.value.text, caught.value.maybe_applied) == (text, False)
    assert (first.calls, second.calls) == (["Put"], [])


@pytest.mark.release
@pytest.mark.parametrize("name", READS)
def test_failed_read_is_retried_at_the_next_endpoint(
    name: str, connect: Connect, start_server: Callable[..., ScriptedServer]
) -> None:
    first, second = start_server(abort_with(Code.UNAVAILABLE, "etcdserver: leader changed")), start_server()
    client = connect([first.endpoint, second.endpoint])
    READS[name](client)
    READS[name](client)
    assert (first.calls, second.calls) == ([name], [name, name])


def test_call_is_retried_if_the_auth_revision_has_changed(
    connect: Connect, start_server: Callable[..., ScriptedServer]
) -> None:
    """This includes clients without a user name, because a certificate may name the user."""

    def refuse_ten_times(server: ScriptedServer, name: str, context: grpc.ServicerContext) -> None:
        if len(server.calls) <= 10:
            context.abort(Code.INVALID_ARGUMENT, "etcdserver: revision of auth store is old")

    server = start_server(refuse_ten_times)
    connect([server.endpoint]).put("k", "v")
    assert server.calls == ["Put"] * 11


@pytest.mark.parametrize(("token", "calls"), [("header.claims.signature", 4), ("simple.7", 101)])
def test_a_stale_jwt_that_cannot_be_renewed_is_given_up_soon(start_server, token, calls):
    def refuse(server, name, context):
        context.abort(Code.INVALID_ARGUMENT, "etcdserver: revision of auth store is old")

    server = start_server(refuse)
    client = Client.from_env(endpoints=[server.endpoint], token=token, timeout=60)
    with client, pytest.raises(EtcdError, match="auth store is old"):
        client.put("k", "v")
    assert len(server.calls) == calls


def test_only_reads_are_retried_if_the_server_stops_during_the_call(
    connect: Connect, start_server: Callable[..., ScriptedServer]
) -> None:
    for call, is_retried in ((WRITES["Put"], False), (READS["Range"], True)):
        first, second = start_server(stop_during_call), start_server()
        client = connect([first.endpoint, second.endpoint])
        if is_retried:
            call(client)
        else:
            with pytest.raises(EtcdError) as caught:
                call(client)
            assert caught.value.maybe_applied
        assert (len(first.calls), len(second.calls)) == (1, int(is_retried))
        first.stop()
        # The next call goes to the server that is still up.
        client.put("k", "v")
        assert second.calls[-1] == "Put"


def test_write_that_was_not_sent_is_retried_at_the_next_endpoint(
    connect: Connect, start_server: Callable[..., ScriptedServer]
) -> None:
    stopped, running = start_server(), start_server()
    stopped.stop()
    connect([stopped.endpoint, running.endpoint]).put("k", "v")
    assert running.calls == ["Put"]


@pytest.mark.parametrize(
    "script",
    [
        abort_with(Code.UNAVAILABLE, "etcdserver: no leader"),
        lambda server, *_: server.stopping.wait(TIMEOUT_S) and None,
    ],
    ids=["no leader", "silent"],
)
def test_write_after_a_failed_write_goes_to_the_next_endpoint(
    script: Script, connect: Connect, start_server: Callable[..., ScriptedServer]
) -> None:
    """Otherwise a client that only writes would stay at a member that is cut off from the cluster."""
    first, second = start_server(), start_server()
    client = connect([first.endpoint, second.endpoint])
    client.status()  # the short timeout must not include connecting
    first.script, first.calls = script, []
    with pytest.raises(EtcdError):
        client.within(0.3).put("k", "1")
    client.put("k", "2")
    eventually(lambda: (first.calls, second.calls) == (["Put"], ["Put"]))


def test_read_is_retried_with_backoff_until_its_deadline(
    connect: Connect, start_server: Callable[..., ScriptedServer], monkeypatch: pytest.MonkeyPatch
) -> None:
    servers = [start_server(abort_with(Code.UNAVAILABLE, "etcdserver: leader changed")) for _ in range(2)]
    client, pauses = connect([one.endpoint for one in servers], timeout=500), []

    async def sleep(seconds: float) -> None:
        pauses.append(seconds)

    monkeypatch.setattr(client._transport, "sleep", sleep)
    monkeypatch.setattr(caller, "time", SimpleNamespace(monotonic=lambda: sum(pauses)))
    monkeypatch.setattr(retry, "PAUSE_MIN_S", 25)
    monkeypatch.setattr(retry, "PAUSE_MAX_S", 500)
    with pytest.raises(EtcdError, match="leader changed"):
        client.get("k")
    assert pauses == pytest.approx([25, 50, 100, 200], rel=0.11)
    assert [len(one.calls) for one in servers] == [5, 5]


@pytest.mark.parametrize("call", [WRITES["Put"], READS["Range"]], ids=["Put", "Range"])
def test_call_fails_after_several_refused_tokens(
    call: Callable[[Client], Any], connect: Connect, start_server: Callable[..., ScriptedServer]
) -> None:
    server = start_server(abort_with(Code.UNAUTHENTICATED, "etcdserver: invalid auth token"))
    with pytest.raises(Unauthenticated) as caught:
        call(connect(server.endpoint, user="alice", password="wonder"))
    assert not caught.value.maybe_applied
    assert server.calls.count("Authenticate") == 4
    assert len(server.calls) == 8


def test_token_is_fetched_once_for_many_calls(
    connect: Connect, start_server: Callable[..., ScriptedServer]
) -> None:
    server = start_server()
    client = connect(server.endpoint, user="alice", password="wonder")
    for _ in range(3):
        client.put("k", "v")
    assert server.calls == ["Authenticate", "Put", "Put", "Put"]


CALLS = 20


def slow_login(is_refused: bool) -> Script:
    """Take 0.1 s for a login, as a password check does, and then refuse it if `is_refused`."""

    def script(server: ScriptedServer, name: str, context: grpc.ServicerContext) -> None:
        if name == "Authenticate":
            server.stopping.wait(0.1)
            if is_refused:
                text = "etcdserver: authentication failed, invalid user ID or password"
                context.abort(Code.INVALID_ARGUMENT, text)

    return script


@pytest.mark.parametrize("is_refused", [False, True])
def test_concurrent_calls_share_one_login(
    is_refused: bool, start_server: Callable[..., ScriptedServer]
) -> None:
    server = start_server(slow_login(is_refused))

    async def async_results() -> list[Any]:
        async with AsyncClient(server.endpoint, user="alice", password="wonder") as client:
            calls = (client.put("k", "v") for _ in range(CALLS))
            return await asyncio.gather(*calls, return_exceptions=True)

    def put_or_error(client: Client) -> object:
        try:
            return client.put("k", "v")
        except AuthFailed as error:
            return error

    with (
        Client(server.endpoint, user="alice", password="wonder") as client,
        ThreadPoolExecutor(CALLS) as threads,
    ):
        results = list(threads.map(put_or_error, [client] * CALLS))
    results += asyncio.run(async_results())
    assert [isinstance(one, AuthFailed) for one in results] == [is_refused] * 2 * CALLS
    assert server.calls.count("Put") == (0 if is_refused else 2 * CALLS)
    # A thread may start its call when the first login has already finished.
    assert server.calls.count("Authenticate") <= (6 if is_refused else 2)


def test_call_that_waits_for_a_shared_login_has_its_own_timeout(
    start_server: Callable[..., ScriptedServer],
) -> None:
    server = start_server(lambda server, name, context: server.stopping.wait(TIMEOUT_S) and None)

    async def scenario() -> None:
        async with AsyncClient(server.endpoint, user="alice", password="wonder") as client:
            patient = asyncio.create_task(client.put("k", "v"))
            await wait_until(lambda: server.calls)
            with pytest.raises(DeadlineExceeded):
                await client.within(0.1).put("k", "v")
            patient.cancel()
            with pytest.raises(asyncio.CancelledError):
                await patient
            with pytest.raises(DeadlineExceeded):
                await client.within(0.1).put("k", "v")

    asyncio.run(scenario())
    assert server.calls == ["Authenticate", "Authenticate"]


def test_write_is_retried_if_the_caller_allows_it(
    connect: Connect, start_server: Callable[..., ScriptedServer]
) -> None:
    first, second = start_server(abort_with(Code.UNAVAILABLE, "etcdserver: leader changed")), start_server()
    client = connect([first.endpoint, second.endpoint])
    client.call(rpcs.PUT, pb.PutRequest(key=b"k", value=b"v"), repeatable=True)
    assert (first.calls, second.calls) == (["Put"], ["Put"])


class InterruptedRenewals(ScriptedServer):
    """A server that ends its first stream for renewals without a response."""

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler:
        def renew(
            requests: Iterator[pb.LeaseKeepAliveRequest], _: Any
        ) -> Iterator[pb.LeaseKeepAliveResponse]:
            self.calls.append("LeaseKeepAlive")
            if len(self.calls) > 1:
                yield pb.LeaseKeepAliveResponse(ID=next(requests).ID, TTL=5)

        return grpc.stream_stream_rpc_method_handler(
            renew, pb.LeaseKeepAliveRequest.FromString, pb.LeaseKeepAliveResponse.SerializeToString
        )


def test_renewal_is_retried_if_the_stream_ends_without_a_response(connect: Connect) -> None:
    server = InterruptedRenewals()
    assert connect(server.endpoint).keep_alive_once(1) == 5
    server.stop()
