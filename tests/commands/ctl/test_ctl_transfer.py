"""`etcdpyctl cp` and `mv`, on etcdpy and on etcd with low limits."""

import base64
import json
import random
import re
import shlex
import signal
import subprocess
from contextlib import ExitStack, contextmanager
from itertools import groupby

import pytest

from etcdpy.client import Client, rpcs
from etcdpy.client.errors import Code, CompactedError, DeadlineExceeded
from etcdpy.client.keys import prefix
from etcdpy.commands.ctl.changes import steps
from etcdpy.commands.ctl.changes.report import ASKED_KEYS_MAX
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.tools.changes import writer
from etcdpy.tools.changes.revisions import revisions_text
from etcdpy.tools.resuming_watch import RETRY_SECONDS
from etcdpy.tools.transfer import comparison
from tests.commands.ctl.file_scene import OPERATIONS, REQUEST_BYTES, FileScene, served  # noqa: F401
from tests.commands.ctl.odd_keys import odd_pairs
from tests.operations.backup.rolling_back import PATIENT
from tests.support.console import PASSWORD, enable_auth
from tests.support.programs import BOTH_KINDS, clean_environment
from tests.support.quorum import MixedCluster
from tests.support.tiers import sized
from tests.support.waiting import eventually
from tests.support.writers import Writer

pytestmark = pytest.mark.land

both_commands = pytest.mark.parametrize("command", ["cp", "mv"])

TEN = {f"a/{number}": f"value {number}" for number in range(10)}
MOVED = {f"b/{number}": f"value {number}" for number in range(10)}
LOST = DeadlineExceeded("lost", Code.DEADLINE_EXCEEDED, maybe_applied=True)


class TransferScene(FileScene):
    """A scene whose commands go from the folder a/ to the folder b/."""

    def arguments(self, command):
        return (command, f"{self.prefix}a/", f"{self.prefix}b/", "--prefix", "--yes")

    def transfer(self, command, *flags, code=0):
        return self.ctl(*self.arguments(command), *flags, code=code)

    def undo(self, output, code=0):
        """Run the command on the last line of an output."""
        return self.run(*PATIENT, "--yes=true", *shlex.split(output.splitlines()[-1])[1:], code=code)

    def follow(self, code=0):
        """Run all commands that the last error has printed, and return their output."""
        lines = [line for line in self.errors.splitlines() if line.startswith("  etcdpyctl ")]
        assert lines, self.errors
        commands = [shlex.split(line.removesuffix(" &&"))[1:] for line in lines]
        return "".join(
            self.run(*PATIENT, *words)
            if "history" in words
            else self.run(*PATIENT, *words, "--yes", code=code)
            for words in commands
        )

    def refuse(self, error, *arguments, code=1):
        before = self.revision
        self.ctl(*arguments, code=code)
        assert error in self.errors
        assert self.revision == before

    @property
    def contents(self):
        pairs = self.client.get(prefix(self.root))
        return {pair.key.removeprefix(self.root): (pair.value, pair.lease) for pair in pairs}

    def revoke(self, name):
        self.client.call(rpcs.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=self.contents[name][1]))


@pytest.fixture
def scene(served, tmp_path, capfd, monkeypatch):  # noqa: F811
    return TransferScene(*served, tmp_path, capfd, monkeypatch)


def lose_response(send):
    send()
    raise LOST


def lose_request(send):
    raise LOST


@pytest.mark.release
@both_commands
def test_odd_keys_and_leases_arrive_and_the_undo_restores_everything(scene, command):
    scene.put({b"a/" + name: value for name, value in odd_pairs().items()})
    scene.put(
        {"b/other": "stays", "a/old": "new", "b/old": "old", "a/same": "1", "b/same": "1", "a/lock": ""}
    )
    scene.put_leased("a/session")
    scene.put_leased("b/lock")
    before = scene.contents
    output = scene.transfer(command, "--overwrite", "--include-locks")
    assert not set(output) & set("\0\r\x1b\x7f\x85\x9b\u2028\u202e")
    sources = {name: content for name, content in before.items() if name.startswith(b"a/")}
    copies = {b"b" + name[1:]: content for name, content in sources.items()}
    assert scene.contents == {b"b/other": (b"stays", 0), **copies, **(sources if command == "cp" else {})}
    revision = scene.revision
    scene.transfer(command)
    assert scene.revision == revision
    for _ in range(2):
        scene.undo(output)
        assert scene.contents == before


def test_one_key_with_a_preview_and_json(scene):
    scene.put(a="1", a2="2")
    arguments = ("mv", f"{scene.prefix}a", f"{scene.prefix}ab")
    scene.refuse("no terminal", *arguments, code=128)
    assert f"create    {scene.prefix}a -> {scene.prefix}ab\n" in scene.ctl(*arguments, "--dry-run")
    assert scene.keys == {"a": "1", "a2": "2"}
    report = json.loads(scene.ctl(*arguments, "-y", "-wjson"))
    assert (report["status"], report["transactions"], len(report["created"])) == ("done", 1, 1)
    assert scene.keys == {"ab": "1", "a2": "2"}
    output = scene.ctl("mv", "-y", "--", f"{scene.prefix}ab", "-dash")
    scene.undo(output)
    scene.undo(report["revert_command"])
    assert scene.keys == {"a": "1", "a2": "2"}


@both_commands
def test_an_overwrite_needs_a_flag(scene, command):
    scene.put({**TEN, "b/7": "theirs"})
    scene.refuse("b/7; pass --overwrite or --skip-existing. Nothing was changed", *scene.arguments(command))
    output = scene.transfer(command, "--skip-existing")
    assert scene.keys == {**(TEN if command == "cp" else {"a/7": "value 7"}), **MOVED, "b/7": "theirs"}
    scene.undo(output)
    assert scene.keys == {**TEN, "b/7": "theirs"}


@pytest.mark.parametrize(
    ("line", "code", "error"),
    [
        ("mv Pa/ Pa/b/ --prefix", 128, "overlap"),
        ("cp Pa/b/ Pa/ --prefix", 128, "overlap"),
        ("mv Pa Pa2 --prefix", 128, "overlap"),
        ("mv Pa/1 Pa/1", 128, "the same"),
        ("mv Pa/ '' --prefix", 128, "is empty"),
        ("mv Pa/1", 128, "two arguments"),
        ("mv Pa/1 Pb --overwrite --skip-existing", 128, "only one of"),
        ("cp Pa/ Pb --prefix", 128, "bNAME; end both with /"),
        ("mv Pa/1 Pb/", 128, "name whole keys"),
        ("cp Pa/1 Pb/", 128, "name whole keys"),
        ("mv Pa/ Pb// --prefix", 128, "contains //"),
        ("mv Pa/ Pb/", 1, "add --prefix"),
        ("mv Pc/ Pb/ --prefix", 1, "no key begins with"),
        ("cp Pc Pa/1", 1, "does not exist"),
        ("mv Ptypo Pa/1 --overwrite", 1, "does not exist"),
        ("mv Ptypo/ Pa/ --prefix", 1, "no key begins with"),
        ("mv Pa/1 Pb --unchanged-since=1", 128, "needs --overwrite"),
        ("mv Pa/1 Pb --overwrite --unchanged-since=999999999", 1, "future revision"),
        ("mv Pa/1 Pb --revert=3,2", 128, "ascending order"),
        ("mv Pa/1 Pb --revert=999999999", 1, "future revision"),
        ("cp Pa/ /registry/pods/default/ --prefix", 1, "belongs to Kubernetes"),
    ],
)
def test_slips_are_refused(scene, line, code, error):
    scene.put({"a/1": ""})
    scene.refuse(error, *shlex.split(line.replace("P", scene.prefix)), "-y", code=code)


def test_keys_of_kubernetes_are_refused(scene):
    pod = json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web", "uid": "1"}})
    scene.put({**TEN, "a/pods/default/web": pod, "saved": pod})
    scene.refuse("a/pods/default/web belongs to Kubernetes", *scene.arguments("mv"))
    scene.refuse("Kubernetes", "cp", f"{scene.prefix}saved", f"{scene.prefix}b/pods/default/web", "-y")
    scene.ctl("cp", f"{scene.prefix}a/1", "/registry/shop/host", "-y")
    scene.client.put("/registry/namespaces/kube-system", "")
    scene.refuse("belongs to Kubernetes", "mv", "/registry/shop/host", f"{scene.prefix}host", "-y")
    scene.client.delete(prefix("/registry/"))


@both_commands
def test_the_preview_names_keys_with_a_lease(scene, command, monkeypatch):
    scene.put({f"a/{number}": "" for number in range(ASKED_KEYS_MAX + 1)})
    scene.put_leased("a/session", "b/1")
    arguments = (*scene.arguments(command)[:-1], "--overwrite", "--include-locks")
    monkeypatch.setattr(steps, "has_terminal", lambda: True)
    monkeypatch.setattr(steps, "read_line", lambda: "no")
    preview = scene.ctl(*arguments, code=1)
    named = [line.removeprefix("lease").split() for line in preview.splitlines() if line.startswith("lease")]
    assert named == [
        [f"{scene.prefix}a/{name}", "->", f"{scene.prefix}b/{name}"] for name in ("1", "session")
    ]
    assert "With a lease: 2 keys" in preview
    for flag in ("--dry-run", "--yes"):
        leased = json.loads(scene.ctl(*arguments, flag, "-wjson"))["with_lease"]
        assert list(map(base64.b64decode, leased)) == [scene.root + b"b/1", scene.root + b"b/session"]


@contextmanager
def holding_by_hand(client, name):
    with client.lease(600) as lease:
        client.put(name, "me", lease=lease)
        yield


@contextmanager
def leading(client, name):
    election = client.election(name, ttl=600)
    election.campaign("me")
    yield
    election.resign()


@pytest.mark.release
@pytest.mark.parametrize(
    "hold",
    [
        lambda client, name: client.lock(name, ttl=600),
        lambda client, name: client.semaphore(name, 1, ttl=600),
        leading,
        holding_by_hand,
    ],
    ids=["lock", "semaphore", "election", "home-made"],
)
def test_a_held_lock_is_neither_moved_nor_copied(scene, hold):
    scene.put(TEN)
    with hold(scene.client, f"{scene.prefix}a/job"):
        for command in ("cp", "mv"):
            scene.refuse("a key with a lease", *scene.arguments(command))
            output = scene.transfer(command, "--skip-leased")
            (line,) = [line for line in output.splitlines() if line.startswith("lock ")]
            _, source, _, destination = line.split()
            assert (scene.client.get(destination).kv, bool(scene.client.get(source).kv)) == (None, True)
            assert MOVED.items() <= scene.keys.items()
            scene.undo(output)
            scene.refuse("with a lease", command, source, f"{scene.prefix}c", "-y")
            scene.refuse("with a lease", command, f"{scene.prefix}a/1", source, "--overwrite", "-y")
    scene.transfer("mv")


@both_commands
def test_a_prefix_that_ends_inside_a_word_is_refused(scene, command):
    scene.put({"app/a": "1", "apple/price": "3"})
    arguments = (command, f"{scene.prefix}app", f"{scene.prefix}old", "--prefix")
    for flag in ("--yes", "--dry-run"):
        scene.refuse("ends inside a word", *arguments, flag)
    scene.undo(scene.ctl(*arguments, "--yes", "--allow-any-prefix"))
    scene.put({"apple/price": None})
    scene.ctl(*arguments, "--yes")
    assert scene.keys == {"old/a": "1"} | ({"app/a": "1"} if command == "cp" else {})


@both_commands
def test_a_flag_includes_a_registration(scene, command):
    lease = scene.client.call(rpcs.LEASE_GRANT, pb.LeaseGrantRequest(TTL=600)).ID
    scene.client.put(f"{scene.prefix}a/{lease:x}", "address", lease=lease)
    scene.refuse("--include-locks", command, f"{scene.prefix}a/{lease:x}", f"{scene.prefix}c", "-y")
    output = scene.transfer(command, "--include-locks")
    assert scene.contents[b"b/%x" % lease] == (b"address", lease)
    scene.undo(output)
    assert scene.keys == {f"a/{lease:x}": "address"}


def test_missing_permissions_are_found_before_any_write(scene):
    scene.put(TEN)
    scene.put_leased("a/z", "foreign")
    enable_auth(scene.client)
    with ExitStack() as stack:
        admin = stack.enter_context(Client(scene.endpoint, user="root", password=PASSWORD, timeout=30))
        stack.callback(admin.auth_disable)
        alice = f"--user=alice:{PASSWORD}"
        before = admin.get(prefix(scene.root)).kvs
        scene.ctl(alice, "find", "a", scene.prefix, code=2)
        assert f'may not read all keys with the prefix "{scene.prefix}"' in scene.errors
        steps = (
            (f'may not read all keys with the prefix "{scene.prefix}b/"', "read", "b/"),
            (f'may not read all keys with the prefix "{scene.prefix}a/"', "read", "a/"),
            (f"may not write {scene.prefix}b/0", "readwrite", "b/"),
            (f"may not write {scene.prefix}a/0", "readwrite", "a/"),
            ("b/z, or another key of the lease", "write", "foreign"),
        )
        for error, permission, folder in steps:
            scene.transfer("mv", alice, "--include-locks", code=1)
            assert error in scene.errors
            assert admin.get(prefix(scene.root)).kvs == before
            admin.role_grant_permission("reader", permission, prefix(scene.prefix + folder))
        assert PASSWORD not in scene.transfer("mv", alice, "--include-locks")
        moved = admin.get(f"{scene.prefix}b/0").kv.mod_revision
        scene.ctl(alice, "rollback", f"{scene.prefix}b/0", f"--revert={moved}", "-y", code=1)
        assert "its only copy" in scene.errors
    assert scene.keys == {**MOVED, "b/z": "leased", "foreign": "leased"}


def test_large_values_fit_the_limits_or_are_refused_first(scene):
    large = {f"a/{number}": "v" * (REQUEST_BYTES * number // 10) for number in range(10)}
    scene.put(large)
    scene.refuse("too large", "mv", f"{scene.prefix}a/", scene.prefix + "b" * 899 + "/", "--prefix", "-y")
    scene.undo(scene.transfer("mv"))
    assert scene.keys == large


def test_the_preview_counts_both_writes_of_a_move(scene):
    scene.put(TEN)
    report = json.loads(scene.transfer("mv", "-wjson"))
    assert report["planned_transactions"] == report["transactions"] == 3


def test_a_move_keeps_the_writes_of_other_clients(scene):
    scene.put(TEN)
    theirs = {"a/1": "changed", "b/3": "taken", "a/new": "added"}
    scene.before_write(lambda: scene.put({**theirs, "a/2": None}))
    output = scene.transfer("mv", code=1)
    assert "has changed 3 keys meanwhile" in scene.errors
    moved = {name: value for name, value in MOVED.items() if name[-1] not in "123"}
    assert scene.keys == {**moved, **theirs, "a/3": "value 3"}
    scene.put({"b/8": "later", "a/9": "later"})
    scene.undo(output, code=1)
    restored = {name: value for name, value in TEN.items() if name[-1] not in "28"}
    assert scene.keys == {**restored, **theirs, "b/8": "later", "a/9": "later", "b/9": "value 9"}


def test_a_new_source_key_makes_a_move_incomplete(scene):
    scene.put(TEN)
    scene.on_write.append(lambda send: (send(), scene.put({"a/new": "", "b/0": "later"}))[0])
    assert "Moved: 10 keys" in scene.transfer("mv", code=1)
    assert "the source still has 1 key" in scene.errors
    assert "not the 10 keys" in scene.transfer("mv")
    assert scene.keys == {**MOVED, "b/new": "", "b/0": "later"}


def test_a_destination_that_came_and_went_loses_no_key(scene):
    scene.put(TEN)
    scene.before_write(lambda: (scene.put({"b/0": "brief"}), scene.put({"b/0": None})))
    scene.transfer("mv")
    assert scene.keys == MOVED


@both_commands
def test_leases_that_end_meanwhile(scene, command):
    scene.put(TEN)
    scene.put_leased("a/0")
    scene.put_leased("a/5")
    scene.put_leased("b/6")
    replaced = scene.contents[b"b/6"][1]
    scene.before_write(lambda: scene.revoke(b"a/0"))
    output = scene.transfer(command, "--overwrite", "--include-locks")
    assert "the lease has ended: 1 key" in output
    scene.revoke(b"b/5")
    scene.client.call(rpcs.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=replaced))
    scene.undo(output)
    assert scene.keys == {name: value for name, value in TEN.items() if name[-1] not in "05"}


def test_an_undo_names_the_remedy_for_a_key_that_an_expired_one_has_replaced(scene):
    scene.put({"b/0": "old"})
    scene.put_leased("a/0")
    output = scene.transfer("mv", "--overwrite", "--include-locks")
    scene.revoke(b"b/0")
    scene.undo(output, code=1)
    scene.follow()
    assert scene.keys == {"b/0": "old"}


@pytest.mark.release
@pytest.mark.parametrize(
    ("command", "later", "expected"),
    [
        ("mv", {"b/0": "later"}, {"a/0": "new", "b/0": "later"}),
        ("mv", {"a/0": "later"}, {"a/0": "later", "b/0": "new"}),
        ("mv", {"a/0": "later", "b/0": "too"}, {"a/0": "later", "b/0": "too"}),
        ("mv", {"b/0": None}, {"a/0": "new"}),
        ("cp", {"b/0": "later"}, {"a/0": "new", "b/0": "later"}),
        ("cp", {"a/0": None, "b/0": "later"}, {"b/0": "later"}),
    ],
)
@pytest.mark.parametrize("replaced", [{}, {"b/0": "old"}], ids=["created", "overwritten"])
def test_the_advice_of_an_undo_only_creates_missing_keys(scene, command, later, expected, replaced):
    scene.put({"a/0": "new", **replaced})
    output = scene.transfer(command, "--overwrite")
    revision = scene.put(later)
    scene.undo(output, code=1)
    assert f"\n{revision} " in scene.follow()
    assert scene.keys == {**replaced, **expected}


def test_the_advice_of_an_undo_keeps_what_was_written_after_it(scene):
    scene.put({"a/0": "moved"})
    output = scene.transfer("mv")
    scene.put({"b/0": "later"})
    scene.undo(output, code=1)
    scene.put({"a/0": "latest"})
    scene.follow(code=1)
    assert scene.keys == {"a/0": "latest", "b/0": "later"}


def test_the_advice_of_an_undo_reaches_all_missing_keys_that_an_argument_can_name(scene, monkeypatch):
    for module in ("tools.transfer.plan", "commands.ctl.transfer.report"):
        monkeypatch.setattr(f"etcdpy.{module}.MISSING_KEYS_MAX", 2)
    names = ("\0", "0", "1", "2")
    scene.put({f"a/{name}": "moved" for name in names})
    output = scene.transfer("mv")
    later = {f"b/{name}": "later" for name in names}
    scene.put({**later, "a/other": "theirs"})
    for has_more in (True, False):
        scene.undo(output, code=1)
        assert ("run the undo again" in scene.errors) == has_more
        scene.follow()
    assert scene.keys == {**later, "a/other": "theirs", "a/0": "moved", "a/1": "moved", "a/2": "moved"}


def test_an_undo_that_meets_a_new_write_advises_after_its_repetition(scene):
    scene.put({"a/0": "moved"})
    output = scene.transfer("mv")
    scene.before_write(lambda: scene.put({"b/0": "later"}))
    scene.undo(output, code=1)
    assert "Run the command again" in scene.errors
    scene.undo(output, code=1)
    scene.follow()
    assert scene.keys == {"a/0": "moved", "b/0": "later"}


def test_a_move_over_a_large_value_is_undone_in_two_steps(scene):
    scene.put({name: name * (REQUEST_BYTES // 5) for name in ("a/0", "b/0", "a/1", "b/1")}, **{"a/2": ""})
    before = scene.keys
    output = scene.transfer("mv", "--overwrite")
    for _ in range(2):
        scene.undo(output, code=1)
        scene.follow()
    scene.undo(output)
    assert scene.keys == before


@both_commands
@pytest.mark.parametrize("theirs", [{"b/0": "theirs"}, {"b/1": "theirs"}, {"b/0": "first"}, {"c": ""}])
def test_an_undo_with_a_wrong_revision_changes_nothing(scene, command, theirs):
    scene.put({"a/0": "first", "b/1": "old"})
    scene.put({"a/0": "second", "a/1": "second"})
    revision = scene.put(theirs)
    scene.refuse("--revert", *scene.arguments(command), f"--revert={revision}")


@both_commands
@pytest.mark.parametrize("fault", [lose_request, lose_response])
def test_a_retry_after_an_unknown_outcome_writes_once(scene, command, fault):
    scene.put(TEN)
    scene.on_write += [fault, lambda send: send(), fault]
    output = scene.transfer(command)
    assert ": 10 keys, in" in output
    assert [pair.version for pair in scene.client.get(prefix(f"{scene.prefix}b/"))] == [1] * 10
    scene.undo(output)
    assert scene.keys == TEN


def test_a_delayed_transaction_overwrites_nothing(scene):
    scene.put(TEN)
    delayed = []
    scene.on_write.append(lambda send: lose_request(delayed.append(send)))
    scene.on_write.append(lambda send: send())
    later = {"a/0": "value 0", "b/0": None, "b/1": None, "b/2": None, "b/3": None}
    scene.before_write(lambda: (scene.put(later), delayed[0]()))
    scene.transfer("mv", code=1)
    assert scene.keys == {"a/0": "value 0", **dict(list(MOVED.items())[4:])}


def test_an_outcome_that_stays_unknown_can_be_undone(scene):
    scene.put(TEN)
    scene.on_write += [lambda send: send(), *[lose_request] * writer.FAILURES_MAX]
    scene.transfer("mv", code=1)
    assert "The outcome is unknown" in scene.errors
    scene.undo(scene.errors)
    assert scene.keys == TEN


@pytest.mark.release
@both_commands
@pytest.mark.parametrize("is_rolled_back", [False, True])
def test_the_advised_history_leads_to_the_undo_of_a_late_transaction(scene, command, is_rolled_back):
    scene.put({"a/0": "only"})
    scene.on_write += [lose_request] * writer.FAILURES_MAX
    scene.transfer(command, code=1)
    advice = scene.errors
    scene.transfer(command)  # writes the same transaction
    scene.errors = advice
    history = scene.follow()
    if is_rolled_back:
        scene.undo(history)
        assert scene.keys["a/0"] == "only"
    else:
        scene.transfer(command, f"--revert={history.splitlines()[1].split()[0]}")
        assert scene.keys == {"a/0": "only"}


@both_commands
def test_an_interrupted_run_can_be_repeated_and_undone(scene, command):
    scene.put(TEN)
    scene.before_write(lambda: scene.handlers[signal.SIGINT](signal.SIGINT, None))
    first = scene.transfer(command, code=5)
    second = scene.transfer(command)
    assert "Undoing covers only this run" in second
    assert scene.keys == {**MOVED, **(TEN if command == "cp" else {})}
    scene.undo(second)
    scene.undo(first)
    assert scene.keys == TEN


@pytest.mark.release
@both_commands
@pytest.mark.parametrize("value", ["theirs", "value 9"])
@pytest.mark.parametrize("earlier_transactions", [0, 1])
def test_an_undo_ignores_a_key_that_the_run_did_not_write(scene, command, value, earlier_transactions):
    scene.put(TEN)
    scene.on_write += [lambda send: send()] * earlier_transactions
    scene.before_write(lambda: scene.put({"b/9": value}))
    output = scene.transfer(command, code=int(command == "mv" or value == "theirs"))
    scene.undo(output)
    assert scene.keys == {**TEN, "b/9": value}


@pytest.mark.release
@both_commands
@pytest.mark.parametrize("selection", [["b/", "--prefix"], ["b/0"]])
def test_the_history_of_a_destination_suggests_no_rollback_that_loses_a_move(scene, command, selection):
    scene.put({"a/0": "only", "a/1": "new", "b/1": "old"})
    scene.transfer(command, "--overwrite")
    history = scene.ctl("history", scene.prefix + selection[0], *selection[1:])
    assert " rollback " in history.splitlines()[-1]
    scene.undo(history, code=1 if command == "mv" else 0)
    if command == "mv":
        assert "its only copy" in scene.errors
        scene.follow()
    assert (scene.keys["a/0"], "b/0" in scene.keys) == ("only", False)


def test_the_undo_of_a_copy_keeps_a_key_whose_source_goes_after_the_preview(scene):
    scene.put({"a/0": "zero", "a/1": "one"})
    output = scene.transfer("cp")
    scene.before_write(lambda: scene.put({"a/0": None}))
    scene.undo(output, code=1)
    assert scene.keys == {"b/0": "zero", "a/1": "one"}


def test_the_undo_of_a_copy_keeps_a_rewritten_key_and_an_only_copy(scene):
    scene.put(TEN)
    scene.before_write(lambda: scene.put({"a/3": "changed", "a/4": None}))
    output = scene.transfer("cp")
    scene.put({"b/1": "other"})
    scene.put({"b/1": "value 1", "a/2": None})
    preview = scene.undo(output, code=1)
    assert f"modified  {scene.prefix}b/1\n" in preview
    assert f"only copy {scene.prefix}b/2\n" in preview
    assert {name for name in scene.keys if name in MOVED} == {"b/1", "b/2", "b/4"}
    scene.put({"b/1": None})
    scene.undo(output, code=1)
    assert "keeps 2 keys whose source is gone" in scene.errors


@both_commands
def test_an_undo_names_a_key_that_was_changed_between_the_transactions(scene, command):
    scene.put(TEN)
    scene.on_write.append(lambda send: (send(), scene.put({"b/0": "later"}))[0])
    assert "modified" in scene.undo(scene.transfer(command), code=1)
    assert {name: value for name, value in scene.keys.items() if name in MOVED} == {"b/0": "later"}


def test_a_span_ends_at_a_foreign_write_and_where_the_watch_ends():
    assert revisions_text({3, 5, 8, 12}, {2, 3, 5, 6, 8}) == "3-5,8,12"


@pytest.mark.parametrize(("watched", "text"), [({9}, "5-9"), ({6, 9}, "7-9"), ({8, 9}, "9"), (set(), "9")])
def test_the_span_of_a_copy_begins_after_its_baseline_and_after_foreign_writes(watched, text):
    assert revisions_text({9}, watched, baseline=4) == text


@pytest.mark.release
@both_commands
@pytest.mark.parametrize("is_interrupted", [False, True])
def test_the_advised_repetition_keeps_a_newer_destination(scene, command, is_interrupted):
    scene.put({**TEN, "b/8": "old", "b/9": "old"})
    if is_interrupted:
        scene.before_write(lambda: scene.handlers[signal.SIGINT](signal.SIGINT, None))
    else:
        scene.before_write(lambda: scene.put({"b/9": "later"}))
    output = scene.transfer(command, "--overwrite", code=5 if is_interrupted else 1)
    advice = scene.errors.splitlines()[-1]
    assert f"continue with:\n{advice}\n" in output
    scene.put({"b/9": "later"})
    scene.undo(advice, code=1)
    assert "keeps 1 key written after revision" in scene.errors
    assert "+later" in scene.follow()
    assert scene.keys == {**(TEN if command == "cp" else {"a/9": "value 9"}), **MOVED, "b/9": "later"}
    preview = scene.transfer(command, "--overwrite", "--dry-run")
    assert f"overwrite {scene.prefix}a/9 -> {scene.prefix}b/9\n" in preview


def test_the_advised_flag_after_a_compaction_keeps_a_newer_destination(scene):
    def compact(send):
        scene.client.compact(scene.put({"b/9": "later"}))
        raise CompactedError("compacted", Code.OUT_OF_RANGE)

    scene.put({**TEN, "b/8": "old"})
    scene.on_write.append(compact)
    scene.transfer("mv", "--overwrite", code=1)
    scene.transfer("mv", "--overwrite", re.search(r"again with (\S+),", scene.errors)[1], code=1)
    assert scene.keys == {**MOVED, "a/9": "value 9", "b/9": "later"}


def test_a_finished_move_can_be_repeated_while_the_history_shows_it(scene, monkeypatch):
    scene.put(TEN)
    scene.transfer("mv")
    scene.put({"b/9": "later"})
    scene.transfer("mv")
    assert "nothing is left to do" in scene.errors
    with monkeypatch.context() as patch:
        patch.setattr(comparison, "EXAMINED_KEYS_MAX", 1)
        scene.refuse("nothing is left to do", *scene.arguments("mv"))
    scene.client.compact(scene.revision)
    scene.refuse("nothing is left to do", *scene.arguments("mv"))


@both_commands
def test_an_undo_after_a_compaction_is_refused(scene, command):
    scene.put(TEN)
    output = scene.transfer(command)
    scene.client.compact(scene.revision)
    before = scene.keys
    scene.undo(output, code=1)
    assert "has been compacted" in scene.errors
    assert scene.keys == before
    if command == "mv":
        scene.follow()
        assert scene.keys == TEN


@pytest.mark.release
@pytest.mark.parametrize("kind", BOTH_KINDS)
def test_a_move_under_writers_kills_and_new_leaders(request, kind, tmp_path, capfd, monkeypatch):
    rounds = sized(1, 6)
    names = [f"{number:05}" for number in range(sized(400, 6000))]
    flags = ("--unsafe-no-fsync", f"--max-txn-ops={OPERATIONS}")
    with MixedCluster(tmp_path, [request.getfixturevalue(kind)] * 3, flags) as cluster:
        endpoints = [member.endpoint for member in cluster.members]
        with Client(endpoints, timeout=30) as client:
            scene = TransferScene(",".join(endpoints), client, tmp_path, capfd, monkeypatch)
            monkeypatch.setattr(writer, "RETRY_SECONDS", RETRY_SECONDS)
            scene.put({f"a/{name}": f"first {name}" for name in names})
            targets = random.Random(1).sample(names, len(names) // 2)

            def write(number):
                """Give a key its only later write, in the source or in the destination."""
                name = targets[number] if number < len(targets) else f"new{number}"
                client.put(f"{scene.prefix}{'ab'[number % 2]}/{name}", f"later {name}")
                return name

            with Writer(write, pause_s=0.02) as others:
                for _ in range(rounds):
                    kill_leader_and_command(scene, cluster, others)
            scene.transfer("mv", "--skip-existing")
            check_history(scene)
            keys = scene.keys
            for name in others.acknowledged.values():
                assert f"later {name}" in (keys.get(f"a/{name}"), keys[f"b/{name}"])
            for name in set(names) - set(targets):
                assert (keys.get(f"a/{name}"), keys[f"b/{name}"]) == (None, f"first {name}")
            assert {f"b/{name}" for name in names} <= set(keys)


def kill_leader_and_command(scene, cluster, others):
    """Start a move and kill the leader. Kill the command once it has gone on under the next leader."""

    def sources():
        request = pb.RangeRequest(key=scene.root + b"a/", range_end=scene.root + b"a/:", count_only=True)
        return scene.client.call(rpcs.RANGE, request).count

    def wait_for_moves():
        goal = max(sources() - 2 * OPERATIONS, 0)
        eventually(lambda: sources() <= goal or process.poll() is not None)

    leader = cluster.leader()
    command = scene.process(*scene.arguments("mv"), "--skip-existing", "--command-timeout=3s")
    log = scene.file.with_name("errors")
    with (
        log.open("w") as errors,
        subprocess.Popen(
            command, stdout=subprocess.DEVNULL, stderr=errors, env=clean_environment()
        ) as process,
    ):
        try:
            wait_for_moves()
            cluster.kill(leader)
            cluster.leader()
            wait_for_moves()
        finally:
            process.kill()
    assert process.returncode != 1 or "another client" in log.read_text(), log.read_text()
    cluster.start_member(leader)
    others.wait_for_progress()


def check_history(scene):
    """Check that each deletion of a source has put its last value into the destination, over no other."""
    last = scene.put(end="")
    events = []
    with scene.client.watch(prefix(scene.root), start_revision=1) as watch:
        for event in watch:
            if event.kv.mod_revision == last:
                break
            events.append(event.kv)
    values = {}
    for _, group in groupby(events, lambda pair: pair.mod_revision):
        writes = {pair.key.removeprefix(scene.root): pair.value for pair in group}
        for name, value in writes.items():
            if not value:
                destination = b"b" + name[1:]
                assert name.startswith(b"a/")
                assert writes[destination] == values[name]
                assert values.get(destination, values[name]) == values[name]
        values |= writes
