"""Service discovery: registrations last, and both sides use the keys and values of etcd's Go client."""

import pytest

from etcdpy.client import AsyncClient, AuthFailed, Client, Instance, prefix
from etcdpy.client.recipes import discovery
from etcdpy.client.view import session as view_session
from tests.support.waiting import eventually

WAIT_S = 30


@pytest.fixture
def client(connect_running, either_server, monkeypatch):
    monkeypatch.setattr(discovery, "LOOK_INTERVAL_S", 0.02)
    client = connect_running(either_server.endpoint, timeout=WAIT_S)
    client.delete(prefix(""))
    return client


def test_addresses_are_followed(client):
    client.put("web2/other", '{"Addr":"other:1"}')
    with client.discover("web") as service, client.register("web", "b:80") as registration:
        assert (registration.key, client.get("web/b:80").value) == (
            b"web/b:80",
            b'{"Op":0,"Addr":"b:80","Metadata":null}',
        )
        eventually(lambda: registration.is_registered)
        with client.register("web", "a:80", name="first", metadata={"zone": 1}):
            eventually(lambda: service.addresses == ["a:80", "b:80"])
            assert service["web/first"] == Instance("a:80", {"zone": 1})
        assert client.get("web/first").kv is None
        eventually(lambda: service.addresses == ["b:80"])
    assert (registration.is_registered, client.get(prefix("web/")).count) == (False, 0)


def test_values_of_other_programs(client):
    values = {"a": '{"addr":"a:1"}', "b": '{"ADDR":"a:1","more":1}', "c": "c:1", "d": "[]", "e": '{"Addr":5}'}
    for name, value in values.items():
        client.put(f"web/{name}", value)
    with client.discover("web") as service:
        assert (service.addresses, sorted(service.errors)) == (["a:1"], [b"web/c", b"web/d", b"web/e"])


def test_registers_again_after_a_loss(client, either_server, clock):
    def is_written_after(revision):
        kv = other.get("web/a:1").kv
        return kv is not None and kv.mod_revision > revision and kv.lease and b"a:1" in kv.value

    with Client(either_server.endpoint) as other, client.register("web", "a:1", ttl=600) as registration:
        for lose in (
            lambda kv: other.delete(kv.key),
            lambda kv: other.revoke(kv.lease),
            lambda kv: other.put(kv.key, kv.value),
            lambda kv: other.put(kv.key, "garbage", lease=kv.lease),
            lambda _: clock.advance(601),
        ):
            kv = other.get("web/a:1").kv
            lose(kv)
            eventually(lambda kv=kv: is_written_after(kv.mod_revision) and registration.is_registered)
        assert other.get("web/a:1").kv.lease != kv.lease


def test_key_whose_event_is_late_is_not_written_again(client, monkeypatch):
    monkeypatch.setattr(view_session.ViewStream, "_deliver", lambda *_: None)
    with client.register("web", "a:1") as registration:
        assert (registration._needs_write(), client.get("web/a:1").kv.version) == (False, 1)


def test_two_registrations_of_one_address_do_not_fight(client):
    with client.register("web", "a:1") as first, client.register("web", "a:1") as second:
        kv = client.get("web/a:1").kv
        eventually(lambda: first._follower.snapshot.kv(kv.key) == kv)
        assert (kv.version, first._needs_write(), second._needs_write()) == (2, False, False)
        second.close()
        eventually(lambda: client.get("web/a:1").kv.lease != kv.lease)
    assert client.get("web/a:1").kv is None


@pytest.mark.land
@pytest.mark.parametrize("leaving", [0, 1])
def test_shared_address_stays_when_one_worker_exits(shared_server, connect_running, leaving):
    client = connect_running(shared_server.endpoint, timeout=WAIT_S)
    workers = [client.register("shared", "a:1", metadata=number) for number in range(2)]
    eventually(lambda: len({kv.lease for kv in client.get(prefix("shared/"))}) == 2)
    before = client.get("shared").header.revision
    workers.pop(leaving).close()
    assert client.get(prefix("shared/"), revision=before + 1).count == 1
    workers[0].close()
    assert client.get(prefix("shared/")).count == 0


@pytest.mark.land
def test_name_that_another_address_has_taken_is_a_problem(shared_server, connect_running):
    client = connect_running(shared_server.endpoint, timeout=WAIT_S)
    with client.register("taken", "a:1", name="main") as first:
        with client.register("taken", "b:1", name="main"):
            eventually(lambda: any("another address" in problem.why for problem in client.problems()))
        eventually(lambda: not client.problems())
        assert b"a:1" in client.get(first.key).value


@pytest.mark.land
def test_refused_write_is_one_problem_until_it_succeeds(shared_server, connect_running, monkeypatch, caplog):
    async def refuse(*_):
        raise AuthFailed("a wrong password")

    monkeypatch.setattr(discovery, "REFUSAL_PAUSE_S_MAX", 0.01)
    client = connect_running(shared_server.endpoint, timeout=WAIT_S)
    with client.register("refused", "a:1") as registration:
        with monkeypatch.context() as patch:
            patch.setattr(discovery, "write_registration", refuse)
            client.delete(registration.key)
            eventually(lambda: any("a wrong password" in problem.why for problem in client.problems()))
        eventually(lambda: "works again" in caplog.text)
        assert (registration.is_registered, client.problems(), len(caplog.messages)) == (True, [], 2)


@pytest.mark.parametrize("kind", [Client, AsyncClient])
@pytest.mark.parametrize(
    ("arguments", "error", "text"),
    [
        ({"service": ""}, ValueError, "`service` is empty"),
        ({"service": prefix("web")}, TypeError, "`service` is str or bytes, not KeyRange"),
        ({"address": ("a", 1)}, TypeError, "`address` is a text"),
        ({"address": "", "name": "a"}, ValueError, "`address` is empty"),
        ({"name": ""}, ValueError, "`name` is empty"),
        ({"metadata": {1, 2}}, TypeError, "metadata cannot be stored as JSON"),
        ({"metadata": float("nan")}, ValueError, "metadata cannot be stored as JSON"),
        ({"ttl": 0.5}, TypeError, "`ttl`"),
        ({"ttl": 0}, ValueError, "`ttl`"),
    ],
)
def test_wrong_arguments_fail_at_the_call(kind, arguments, error, text):
    with pytest.raises(error, match=text):
        kind("127.0.0.1:1").register(**{"service": "web", "address": "a:1", **arguments})
