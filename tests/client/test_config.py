"""`client.config`: a document, or the keys under a prefix, as one validated object."""

import asyncio
import json
import queue
import shlex
import subprocess
import sys
import threading
from types import SimpleNamespace

import pytest
from hypothesis import given, settings

from etcdpy.client import AsyncClient, Client, Conflict, InvalidValue, op, prefix
from tests.client.documents import DOCUMENTS, typed
from tests.support.waiting import eventually

pytestmark = pytest.mark.land

WAIT_S = 30


def port_of(data):
    return int(data["port"])


@pytest.fixture
def client(either_server, connect_running):
    client = connect_running(either_server.endpoint, timeout=WAIT_S)
    client.delete(prefix(""))
    return client


@pytest.mark.release
def test_data_is_what_apply_has_stored(shared_server, tmp_path):
    data = {
        "name": "café",
        "empty": "",
        "db": {"hosts": [f"db{number}" for number in range(12)], "pools": [{"size": "1"}, ["a", "b"]]},
        "db-old": {"0": "a", "2": "c"},
        "ports": {"80": "http", "443": "https"},
    }
    (tmp_path / "shop.json").write_text(json.dumps(data))
    command = [sys.executable, "-c", "from etcdpy.commands.ctl.main import run; run()", "apply"]
    command += ["shop.json", "--format=tree", "--dest-prefix=/shop/", "--yes"]
    subprocess.run(command, cwd=tmp_path, env=shared_server.environment, check=True, capture_output=True)
    with shared_server.client() as client, client.config("/shop/", dict) as config:
        assert config.value == data


@pytest.mark.release
def test_put_and_edit_change_a_document(shared_server):
    def ctl(*arguments, typed_in=None, editor=""):
        command = [sys.executable, "-m", "etcdpy.commands.ctl.main", *arguments]
        environment = shared_server.environment | {"VISUAL": editor}
        subprocess.run(command, input=typed_in, env=environment, check=True, capture_output=True)

    with shared_server.client(timeout=WAIT_S) as client:
        config = client.config("edited.yaml", port_of, default={"port": 0})
        for port, encoding in enumerate(("utf-16", "utf-8-sig"), 1):
            ctl("put", "edited.yaml", typed_in=f"# note\r\nport:\t{port}\r\n".encode(encoding))
            eventually(lambda port=port: config.value == port)
        script = "import sys, pathlib; p = pathlib.Path(sys.argv[1]); "
        script += "p.write_bytes(p.read_bytes().replace(b'2', b'3'))"
        ctl("edit", "edited.yaml", editor=shlex.join([sys.executable, "-c", script]))
        eventually(lambda: config.value == 3)


@pytest.mark.release
def test_unusual_keys(client):
    client.put_many({"app/": "", "app/folder/": "", "app/binary": b"\xff", "app2/other": "x"})
    with client.namespace("app/").config("", dict) as config:
        assert config.value == {"folder": {}, "binary": b"\xff"}
        config.wait_for_revision(client.put("app/binary/child", "1").header.revision)
        assert "cannot also be a folder" in str(config.error)
        config.wait_for_revision(client.delete(prefix("app/")).header.revision)
        assert (config.value, config.error) == ({}, None)


def test_bad_edit_keeps_the_last_good_object(client, caplog):
    client.put("app/port", "1")
    reported = queue.SimpleQueue()
    with client.config("app/", port_of) as config:
        config.on_change(reported.put)
        config.wait_for_revision(client.put("app/port", "secret").header.revision)
        assert (config.value, type(config.error)) == (1, ValueError)
        assert "after a change of b'app/port' (ValueError)" in caplog.text
        assert "secret" not in caplog.text
        config.wait_for_revision(client.delete("app/port").header.revision)
        assert (config.value, type(config.error)) == (1, KeyError)
        config.wait_for_revision(client.put("app/port", "2").header.revision)
        assert (config.value, config.error) == (2, None)
        assert reported.get(timeout=WAIT_S) == 2


def test_start_without_a_good_object_raises(client):
    with pytest.raises(InvalidValue, match="under b'app/' are invalid") as raised:
        client.config("app/", port_of)
    assert isinstance(raised.value.__cause__, KeyError)


def test_edits_that_arrive_together_keep_the_last_good_whole_transaction(shared_server):
    is_parsing = threading.Event()
    resume = threading.Event()
    seen = []

    def parse(data):
        seen.append(dict(data))
        if data["a"] == "1":
            is_parsing.set()
            assert resume.wait(WAIT_S)
        return int(data["a"]), int(data["b"])

    def edit(value, *more):
        return client.txn(then=[op.put("both/a", value), op.put("both/b", value), *more]).header.revision

    with shared_server.client(timeout=WAIT_S) as client:
        edit("0")
        config = client.config("both/", parse)
        edit("1")
        assert is_parsing.wait(WAIT_S)
        edit("2")
        edit("3")
        edit("bad", op.put("both/new", ""))
        last = edit("worse")
        eventually(lambda: config._follower._session._watch.next_revision > last)
        resume.set()
        config.wait_for_revision(last)
        assert (config.value, "worse" in str(config.error)) == ((3, 3), True)
        assert all(data["a"] == data["b"] and ("new" in data) != data["a"].isdigit() for data in seen)


@pytest.mark.release
def test_object_stays_through_a_restart_without_changes(server, connect_running):
    client = connect_running(server.endpoint, timeout=WAIT_S)
    client.put("app/port", "1")
    with client.config("app/", dict) as config:
        first = config.value
        server.kill()
        eventually(lambda: not config.is_connected)
        server.start()
        config.wait_connected()
        assert config.value is first
        config.wait_for_revision(client.put("app/port", "2").header.revision)
        assert config.value == {"port": "2"}


def test_deleted_prefix_is_reported(client, caplog):
    with client.config("app/", dict) as optional:
        assert not client.problems()
        with pytest.raises(InvalidValue, match="there are no keys"):
            client.config("app/", dict, required=True)
        optional.wait_for_revision(client.put_many({"app/": "", "app/port": "1"}).revision)
        with client.config("app/", dict, required=True) as required:
            deleted = client.delete("app/port").header.revision
            optional.wait_for_revision(deleted)
            required.wait_for_revision(deleted)
            assert (optional.value, optional.error) == ({}, None)
            assert (required.value, type(required.error)) == ({"port": "1"}, InvalidValue)
            assert len(client.problems()) == 2
        assert ["deleted" in problem.why for problem in client.problems()] == [True]
        assert caplog.text.count("have been deleted") == 1
        optional.wait_for_revision(client.put("app/port", "2").header.revision)
        assert not client.problems()


def test_document_follows_its_key(client, caplog):
    with pytest.raises(InvalidValue, match=r"does not exist.*end with /"):
        client.config("app", dict)
    client.put_many({"app": "origins: []\ndebug: false", "app2": "other", "app/x": "other"})
    good = {"origins": [], "debug": False}
    with client.config("app", dict) as config:
        assert config.value == good
        config.wait_for_revision(client.put("app", "origins: []\npassword: *secret").header.revision)
        assert (config.value, "line 2" in client.problems()[0].why) == (good, True)
        config.wait_for_revision(client.delete("app").header.revision)
        assert (config.value, "does not exist" in client.problems()[0].why) == (good, True)
        config.save("debug: true")
        assert (config.value, config.error, client.problems()) == ({"debug": True}, None, [])
    assert "secret" not in caplog.text


def test_default_replaces_only_a_missing_document(client):
    with client.config("app", port_of, default={"port": 1}) as config:
        assert (config.value, config.read(), client.problems()) == (1, ({"port": 1}, 0), [])
        config.save({"port": 2})
        config.wait_for_revision(client.put("app", "").header.revision)
        assert (config.value, "empty" in str(config.error)) == (2, True)
        with pytest.raises(InvalidValue, match="empty"):
            client.config("app", port_of, default={"port": 1})
        config.wait_for_revision(client.delete("app").header.revision)
        assert (config.value, "deleted" in client.problems()[0].why) == (1, True)


def test_save_writes_only_a_valid_document_over_the_one_that_was_read(client):
    lease = client.lease(60)
    first = client.put("team/app", "port: 1", lease=lease).header.revision
    with lease, client.namespace("team/").config("app", port_of) as config:
        for bad in ({"port": "http"}, "port: [", b"\xff"):
            with pytest.raises(InvalidValue, match="new document"):
                config.save(bad)
        with pytest.raises(TypeError, match="model"):
            config.save(SimpleNamespace(port=2))
        assert config.read() == ({"port": 1}, first)
        second = config.save("port: 2  # why\r\n")
        with pytest.raises(Conflict):
            config.save({"port": 3}, revision=first)
        kv = client.get("team/app").kv
        assert (config.value, kv.value) == (2, b"port: 2  # why\r\n")
        assert (kv.mod_revision, kv.lease) == (second, lease.id)


def test_save_with_asyncio(either_server):
    async def save():
        async with (
            AsyncClient(either_server.endpoint, timeout=WAIT_S) as client,
            client.config("awaited.yaml", port_of, default="port: 1") as config,
        ):
            await config.save({"port": 2})
            return config.value, (await client.get("awaited.yaml")).value

    assert asyncio.run(save()) == (2, b"port: 2\n")


def test_arguments_of_the_other_form_are_refused(client):
    for key, options in (("app/", {}), ("app", {"required": True})):
        with pytest.raises(ValueError, match="`default` replaces"):
            client.config(key, dict, default={}, **options)
    with client.config("app/", dict) as config, pytest.raises(ValueError, match="no document"):
        config.save({})


@pytest.mark.release
def test_random_documents_are_saved_and_read_back(client):
    with client.config("app", typed, default={}) as config, client.config("app", typed, default={}) as other:

        @given(DOCUMENTS)
        @settings(max_examples=100, deadline=None)
        def check(data):
            other.wait_for_revision(config.save(data))
            assert config.value == other.value == typed(data)

        check()


async def awaited(data):
    return data


@pytest.mark.parametrize(
    ("start", "parse", "message"),
    [
        (prefix("app/"), dict, "str or bytes"),
        ("app/", None, "is a function"),
        ("app/", lambda: 1, "one argument"),
        ("app/", awaited, "not awaited"),
    ],
)
def test_wrong_arguments(start, parse, message):
    with Client() as client, pytest.raises((TypeError, ValueError), match=message):
        client.config(start, parse)
