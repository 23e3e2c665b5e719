"""`etcdpyctl auth dump` and `auth apply`, on etcdpy and on etcd."""

import json
import random
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import product

import pytest

from etcdpy.client import AuthFailed, Client, PermissionDenied, rpcs
from etcdpy.client.errors import Code, DeadlineExceeded
from etcdpy.client.keys import prefix
from etcdpy.commands.ctl.changes import steps
from etcdpy.commands.ctl.client import CommandClient
from etcdpy.proto import auth_pb2 as auth
from etcdpy.proto import rpc_pb2 as pb
from tests.commands.ctl.file_scene import FileScene
from tests.operations.backup.rolling_back import QUICK
from tests.support.pki import Authority
from tests.support.programs import BOTH_KINDS
from tests.support.server import Server
from tests.support.tiers import sized

pytestmark = pytest.mark.land


ROOT = {"root": {"roles": ["root"], "password_env": "PW"}}
TEAM = {"team": [{"allow": "readwrite", "prefix": "/team/"}]}
ALICE = {"alice": {"roles": ["team"], "password_env": "PW"}}
ODD_NAMES = ("no", "010", "~", "<<", " a ", "a: b", "a,b]", "#a", "-", "ü\n\0\u2028😀", "'\"\\", "x" * 1100)


class AccessScene(FileScene):
    """A new server with an access file."""

    login = ()

    def auth(self, *arguments, code=0):
        return self.ctl(*self.login, "auth", *arguments, code=code)

    def deploy(self, roles, users, *flags, code=0):
        self.file.write_text(json.dumps({"roles": roles, "users": users}))
        return self.auth("apply", str(self.file), *flags, code=code)

    def enable(self, roles=TEAM, users=ALICE):
        self.deploy(roles, ROOT | users, "-y")
        self.auth("enable")
        self.login = ("--user=root:secret",)

    def connect(self, user):
        return Client(self.endpoint, user=user, password="secret", timeout=30)

    @property
    def accounts(self):
        return json.loads(self.auth("dump", "-wjson"))


@pytest.fixture(params=BOTH_KINDS)
def kind(request):
    return request.getfixturevalue(request.param)


@pytest.fixture
def flags():
    return ()


@pytest.fixture
def scene(kind, flags, tmp_path, capfd, monkeypatch):
    monkeypatch.setenv("PW", "secret")
    with Server(kind, tmp_path, (*QUICK, *flags)) as server, Client(server.endpoint, timeout=30) as client:
        yield AccessScene(server.endpoint, client, tmp_path, capfd, monkeypatch)


@pytest.mark.parametrize("flags", [("--max-request-bytes=4000",)])
def test_a_permission_above_the_request_limit_changes_nothing(scene):
    def roles(length):
        return TEAM | {"wide": [{"allow": "read", "key": "k" * length}]}

    report = json.loads(scene.deploy(roles(4000), ALICE, "-y", "-wjson", code=1))
    (problem,) = report["problems"]
    assert problem["text"].startswith("role wide: read, key kkk")
    assert "too large for a request" in problem["text"]
    assert scene.accounts == {"roles": {}, "users": {}}
    assert json.loads(scene.deploy(roles(3900), ALICE, "-y", "-wjson"))["status"] == "done"


def test_a_team_gets_its_prefix(scene, monkeypatch):
    scene.enable({}, {})
    scene.file.with_name("alice.password").write_bytes(b"\xef\xbb\xbfsecret\r\n")
    users = {"alice": {"roles": ["team"], "password_file": "alice.password"}}
    assert scene.deploy(TEAM, users, "--check", code=6).startswith(
        "create    role team\ncreate    user alice\ngrant     role team: readwrite, prefix /team/\n"
        f"grant     user alice: role team\nEndpoints: {scene.endpoint}\n"
        "Users and roles: 2 to create, 2 to grant, 0 to revoke, 0 to delete.\n"
    )
    assert json.loads(scene.deploy(TEAM, users, "--dry-run", "-wjson"))["status"] == "dry-run"
    scene.deploy(TEAM, users, code=128)
    assert list(scene.accounts["users"]) == ["root"]
    assert scene.deploy(TEAM, users, "-y").endswith("Applied: 4 of 4 changes.\n")
    with scene.connect("alice") as alice:
        alice.put("/team/a", "1")
        with pytest.raises(PermissionDenied):
            alice.get("/other")
    status = scene.auth("status")
    scene.file.with_name("alice.password").unlink()
    assert "nothing to do" in scene.deploy(TEAM, users, "--skip-passwords")
    text = scene.auth("dump")
    scene.file.write_text(text)
    with scene.file.open() as piped:
        monkeypatch.setattr(sys, "stdin", piped)
        scene.auth("apply", "-", "--check", "--prune")
    assert (scene.auth("status"), "secret" in text) == (status, False)
    scene.deploy({}, ROOT, "--prune", "-y")
    assert scene.accounts == {"roles": {}, "users": {"root": {"roles": ["root"]}}}


@pytest.mark.release
def test_a_refused_file_changes_nothing(scene, monkeypatch):
    admin = {"admin": ROOT["root"]}
    scene.enable(TEAM, ALICE | admin)
    scene.login = ("--user=admin:secret",)
    monkeypatch.setenv("LONG", "x" * 73)
    before = scene.auth("status")
    for roles, users, code, problem in [
        ({}, admin, 1, "lock out the user root"),
        ({}, admin | {"root": {"roles": []}}, 1, "lock out the user root"),
        ({}, ROOT, 1, "lock out the user admin"),
        ({}, ROOT | {"admin": {"roles": []}}, 1, "lock out the user admin"),
        ({}, ROOT | admin | ALICE, 1, "the role team, which the file does not define"),
        ({"r": [{"allow": "read", "from": "b", "to": "a"}]}, ROOT | admin, 1, "empty key or range"),
        ({"r": [{"allow": "read", "prefix": "/pay"}]}, ROOT | admin, 1, "opens keys such as /pay2/name"),
        ({"r": [{"allow": "read", "prefix": ""}]}, ROOT | admin, 1, "opens all keys"),
        ({}, ROOT | {"admin": {"roles": ["root"], "password_env": "LONG"}}, 3, "longer than 72"),
        ({}, ROOT | admin | {"new": {"roles": [], "password_env": "UNSET"}}, 3, "must be set"),
        ({}, ROOT | admin | {"new": {"roles": [], "password_env": "LONG"}}, 3, "longer than 72"),
        ({}, ROOT | admin | {"new": {"roles": [], "password_file": "none"}}, 3, "No such file"),
    ]:
        scene.deploy({"added": [], **roles}, users, "--prune", "-y", code=code)
        assert problem in scene.errors
        assert scene.errors.endswith("Nothing was changed\n")
    token = scene.client.call(
        rpcs.AUTHENTICATE, pb.AuthenticateRequest(name="admin", password="secret")
    ).token
    scene.login = (f"--auth-jwt-token={token}",)
    report = json.loads(scene.deploy({}, ROOT, "--prune", "-y", "-wjson", code=1))
    assert (report["status"], report["problems"][0]["kind"]) == ("refused", "lockout")
    assert scene.auth("status") == before
    scene.login = ("--user=alice:secret",)
    scene.auth("dump", code=1)
    assert "only the role root" in scene.errors


@pytest.mark.release
def test_rotated_passwords_are_changes(scene, monkeypatch):
    def logs_in(user, password):
        with suppress(AuthFailed):
            return scene.client.call(rpcs.AUTHENTICATE, pb.AuthenticateRequest(name=user, password=password))

    monkeypatch.setenv("PW", "from before the login")
    scene.deploy(TEAM, ROOT | ALICE | {"service": {"roles": [], "no_password": True}}, "-y")
    monkeypatch.setenv("PW", "secret")
    scene.enable()
    scene.deploy(TEAM, ROOT | ALICE, "--check")
    monkeypatch.setenv("PW", "rotated")
    assert "change    user alice: password\n" in scene.deploy(TEAM, ROOT | ALICE, "--check", code=6)
    wide = {"wide": [{"allow": "read", "prefix": "/pay"}]}
    output = scene.deploy(wide, ROOT | ALICE, "-y", "--allow-any-prefix")
    assert output.endswith("Applied: 4 of 4 changes.\n")
    for user in ("root", "alice"):
        assert logs_in(user, "rotated")
        assert not logs_in(user, "secret")
    scene.login = ("--user=root:rotated",)
    assert "nothing to do" in scene.deploy(wide, ROOT | ALICE)
    scene.deploy({}, {"service": {"roles": [], "password_env": "PW"}}, "-y", code=1)
    assert "was created without a password" in scene.errors
    scene.deploy({}, {"service": {"roles": [], "no_password": True}}, "--check")
    for flag in ("--check", "-y"):
        scene.deploy({}, {"alice": {"roles": ["team"], "no_password": True}}, flag, code=1)
        assert "alice has a password" in scene.errors


def test_a_missing_password_changes_nothing(scene, monkeypatch):
    scene.enable()
    before = scene.auth("status")
    monkeypatch.setenv("EMPTY", "")
    monkeypatch.setenv("BLANK", " ")
    scene.file.with_name("empty").write_text("\n")
    sources = [
        *({"password_env": name} for name in ("UNSET", "EMPTY", "BLANK")),
        *({"password_file": name} for name in ("mistyped", "empty")),
    ]
    for source, user, flag in product(sources, ("alice", "new"), ("-y", "--check")):
        scene.deploy({"added": []}, {user: {"roles": [], **source}}, flag, code=3)
        assert f"the user {user}: " in scene.errors
        assert ("--skip-passwords" in scene.errors) == (user == "alice")
    users = {"alice": {"roles": ["team"], "password_env": "UNSET"}}
    scene.deploy(TEAM, users, "--dry-run", code=3)
    scene.deploy(TEAM, users, "--check", "--skip-passwords")
    with_new = users | {"new": users["alice"]}
    scene.deploy(TEAM, with_new, "--check", "--skip-passwords", code=6)
    scene.deploy(TEAM, with_new, "-y", "--skip-passwords", code=3)
    assert scene.auth("status") == before
    monkeypatch.setenv("UNSET", "rotated")
    assert "Applied: 2 of 2" in scene.deploy(TEAM, with_new, "-y", "--skip-passwords")
    with scene.connect("alice") as alice:
        alice.put("/team/a", "1")


def test_a_user_without_a_password_has_to_be_asked_for(scene):
    users = {"bob": {"roles": []}}
    for flag in ("--dry-run", "-y"):
        scene.deploy({}, users, flag, code=3)
        assert "the new user bob could never get a password" in scene.errors
    assert scene.accounts["users"] == {}
    scene.deploy({}, users, "-y", "--allow-no-password")
    assert "nothing to do" in scene.deploy({}, users)


def test_a_new_root_needs_a_password(scene):
    scene.deploy({}, {"root": {"roles": ["root"]}}, "-y", code=3)
    assert "root would be locked out" in scene.errors
    assert scene.accounts["users"] == {}


def test_the_user_of_a_certificate_is_not_locked_out(candidate, tmp_path, capfd, monkeypatch):
    authority = Authority(tmp_path)
    server = Server(candidate, tmp_path)
    trust = (f"--trusted-ca-file={authority.ca}", "--client-cert-auth")
    url = server.use_tls(*QUICK, *authority.server().server_flags, *trust)
    admin = authority.client("admin")
    scene = AccessScene(url, None, tmp_path, capfd, monkeypatch)
    scene.login = (f"--cacert={authority.ca}", f"--cert={admin.cert}", f"--key={admin.key}")
    certified = {"roles": ["root"], "no_password": True}
    with server:
        scene.deploy({}, dict.fromkeys(("root", "admin", "other"), certified), "-y")
        scene.auth("enable")
        scene.deploy({}, dict.fromkeys(("root", "other"), certified), "-y", "--prune", code=1)
        scene.deploy({}, dict.fromkeys(("root", "admin"), certified), "-y", "--prune")
        assert list(scene.accounts["users"]) == ["admin", "root"]


@pytest.mark.patches
@pytest.mark.parametrize(("cause", "code", "outcome"), [("signal", 5, "changed"), ("timeout", 1, "unknown")])
def test_a_second_run_finishes_an_interrupted_one(scene, monkeypatch, cause, code, outcome):
    call = CommandClient.try_call

    def interrupt(client, rpc, request, **options):
        response = call(client, rpc, request, **options)
        if rpc is rpcs.USER_ADD and cause == "signal":
            scene.handlers[signal.SIGTERM](signal.SIGTERM, None)
        elif rpc is rpcs.USER_ADD:
            error = DeadlineExceeded("lost", Code.DEADLINE_EXCEEDED)
            error.maybe_applied = True
            raise error
        return response

    monkeypatch.setattr(CommandClient, "try_call", interrupt)
    report = json.loads(scene.deploy(TEAM, ALICE, "-y", "-wjson", code=code))
    assert (report["status"], report["outcome"]) == ("incomplete", outcome)
    assert scene.errors.endswith("Run the command again to continue\n")
    assert scene.deploy(TEAM, ALICE, "-y").endswith("Applied: 3 of 3 changes.\n")
    assert scene.accounts == {"roles": TEAM, "users": {"alice": {"roles": ["team"]}}}


def test_a_change_after_the_preview_stops_the_run(scene, monkeypatch):
    monkeypatch.setattr(steps, "ask", lambda _: scene.client.role_add("theirs"))
    scene.deploy(TEAM, ALICE, code=1)
    assert "changed since the preview" in scene.errors
    assert scene.accounts == {"roles": {"theirs": []}, "users": {}}


def fill(client, count):
    """Create accounts with odd names and binary ranges, through the API."""
    names = [*ODD_NAMES, *(f"{ODD_NAMES[number % 11]}{number}" for number in range(count - len(ODD_NAMES)))]
    rng = random.Random(1)
    for name in names:
        client.role_add(name)
        client.user_add(name, None)
        key = rng.choice([b"\0", b"\xff", b"a\xff", name.encode(), rng.randbytes(3)])
        for end in rng.sample([b"", b"\0", key + b"\0", key + b"\xff\xfe", prefix(key).end], 2):
            permission = auth.Permission(permType=rng.randrange(3), key=key, range_end=end)
            client.call(
                rpcs.ROLE_GRANT_PERMISSION, pb.AuthRoleGrantPermissionRequest(name=name, perm=permission)
            )
    for name in names:
        for role in rng.sample(names, rng.randrange(3)):
            client.user_grant_role(name, role)
    return names


@pytest.mark.release
def test_a_dump_applies_to_an_empty_cluster_and_dumps_identically(scene, candidate, tmp_path):
    (tmp_path / "source").mkdir()
    empty = scene.endpoint
    with (
        Server(candidate, tmp_path / "source", QUICK) as source,
        Client(source.endpoint, timeout=30) as client,
    ):
        names = fill(client, sized(30, 1000))
        scene.endpoint = source.endpoint
        text = scene.auth("dump")
        scene.auth("dump", "-o", str(tmp_path / "access.json"))
    scene.endpoint = empty
    scene.file.write_text(text.replace("\n    roles:", "\n    password_env: PW\n    roles:"), "utf-8")
    scene.auth("apply", str(scene.file), "-y", "--allow-any-prefix")
    assert scene.auth("dump") == text
    assert sorted(scene.accounts["users"]) == sorted(names)
    scene.auth("apply", str(tmp_path / "access.json"), "--check", "--prune")
    scene.enable({}, {})
    with scene.connect(names[-1]) as user:
        assert user.call(rpcs.USER_GET, pb.AuthUserGetRequest(name=names[-1])).header.member_id


@pytest.mark.release
def test_a_client_whose_rights_remain_is_never_denied_and_loses_no_event(scene):
    def permissions(*rows):
        return [{"allow": allow, field: key} for allow, field, key in rows]

    # The last one takes a right from a permission that shares its start key with another.
    work = ("readwrite", "prefix", "/team/w/")
    steps = [
        {"team": permissions(("read", "prefix", "/team/"), work)},
        {"team": [], "new": permissions(("readwrite", "from", "/"))},
        {"team": permissions(("read", "key", "/team/"), ("readwrite", "prefix", "/team/"))},
        {"team": permissions(("read", "key", "/team/"), ("read", "prefix", "/team/"), work)},
    ]
    scene.enable()
    is_done = threading.Event()

    def work_until_done(alice):
        for number in range(100_000):
            alice.put("/team/w/count", str(number))
            alice.get("/team/other")
            if is_done.is_set():
                return number
        raise AssertionError("the changes did not end")

    with (
        scene.connect("alice") as alice,
        alice.watch(prefix("/team/")) as events,
        ThreadPoolExecutor() as pool,
    ):
        worker = pool.submit(work_until_done, alice)
        try:
            for roles in steps:
                users = {"alice": {"roles": list(roles)[-1:]}}
                scene.deploy(roles, ROOT | users, "--prune", "-y")
        finally:
            is_done.set()
        last = worker.result()
        alice.put("/team/w/count", str(last + 1))
        assert [int(next(events).value) for _ in range(last + 2)] == list(range(last + 2))
        with pytest.raises(PermissionDenied):
            alice.put("/team/other", "1")
