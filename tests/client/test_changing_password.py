"""A password from a file, a context or a function can change under a running client."""

import contextlib
import random

import grpc
import pytest

from etcdpy.client import AuthFailed, Client, Settings, prefix
from etcdpy.client.errors import error_from_status
from etcdpy.client.transport import persistent_stream, retry
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.testing.ports import free_ports
from tests.client.loop_thread import connector
from tests.support.relay import Relay
from tests.support.waiting import eventually

WAIT_S = 30
OLD = "first-secret"
NEW = "second-secret"
REFUSAL = "etcdserver: authentication failed, invalid user ID or password"


class Source:
    """Keeps the password of the user `app` in one of the three ways."""

    def __init__(self, kind, folder, endpoint="127.0.0.1:1"):
        self.kind = kind
        self.endpoint = endpoint
        self.file = folder / "prod.env"
        self.write(OLD)

    def write(self, password):
        context = f"ETCDCTL_ENDPOINTS={self.endpoint}\nETCDCTL_USER=app\nETCDCTL_PASSWORD="
        self.file.write_text(f"{context if self.kind == 'context' else ''}{password}\n")

    def settings(self):
        if self.kind == "context":
            return Client.from_context("prod", timeout=WAIT_S)._caller.settings
        password = self.file if self.kind == "file" else lambda: self.file.read_text().strip()
        return Settings(endpoints=self.endpoint, user="app", password=password, timeout=WAIT_S)


@pytest.fixture
def folder(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    (tmp_path / "etcdpy").mkdir()
    return tmp_path / "etcdpy"


class Logins:
    """A client whose logins succeed with `accepted`, without a server."""

    def __init__(self, settings):
        self.accepted = OLD
        self.sent = []
        self.client = Client(settings=settings)
        self.client._caller.transport.send = self._send

    async def _send(self, endpoint, rpc, request, timeout, metadata):
        if not isinstance(request, pb.AuthenticateRequest):
            return rpc.response()
        self.sent.append(request.password)
        if request.password != self.accepted:
            raise error_from_status(grpc.StatusCode.INVALID_ARGUMENT, REFUSAL)
        return pb.AuthenticateResponse(token="token")

    def log_in(self):
        """Log in again, and return the passwords that were sent."""
        self.sent = []
        self.client._caller.discard_token("token")
        self.client.namespace("copy/").get("key")
        return self.sent


@pytest.mark.parametrize("kind", ["file", "context", "function"])
def test_password_is_read_again_only_after_a_refusal(kind, folder):
    source = Source(kind, folder)
    logins = Logins(source.settings())
    assert logins.log_in() == [OLD]
    source.write(NEW)
    assert logins.log_in() == [OLD]
    logins.accepted = NEW
    assert logins.log_in() == [OLD, NEW]
    assert OLD not in repr(logins.client._caller.settings)
    source.file.unlink()
    assert logins.log_in() == [NEW]
    logins.accepted = "third"
    with pytest.raises(AuthFailed, match=r"cannot read the password: .*(No such file|FileNotFoundError)"):
        logins.log_in()
    source.write(NEW)
    with pytest.raises(AuthFailed, match=REFUSAL):
        logins.log_in()
    assert logins.sent == [NEW]


def test_context_needs_its_file_only_after_a_refusal(folder):
    source = Source("context", folder)
    logins = Logins(source.settings())
    source.file.unlink()
    assert logins.log_in() == [OLD]


@pytest.mark.parametrize(("before", "after"), [("127.0.0.1:1", "127.0.0.1:2"), ("=app", "=root")])
def test_password_of_another_login_in_the_context_is_not_sent(before, after, folder):
    source = Source("context", folder)
    logins = Logins(source.settings())
    logins.accepted = NEW
    source.write(NEW)
    text = source.file.read_text()
    source.file.write_text(text.replace(before, after))
    with pytest.raises(AuthFailed, match="now names another user or cluster"):
        logins.log_in()
    assert logins.sent == [OLD]
    source.file.write_text(text.replace("127.0.0.1:1", "127.0.0.1:2,127.0.0.1:1"))
    assert logins.log_in() == [OLD, NEW]


@pytest.mark.parametrize(
    ("function", "cause"), [(lambda: int(OLD), "raised ValueError"), (lambda: None, "returned NoneType")]
)
def test_failing_function_is_named_without_its_text(function, cause):
    with pytest.raises(AuthFailed, match=cause) as raised:
        Logins(Settings(user="app", password=function)).log_in()
    assert OLD not in str(raised.value)


def test_pause_after_refusals_doubles_up_to_its_limit():
    backoff = retry.Backoff(3, random.Random(1))
    assert [backoff.next_s(is_refusal=True) for _ in range(7)] == [0.2, 0.4, 0.8, 1.6, 3.2, 5, 5]


@contextlib.contextmanager
def secured(servers, *flags):
    """Yield a relay to a server whose user `app` may write under `app/`, and a client of root."""
    with servers.single("--bcrypt-cost=4", *flags) as server:
        with server.client(timeout=WAIT_S) as admin:
            admin.user_add("root", "root")
            admin.user_grant_role("root", "root")
            admin.user_add("app", OLD)
            admin.role_add("app")
            admin.role_grant_permission("app", "readwrite", prefix("app/"))
            admin.user_grant_role("app", "app")
            admin.auth_enable()
        with (
            server.client(user="root", password="root", timeout=WAIT_S) as root,
            Relay(*free_ports(1), int(server.endpoint.rpartition(":")[2])) as relay,
        ):
            yield relay, root


def refused_parts(client):
    return {problem.what for problem in client.problems() if "password" in problem.why}


@pytest.fixture
def impatient(monkeypatch):
    monkeypatch.setattr(retry, "REFUSAL_PAUSE_S_MAX", 0.05)
    monkeypatch.setattr(persistent_stream, "BLIP_S", 0)


def reconnect(relay):
    relay.delay_s = lambda _: None
    relay.end_refused()
    relay.delay_s = lambda _: 0


def rotate(relay, root, source, connect, caplog):
    """Change the password at the server first, and pass through each broken state of its file."""
    client = connect(settings=source.settings())
    lease = client.lease(600)
    client.put("app/leased", "", lease=lease.id)
    watch = client.watch(prefix("app/"))
    view = client.view("app/key")
    root.user_change_password("app", NEW)
    reconnect(relay)  # etcd lets open streams go on
    parts = {"the watches", "the view of 'app/key'", "the renewals of leases"}
    eventually(lambda: refused_parts(client) == parts)
    breakages = [source.file.unlink, source.file.touch, lambda: source.write(NEW[:8])]
    for number, breakage in enumerate(breakages):
        breakage()
        root.put("app/key", str(number))
        for call in (client.get, client.watch, client.view):
            with pytest.raises(AuthFailed):
                call("app/key")
    listed = repr(client.problems())
    source.write(NEW)
    eventually(lambda: not client.problems() and view["app/key"] == b"2")
    values = []
    while len(values) < len(breakages):
        values += [event.value for event in watch.next_batch(WAIT_S).events]
    assert values == [b"0", b"1", b"2"]
    assert lease.is_held
    eventually(
        lambda: sorted(text.partition(": ")[0] for text in caplog.messages) == sorted([*parts, *parts])
    )
    assert OLD[:8] not in caplog.text + listed
    assert NEW[:8] not in caplog.text + listed


@pytest.mark.land
def test_streams_go_on_after_a_rotation(candidate_servers, folder, impatient, caplog):
    with secured(candidate_servers) as (relay, root), connector("asyncio") as connect:
        rotate(relay, root, Source("file", folder, relay.endpoint), connect, caplog)


@pytest.mark.release
@pytest.mark.parametrize(("kind", "tokens"), [("file", "jwt"), ("context", "simple"), ("function", "simple")])
def test_streams_go_on_with_each_source_and_token(
    either_servers, connect_running, kind, tokens, folder, impatient, caplog
):
    (folder / "key").write_text("k" * 64)
    options = {"simple": "simple", "jwt": f"jwt,priv-key={folder / 'key'},sign-method=HS256"}[tokens]
    with secured(either_servers, f"--auth-token={options}") as (relay, root):
        rotate(relay, root, Source(kind, folder, relay.endpoint), connect_running, caplog)


@pytest.mark.land
def test_wrong_password_is_loud_at_the_start_and_if_it_cannot_change(candidate_servers, folder):
    with secured(candidate_servers) as (relay, root), connector("sync") as connect:
        watch = connect(relay.endpoint, user="app", password=OLD).watch("app/key")
        root.user_change_password("app", NEW)
        with pytest.raises(AuthFailed):
            watch.next_batch(WAIT_S)
        client = connect(settings=Source("file", folder, relay.endpoint).settings()).within(None)
        for call in (client.watch, client.view, client.get):
            with pytest.raises(AuthFailed, match=REFUSAL):
                call("app/key")
        assert client.problems() == []
