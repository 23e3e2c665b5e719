"""`etcdpyctl find` and `put --ttl`, on etcdpy and on etcd."""

import base64
import json

import pytest

from etcdpy.client import rpcs
from etcdpy.client.errors import Code, DeadlineExceeded
from etcdpy.commands.ctl import scan
from etcdpy.commands.ctl.client import CommandClient
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.tools.history import keys as history
from tests.commands.ctl.file_scene import REQUEST_BYTES, TWENTY, FileScene, served  # noqa: F401
from tests.commands.ctl.odd_keys import odd_pairs
from tests.support.terminal import terminal

pytestmark = pytest.mark.land


@pytest.fixture
def scene(served, tmp_path, capfd, monkeypatch):  # noqa: F811
    return FileScene(*served, tmp_path, capfd, monkeypatch)


def find(scene, *arguments, code=0):
    output = scene.ctl("find", *arguments, scene.prefix, code=code)
    return [line.removeprefix(scene.prefix) for line in output.splitlines()]


def test_patterns(scene):
    scene.put({"db/host": "a.b\nport: 1", "db/port": "axb", "Ärger": "", b"\xff\n": b"\0\xfe"})
    assert find(scene, "port") == ["db/port"]
    assert find(scene, "/(host|port)$") == ["db/host", "db/port"]
    assert find(scene, "--values", "^port") == ["db/host"]
    assert find(scene, "--values", "a.b") == ["db/host", "db/port"]
    assert find(scene, "--values", "-F", "a.b") == ["db/host"]
    assert find(scene, "-i", "/[äö]RGER") == ["Ärger"]
    assert find(scene, r"\xff") == [r"\xff\x0a"]
    assert find(scene, "--values", "-F", "\udcfe") == [r"\xff\x0a"]
    assert find(scene, "ärger", code=1) == []
    assert scene.errors == ""
    assert f"{scene.prefix}db/host\n" in scene.ctl("find", "host")


def test_json_has_odd_keys_and_the_revision(scene):
    pairs = odd_pairs()
    revision = scene.put(pairs)
    scene.clear()
    found = json.loads(scene.ctl("find", "", scene.prefix, "-wjson", f"--rev={revision}"))
    assert found["revision"] == revision
    assert list(map(base64.b64decode, found["keys"])) == [scene.root + name for name in sorted(pairs)]
    nothing = scene.ctl("find", "", scene.prefix, "-wjson", code=1)
    assert json.loads(nothing) == {"revision": scene.revision, "keys": []}


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ((), "needs a pattern"),
        (("a", "b", "c"), "one prefix"),
        (("*.json",), "not a valid regular expression"),
        (("[[:digit:]]",), "not a valid regular expression"),
        (("a{99999999999999999999}",), "not a valid regular expression"),
        (("a", "--value"), "unknown flag"),
        (("a", "--rev=-1"), "must be a revision"),
        (("a", "--rev=999999999"), "future revision"),
        (("a", "-wtable"), "not supported"),
    ],
)
def test_every_error_exits_with_two(scene, arguments, error):
    assert scene.ctl("find", *arguments, code=2) == ""
    assert error in scene.errors


def test_a_search_sees_one_revision_and_begins_again_after_a_compaction(scene, monkeypatch):
    scene.put(TWENTY)
    monkeypatch.setattr(history, "PAGE_NAMES_MAX", 4)
    call = CommandClient.try_call
    actions = []
    limits = set()

    def act_between_pages(client, rpc, request, **options):
        if request.limit:
            assert request.keys_only
            limits.add(request.limit)
        if request.key.endswith(b"\0") and actions:
            actions.pop()()
        return call(client, rpc, request, **options)

    monkeypatch.setattr(CommandClient, "try_call", act_between_pages)
    actions.append(lambda: scene.put(k19=None, k20=""))
    assert find(scene, "k") == list(TWENTY)
    assert limits == {4}
    actions.append(lambda: scene.client.compact(scene.put(k00=None)))
    assert find(scene, "k") == list(scene.keys)
    actions += [lambda: scene.client.compact(scene.put(k01=""))] * scan.ATTEMPTS_MAX
    assert find(scene, "k", code=2) == []
    assert "search longer prefixes" in scene.errors


def test_a_terminal_shows_the_progress(scene):
    scene.put(TWENTY)
    with terminal() as (_, shown):
        assert find(scene, "k07") == ["k07"]
    assert b"20 keys searched" in shown


def granted_ttl(scene, key):
    (pair,) = scene.client.get(key).kvs
    return scene.client.call(rpcs.LEASE_TIME_TO_LIVE, pb.LeaseTimeToLiveRequest(ID=pair.lease)).grantedTTL


def leases(scene):
    return {lease.ID for lease in scene.client.call(rpcs.LEASE_LEASES, pb.LeaseLeasesRequest()).leases}


@pytest.mark.parametrize(("text", "seconds"), [("10m", 600), ("900", 900), ("600.2s", 601)])
def test_a_ttl_grants_a_lease(scene, text, seconds):
    assert scene.ctl("put", scene.prefix, "value", f"--ttl={text}") == "OK\n"
    assert granted_ttl(scene, scene.root) == seconds


@pytest.mark.parametrize(
    "flags", ["--ttl=0", "--ttl=-5s", "--ttl=", "--ttl=1d", "--ttl=1m --lease=1", "--ttl=1m --ignore-lease"]
)
def test_a_bad_ttl_writes_nothing(scene, flags):
    scene.ctl("put", scene.prefix, "value", *flags.split(), code=128)
    assert "--ttl" in scene.errors
    assert scene.keys == {}


def test_only_a_refused_put_gives_up_its_lease(scene, monkeypatch):
    before = leases(scene)
    scene.ctl("put", scene.prefix, "v" * 2 * REQUEST_BYTES, "--ttl=1h", code=1)
    assert leases(scene) <= before
    call = CommandClient.try_call

    def lose_response(client, rpc, request, **options):
        response = call(client, rpc, request, **options)
        if rpc is rpcs.PUT:
            raise DeadlineExceeded("lost", Code.DEADLINE_EXCEEDED, maybe_applied=True)
        return response

    monkeypatch.setattr(CommandClient, "try_call", lose_response)
    scene.ctl("put", scene.prefix, "value", "--ttl=1h", code=1)
    assert granted_ttl(scene, scene.root) == 3600
