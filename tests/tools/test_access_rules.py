"""The file of `auth apply`, and the order of its changes, without a server."""

import random
import sys

import pytest

from etcdpy.foundation.paths import SMALL_FILE_BYTES_MAX
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.auth import AuthInfo
from etcdpy.state.auth.errors import PermissionDenied
from etcdpy.state.auth.store import AuthStore
from etcdpy.state.auth.tokens import Tokens
from etcdpy.tools.access import parsing
from etcdpy.tools.access.accounts import ALL_KEYS, READ, WRITE, Accounts, Keys
from etcdpy.tools.access.cluster import Reading, build_requests
from etcdpy.tools.access.document import yaml_lines
from etcdpy.tools.access.parsing import AccessFile
from etcdpy.tools.access.plan import NoSafeOrder, find_changes, order_changes
from tests.support.memory_buckets import MemoryBuckets

pytestmark = pytest.mark.land

A, B = Keys(b"a", b"b"), Keys(b"b", b"c")
RANGES = (A, B, Keys(b"a"), Keys(b"a", b"c"), Keys(b"b", b"\0"), ALL_KEYS)
PROBES = (b"0", b"a", b"a\0", b"a1", b"b", b"b\0", b"c")
USERS = ("u", "v", "w")


@pytest.fixture
def read(tmp_path):
    def parse(text, *, prunes=False, encoding="utf-8"):
        (tmp_path / "access.yaml").write_bytes(text.encode(encoding))
        return AccessFile(str(tmp_path / "access.yaml"), prunes=prunes).accounts

    return parse


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_file_as_people_write_it(read, encoding):
    text = (
        "roles:\r\n  no: &team\r\n  - {allow: Read, prefix: a}\r\n  - {allow: write, from: a, to: b}\r\n"
        "  010: *team\r\nusers: {ö: {roles: [no, 010], password_env: PW}}"
    )
    team = {A: READ | WRITE}
    assert read(text, encoding=encoding) == Accounts({"no": team, "010": team}, {"ö": {"no", "010"}})


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("", "the file is empty"),
        ("prefix: /a/\nkeys: {}", 'line 1: unknown field "prefix"'),
        ("users:\n", "users must be a map"),
        ("roles:\n  a: []\n  a: []", 'line 3: duplicate name "a"'),
        ("roles:\n  a:\n", "must be a list"),
        ('roles: {"": []}', "a name must have 1 to"),
        ("roles: {root: [{allow: read, key: a}]}", "root allows everything"),
        ("roles: {a: [{allow: all, key: a}]}", "read, write or readwrite"),
        ("roles: {a: [{allow: read}]}", "needs one of"),
        ("roles: {a: [{allow: read, key: a, prefix: a}]}", "needs one of"),
        ('roles: {a: [{allow: read, from: a, to: ""}]}', "needs one of"),
        ("roles:\n  a:\n  - allow: read\n    prefix:\n", "line 4: prefix needs text"),
        ("roles: {a: [{allow: read, prefix: ~}]}", "prefix needs text"),
        ("roles: {a: [{allow: read, prefix: {}}]}", "prefix needs text or"),
        ("users: {a: {password_env: A}}", "needs the field roles"),
        ("users: {a: {roles: b}}", "must be a list"),
        ("users: {a: {roles: [], password: secret}}", 'unknown field "password"'),
        ("users: {a: {roles: [], password:secret}}", 'unknown field "password:"'),
        ("users: {a: {roles: [], no_password: false}}", "no_password needs the value true"),
        ("users: {a: {roles: [], password_env: A, password_file: a}}", "only one of"),
        ('users: {a: {roles: [], password_file: "a\\0"}}', "password_file needs the path"),
        ("users: {}\n---\nroles: {}", "second document"),
    ],
)
def test_an_invalid_file_is_refused(read, text, problem):
    with pytest.raises(CommandError, match=problem) as error:
        read(text)
    assert (error.value.code, "secret" in str(error.value)) == (3, False)


LONG = "x" * 30_000
ALIASES = {
    "keys": f"roles: {{a: [&a {{allow: read, key: {LONG}}}{', *a' * 2000}]}}",
    "name of a role": f"roles:\n  ? {LONG}\n  : [&a {{allow: read, key: a}}{', *a' * 2000}]",
    "roles of a user": f"users: {{a: {{roles: [&a {LONG}{', *a' * 2000}]}}}}",
}


@pytest.mark.parametrize("name", ALIASES)
def test_aliases_that_repeat_too_much_are_refused(read, name):
    with pytest.raises(CommandError, match="the limit for what aliases repeat"):
        read(ALIASES[name])


@pytest.mark.parametrize(
    "text",
    ["roles: {NAME: [{allow: read, key: a}, {allow: read, key: b}]}", "users: {NAME: {roles: [a, b]}}"],
)
def test_a_name_counts_for_each_of_its_grants(read, text, monkeypatch):
    monkeypatch.setattr(parsing, "FILE_BYTES_MAX", 1500)
    with pytest.raises(CommandError, match="the input is too large"):
        read(text.replace("NAME", "x" * 1000))


def test_a_huge_password_file_is_not_read_whole(tmp_path):
    with (tmp_path / "huge").open("wb") as huge:
        huge.truncate(SMALL_FILE_BYTES_MAX + 1)
    (tmp_path / "access.yaml").write_text("users: {a: {roles: [], password_file: huge}}")
    with pytest.raises(CommandError, match=r"line 1: the user a: .*huge: larger than 16 MiB"):
        AccessFile(str(tmp_path / "access.yaml"), prunes=False).read_passwords(["a"])


def test_no_truncated_dump_is_accepted(read):
    accounts = Accounts({"team": {Keys(b"/team/", b"/team0"): READ}}, {"a": frozenset(), "b": {"team"}})
    text = "".join(yaml_lines(accounts))
    assert read(text.removesuffix("\n")) == accounts
    for length in range(len(text) - 1):
        with pytest.raises(CommandError):
            read(text[:length])


def test_a_prune_needs_both_fields(read):
    assert read("users: {}") == Accounts()
    with pytest.raises(CommandError, match="the field roles is missing"):
        read("users: {}", prunes=True)


def plan(current, target):
    return order_changes(current, target, find_changes(current, target))


def test_a_user_that_leaves_a_role_never_gets_its_new_permission():
    current = Accounts({"old": {A: READ}}, {"u": frozenset({"old"})})
    target = Accounts({"old": {B: READ}, "new": {A: READ}}, {"u": frozenset({"new"})})
    steps = [f"{change.action} {change.label}" for change in plan(current, target)]
    order = ("grant user u: role new", "revoke user u: role old", "grant role old: read, prefix b")
    assert [step for step in steps if step in order] == list(order)


def test_changes_without_a_safe_order_are_refused():
    current = Accounts({"x": {A: READ}, "y": {B: READ}}, {"u": frozenset("x"), "v": frozenset("y")})
    target = Accounts({"y": {A: READ}, "x": {B: READ}}, {"u": frozenset("y"), "v": frozenset("x")})
    with pytest.raises(NoSafeOrder, match=r"new names: x, y$"):
        plan(current, target)


def prefixes(numbers):
    return {Keys(b"/%04d/" % number, b"/%04d0" % number): READ for number in numbers}


def split_role(size, is_new):
    """A role grows while half of its users leave it. Each user also has a role of its own."""
    roles = {f"own{number}": prefixes([size + number]) for number in range(size)}
    roles |= {"dev": prefixes(range(size if is_new else size // 2)), "ops": prefixes(range(size))}
    users = {f"u{n}": frozenset({f"own{n}", "ops" if is_new and n % 2 else "dev"}) for n in range(size)}
    return Accounts(roles, users)


def replace_permissions(size, is_new):
    """A role loses all its permissions, and only then may its new users join."""
    users = {f"u{number}": frozenset({"dev"} if is_new or number % 2 else ()) for number in range(size)}
    return Accounts({"dev": prefixes(range(is_new, 2 * size, 2))}, users)


def shift_roles(size, is_new):
    """Each user keeps its prefix through the next role, so each step waits for another."""
    roles = {f"r{number + is_new}": prefixes([number]) for number in range(size)}
    return Accounts(roles, {f"u{number}": frozenset({f"r{number + is_new}"}) for number in range(size)})


@pytest.mark.parametrize("accounts", [split_role, replace_permissions, shift_roles])
def test_the_work_of_a_plan_grows_as_the_file_does(accounts):
    def count_calls(size):
        current, target = accounts(size, False), accounts(size, True)
        calls = []
        previous = sys.getprofile()
        sys.setprofile(lambda *_: calls.append(None))
        try:
            steps = plan(current, target)
        finally:
            sys.setprofile(previous)
        assert sorted(steps, key=repr) == sorted(find_changes(current, target), key=repr)
        return len(calls)

    assert count_calls(40) < 5 * count_calls(10)


def random_accounts(rng):
    roles = {
        role: {keys: rng.randint(1, 3) for keys in rng.sample(RANGES, rng.randint(0, 3))}
        for role in rng.sample("xyz", rng.randint(2, 3))
    }
    users = rng.sample(USERS, rng.randint(2, 3))
    return Accounts(roles, {user: frozenset(rng.sample(sorted(roles), rng.randint(0, 2))) for user in users})


@pytest.mark.release
def test_the_advice_of_a_refusal_leads_to_a_safe_order():
    rng = random.Random(2)
    refused = 0
    for _ in range(2000):
        current, target = random_accounts(rng), random_accounts(rng)
        try:
            plan(current, target)
        except NoSafeOrder as error:
            new = {role: f"new-{role}" for role in str(error).rpartition(": ")[2].split(", ")}
            roles = {new.get(role, role): granted for role, granted in target.roles.items()}
            users = {
                user: frozenset(map(new.get, held, held, strict=False)) for user, held in target.users.items()
            }
            assert plan(current, Accounts(roles, users))
            refused += 1
    assert refused > 5


class Store:
    """The server's own accounts, which have etcd's quirks."""

    def __init__(self):
        self.auth = AuthStore(MemoryBuckets(), Tokens())
        self.auth.is_enabled = True

    def read(self):
        reading = Reading(Accounts(), pb.AuthStatusResponse())
        for user in self.auth.user_list(None).users:
            reading.accounts.users[user] = frozenset(
                self.auth.user_get(pb.AuthUserGetRequest(name=user)).roles
            )
        for role in self.auth.role_list(None).roles:
            reading.add_role(role, self.auth.role_get(pb.AuthRoleGetRequest(role=role)).perm)
        return reading

    def requests(self, target):
        reading = self.read()
        groups = build_requests(reading, plan(reading.accounts, target), {})
        return [request for group in groups for request in group]

    def send(self, rpc, request):
        name = "".join(
            f"_{letter.lower()}" if letter.isupper() else letter for letter in type(request).__name__
        )
        getattr(self.auth, name.removeprefix("_auth_").removesuffix("_request"))(request)

    def rights(self):
        found = set()
        for user, key in ((user, key) for user in USERS for key in PROBES):
            for check in (self.auth.check_read, self.auth.check_write):
                try:
                    check(AuthInfo(user, self.auth.revision), key)
                except PermissionDenied:
                    continue
                found.add((user, key, check.__name__))
        return found


@pytest.mark.release
def test_each_state_between_two_requests_is_safe_and_can_be_continued():
    rng = random.Random(1)
    store = Store()
    finished = 0
    for _ in range(300):
        target = random_accounts(rng)
        try:
            requests = store.requests(target)
        except NoSafeOrder:
            continue
        states = [store.rights()]
        interruption = rng.choice([len(requests), rng.randint(0, len(requests))])
        for request in requests[:interruption]:
            store.send(*request)
            states.append(store.rights())
        for request in store.requests(target):
            store.send(*request)
            states.append(store.rights())
        assert store.read().accounts == target
        assert all(states[0] & states[-1] <= state <= states[0] | states[-1] for state in states)
        finished += 1
    assert finished > 200
