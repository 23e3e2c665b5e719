"""No argument of a client is ignored, and errors keep their meaning when they are copied."""

import copy
import math
import pickle  # noqa: TID251 - only our own objects are loaded
from decimal import Decimal

import grpc
import pytest

from etcdpy.api.peer import discovery
from etcdpy.client import (
    AsyncClient,
    BulkWriteError,
    Client,
    CompactedError,
    EtcdError,
    ResourceExhausted,
    Settings,
    Tls,
    compare,
    errors,
    op,
)
from etcdpy.client.settings import Endpoint
from etcdpy.config.settings import Config

pytestmark = pytest.mark.land

ERRORS = [one for one in vars(errors).values() if isinstance(one, type) and issubclass(one, EtcdError)]
both_clients = pytest.mark.parametrize("kind", [Client, AsyncClient])


@both_clients
def test_arguments_are_added_to_the_settings(kind):
    arguments = {"user": "u", "password": "p", "tls": Tls(), "timeout": None}
    client = kind("a:1,b:2", **arguments, settings=Settings(keepalive_time=6))
    assert client._caller.settings == Settings(endpoints=("a:1", "b:2"), **arguments, keepalive_time=6)
    settings = Settings(endpoints=("a:1",), user="u", password="p", timeout=3)
    assert kind(settings=settings)._caller.settings == settings
    assert kind("a:1", timeout=3, settings=settings)._caller.settings == settings


@both_clients
@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("endpoints", "b:2"),
        ("endpoints", "127.0.0.1:2379"),
        ("timeout", 10.0),
        ("password", "x"),
        ("tls", Tls()),
    ],
)
def test_argument_that_contradicts_the_settings_is_refused(kind, name, value):
    settings = Settings(endpoints=("a:1",), user="u", password="p", tls=Tls(verify=False), timeout=3)
    with pytest.raises(ValueError, match=f"`{name}` contradicts"):
        kind(**{name: value}, settings=settings)


def test_settings_accept_endpoints_as_one_text():
    assert Settings(endpoints="a:1,b:2").endpoints == ("a:1", "b:2")


@pytest.mark.parametrize(("seconds", "milliseconds"), [(3, 3000), (0, 20_000)])
def test_keepalive_timeout_limits_pings_of_clients_and_of_discovery(seconds, milliseconds, monkeypatch):
    monkeypatch.setattr(grpc.aio, "insecure_channel", lambda address, options: options)
    for options in (
        Settings(keepalive_timeout=seconds).channel_options(Endpoint.parse("a:1")),
        discovery._open(Config(discovery_keepalive_timeout_s=seconds), "http://a:1", None)[0],
    ):
        assert dict(options)["grpc.http2.ping_timeout_ms"] == milliseconds


@pytest.mark.parametrize("kind", ERRORS)
def test_error_survives_pickling_and_copying(kind):
    if kind is CompactedError:
        error = kind("text", grpc.StatusCode.OUT_OF_RANGE, compact_revision=7)
    elif kind is BulkWriteError:
        error = kind(EtcdError("text"), [b"a"], [b"b"], [b"c"])
    else:
        error = kind("text")
    error.maybe_applied = True
    error.add_note("note")
    for clone in (pickle.loads(pickle.dumps(error)), copy.copy(error), copy.deepcopy(error)):
        assert (type(clone), clone.args, vars(clone)) == (kind, error.args, vars(error))


@pytest.mark.release
def test_only_a_write_whose_response_is_too_large_may_have_been_applied(shared_server, connect):
    client = connect(shared_server.endpoint, settings=Settings(max_message_bytes=500, max_request_bytes=2000))
    client.put("k", bytes(1000))
    with pytest.raises(ResourceExhausted) as response:
        client.put("k", "applied", prev_kv=True)
    with pytest.raises(ResourceExhausted) as request:
        client.put("k", bytes(3000))
    assert (response.value.maybe_applied, request.value.maybe_applied) == (True, False)
    assert client.get("k").value == b"applied"


@pytest.mark.release
@pytest.mark.parametrize(
    ("call", "kind", "text"),
    [
        (lambda client: client.get(None), TypeError, "str or bytes, not NoneType"),
        (lambda client: client.put("k", 5), TypeError, "str or bytes, not int"),
        (lambda client: client.put("k", "v", lease="1f"), TypeError, "its id as an int, not '1f'"),
        (lambda client: client.put("k", "v", ttl=0), ValueError, "from 1 on, not 0"),
        (lambda client: client.put("k", "v", ttl=1.5), TypeError, "whole number of seconds"),
        (lambda client: client.put("k", "v", ttl="30s"), TypeError, "whole number of seconds"),
        (lambda client: client.put("k", "v", ttl=30, lease=7), ValueError, "either `ttl` or `lease`"),
        (lambda client: client.put("k", "v", ttl=30, lease=op.KEEP), ValueError, "either `ttl` or `lease`"),
        (lambda client: client.get("k", sort_by="age"), ValueError, "one of key, version"),
        (lambda client: client.pages(5), TypeError, "str or bytes, not int"),
        (lambda client: client.pages("k", page_size=-1), ValueError, "`page_size`"),
        (lambda client: client.stream(["a", "b"]), TypeError, "str or bytes, not list"),
        (lambda client: client.txn(True), TypeError, "conditions of `compare` here, not bool"),
        (lambda client: client.txn(then=[op.compact(1)]), TypeError, "`op.txn` here, not Operation"),
        (lambda client: client.txn(then=client.get("missing")), TypeError, "not GetResult"),
        (lambda client: client.txn(compare.version("k", ">=", 1)), ValueError, "not with '>='"),
        (lambda client: client.within("5s"), TypeError, "number of seconds, not '5s'"),
        (lambda client: Client(timeout="5"), TypeError, "`timeout` is a number of seconds"),
        (lambda client: client.within(float("nan")), ValueError, "`timeout` is a number of seconds"),
        (lambda client: Settings(dial_timeout=None), TypeError, "`dial_timeout` is a number of seconds"),
        (lambda client: client.grant("30"), TypeError, "`ttl` is a whole number of seconds"),
        (lambda client: client.lease(0.5), TypeError, "`ttl` is a whole number of seconds"),
        (lambda client: client.watch("k", only="puts"), ValueError, "`only` is"),
        (
            lambda client: client.watch("k").next_batch("1"),
            TypeError,
            "`timeout` is a number of seconds",
        ),
        (lambda client: client.put("", "v", ttl=600), errors.InvalidArgument, "key is not provided"),
        (lambda client: Client(tls=True), TypeError, "`tls` is a `Tls`"),
    ],
)
def test_wrong_argument_fails_at_the_call_with_its_cause(shared_server, connect_running, call, kind, text):
    client = connect_running(shared_server.endpoint)
    with pytest.raises(kind, match=text):
        call(client)
    assert not client.leases()


def test_all_waits_accept_the_same_timeouts(shared_server):
    with Client(shared_server.endpoint, timeout=math.inf) as client:
        with client.view("waits") as view, client.watch("waits") as watch, view.changes() as changes:
            for wait in (watch.next_batch, changes.next, lambda left: view.wait_for_revision(1 << 60, left)):
                for elapsed in (-1, False, Decimal(0)):
                    with pytest.raises(TimeoutError):
                        wait(elapsed)
            client.put("waits", "", ttl=600.0)
            assert len(watch.next_batch(math.inf).events) == len(changes.next(math.inf).changes) == 1
        client.revoke(client.get("waits").kv.lease)
