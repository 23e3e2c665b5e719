"""`client.config`: the keys under a prefix as one validated object."""

import json
import queue
import subprocess
import sys
import threading

import pytest

from etcdpy.client import Client, InvalidValue, op, prefix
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


async def awaited(data):
    return data


@pytest.mark.parametrize(
    ("start", "parse", "message"),
    [
        ("app", dict, "must end with /"),
        (prefix("app/"), dict, "str or bytes"),
        ("app/", None, "is a function"),
        ("app/", lambda: 1, "one argument"),
        ("app/", awaited, "not awaited"),
    ],
)
def test_wrong_arguments(start, parse, message):
    with Client() as client, pytest.raises((TypeError, ValueError), match=message):
        client.config(start, parse)
