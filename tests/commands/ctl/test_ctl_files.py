"""`etcdpyctl dump`, `apply` and `ls`, on etcdpy and on etcd with low limits."""

import base64
import json
import os
import pty
import shlex
import signal
import subprocess
from contextlib import ExitStack, suppress

import pytest

from etcdpy.client import Client
from etcdpy.client.batch_limits import Limits
from etcdpy.client.errors import Code, DeadlineExceeded
from etcdpy.client.keys import prefix
from etcdpy.commands.ctl import listing, scan
from etcdpy.commands.ctl.changes import steps
from etcdpy.commands.ctl.client import CommandClient
from etcdpy.tools.changes import writer
from etcdpy.tools.files import key_file
from etcdpy.tools.history.keys import History
from etcdpy.tools.resuming_watch import RETRY_SECONDS
from tests.commands.ctl import file_scene
from tests.commands.ctl.file_scene import OPERATIONS, REQUEST_BYTES, TWENTY, FileScene
from tests.commands.ctl.odd_keys import odd_pairs
from tests.support.console import PASSWORD, enable_auth
from tests.support.programs import BOTH_KINDS, clean_environment, with_limit
from tests.support.quorum import MixedCluster
from tests.support.terminal import terminal

pytestmark = pytest.mark.land

served = file_scene.served


@pytest.fixture
def scene(served, tmp_path, capfd, monkeypatch):
    return FileScene(*served, tmp_path, capfd, monkeypatch)


@pytest.mark.release
@pytest.mark.parametrize("form", ["simple", "json"])
def test_odd_keys_and_values_survive(scene, form):
    pairs = odd_pairs()
    scene.put(pairs)
    text = scene.ctl("dump", scene.prefix, "-w", form)
    assert scene.ctl("dump", scene.prefix, "-w", form) == text
    scene.file.write_bytes(text.encode())
    scene.clear()
    output = scene.apply("--yes", "--diff")
    assert not set(output) & set("\0\r\x1b\x7f\x85\x9b\u2028\u202e")
    found = scene.client.get(prefix(scene.root))
    assert {pair.key.removeprefix(scene.root): pair.value for pair in found} == pairs
    now = scene.revision
    assert "nothing to do" in scene.apply("--yes", "--prune")
    assert (scene.revision, scene.ctl("dump", scene.prefix, "-w", form)) == (now, text)


def test_hidden_names_of_a_folder_are_listed_and_never_pruned(scene):
    scene.file.mkdir()
    for name in ("a", ".env"):
        (scene.file / name).write_text("new")
    hidden = {".env": "old", ".git/config": "old", "db/.absent": "old"}
    scene.put(hidden, a="old", b="old")
    flags = ("--format=dir", f"--dest-prefix={scene.prefix}", "--prune")
    assert f"skipped   {scene.prefix}.env\n" in scene.apply(*flags, "--dry-run")
    scene.before_write(lambda: scene.put({".late": "theirs"}))
    assert scene.report(*flags, "-y")["skipped"] == [base64.b64encode(scene.root + b".env").decode()]
    assert scene.keys == {**hidden, ".late": "theirs", "a": "new"}


def test_leased_keys_of_an_export_are_neither_written_nor_pruned(scene):
    scene.put(a=b"\xff", empty="")
    scene.put_leased("lock")
    scene.file.write_text(scene.ctl("get", scene.prefix, "--prefix", "-wjson"))
    scene.clear()
    for flag in ("--dry-run", "-y"):
        scene.apply("--format=etcdctl", flag, code=1)
        assert ("--skip-leased" in scene.errors, scene.keys) == (True, {})
    assert "because of a lease in the export: 1 key" in scene.apply("--format=etcdctl", "--skip-leased", "-y")
    scene.apply("--format=etcdctl", f"--dest-prefix={scene.prefix}", "--prune", "-y", code=128)
    assert scene.keys == {"a": "\xff", "empty": ""}
    scene.put({f"copy{scene.prefix}{name}": "old" for name in ("a", "lock", "other")})
    report = scene.report(
        "--format=etcdctl", f"--dest-prefix={scene.prefix}copy", "--prune", "--skip-leased", "-y"
    )
    assert report["keys"]["deleted"] == [f"copy{scene.prefix}other"]


@pytest.mark.parametrize(
    ("fields", "code"),
    [({"flags": 42}, 1), ({"namespace": "a"}, 1), ({"flags": 0, "partition": "default"}, 0)],
)
def test_the_loss_of_consuls_metadata_has_to_be_asked_for(scene, fields, code):
    scene.file.write_text(json.dumps([{"key": f"{scene.prefix}a", "value": "Yg==", **fields}]))
    for flag in ("--dry-run", "-y"):
        scene.apply("--format=consul", flag, code=code)
    assert scene.keys == ({} if code else {"a": "b"})
    scene.apply("--format=consul", "--discard-consul-metadata", "-y")
    assert scene.keys == {"a": "b"}


def test_dump_at_a_revision_without_leased_keys(scene):
    then = scene.put({b"\xff": "v", "": "self"}, b="1", a="x\ny\n")
    scene.put(b="2")
    scene.put_leased("lock")
    entries = '  "": self\n  a: |\n    x\n    y\n  b: "1"\n'
    mark = "# etcdpyctl dump; keep the last line, which shows that the file is complete"
    text = f"{mark}\nprefix: {scene.prefix}\nkeys:\n{entries}base64_keys:\n  /w==: v\n# end of dump\n"
    assert (scene.ctl("dump", scene.prefix, f"--rev={then}"), scene.errors) == (text, "")
    assert scene.ctl("dump", scene.prefix, "-wyaml") == text.replace('"1"', '"2"')
    assert scene.errors == "Left out, because of a lease: 1 key.\n"
    assert json.loads(scene.ctl("dump", "", "-wjson"))["keys"][f"{scene.prefix}b"] == "2"
    scene.ctl("dump", scene.prefix[:-1])
    assert "does not end with /" in scene.errors
    assert scene.ctl("dump", scene.prefix, f"--rev={then + 99}", code=1) == ""
    assert "future revision" in scene.errors


def test_dump_writes_a_private_file(scene, tmp_path):
    scene.put(city="Z\xfcrich")
    (tmp_path / "a.yaml").write_text("old")
    for name, form in (("a.yaml", "yaml"), ("a.json", "json")):
        path = tmp_path / name
        assert scene.ctl("dump", scene.prefix, "-o", str(path)) == ""
        assert path.read_bytes() == scene.ctl("dump", scene.prefix, "-w", form).encode()
        assert path.stat().st_mode & 0o777 == 0o600
        scene.ctl("apply", str(path), "--check", "--prune")
    saved = path.read_bytes()
    scene.ctl("dump", scene.prefix, f"--output={path}", f"--rev={scene.revision + 9}", code=1)
    for flags in ((f"--output={path}", "-wyaml"), (f"--output={tmp_path}",), ("--output=",)):
        scene.ctl("dump", scene.prefix, *flags, code=128)
    scene.ctl("dump", scene.prefix, f"--output={tmp_path}/missing/a.yaml", code=1)
    assert "cannot write" in scene.errors
    assert (path.read_bytes(), sorted(os.listdir(tmp_path))) == (saved, ["a.json", "a.yaml"])


def test_a_compaction_during_a_dump(scene, monkeypatch):
    scene.put(TWENTY)
    pairs, compactions = History.pairs, [1]

    def compact_while_reading(history, revision):
        for number, pair in enumerate(pairs(history, revision)):
            if number == 2 and compactions:
                scene.client.compact(scene.put(k00=f"left {compactions.pop()}"))
            yield pair

    monkeypatch.setattr(History, "pairs", compact_while_reading)
    monkeypatch.setattr(scan, "MEMORY_BYTES_MAX", 10)
    assert json.loads(scene.ctl("dump", scene.prefix, "-wjson"))["keys"] == TWENTY | {"k00": "left 1"}
    compactions += range(scan.ATTEMPTS_MAX)
    assert scene.ctl("dump", scene.prefix, code=1) == ""
    assert "has compacted the revision" in scene.errors
    compactions.append(1)
    assert scene.ctl("dump", scene.prefix, f"--rev={scene.revision}", code=1) == ""
    assert f"the oldest available revision is {scene.revision}" in scene.errors


def test_a_dump_without_temporary_space(scene, monkeypatch):
    scene.put(TWENTY)
    monkeypatch.setattr(scan, "MEMORY_BYTES_MAX", 10)
    with monkeypatch.context() as patch:
        patch.setattr("tempfile.tempdir", str(scene.file))
        assert scene.ctl("dump", scene.prefix, code=1) == ""
    assert "set TMPDIR" in scene.errors


@pytest.mark.release
@pytest.mark.parametrize("unbuffered", ["", "1"])
def test_a_dump_that_is_cut_short_fails(scene, unbuffered):
    scene.put(large="v" * 10_000)
    limited = (*with_limit("RLIMIT_FSIZE", 4096), *scene.process("dump", scene.prefix))
    # The limit would also cut a bytecode file short.
    environment = clean_environment(PYTHONUNBUFFERED=unbuffered, PYTHONDONTWRITEBYTECODE="1")
    with scene.file.open("wb") as file:
        done = subprocess.run(limited, stdout=file, stderr=subprocess.PIPE, env=environment, check=False)
    assert done.returncode == 1
    assert b"write /dev/stdout: file too large" in done.stderr


def test_preview_check_result_and_undo(scene):
    scene.client.put(scene.root[:-1] + b"0", "outside")
    now, root = scene.put(changed="red", same="1", extra="x"), scene.prefix
    before = scene.keys
    scene.save(changed="blue", same="1", new="n")
    preview = (
        f"1 key to delete.\ndelete    {root}extra\n    -x\ncreate    {root}new\n    +n\n"
        f"change    {root}changed\n    -red\n    +blue\n"
        f"Endpoints: {scene.endpoint}\nUnder {root}: 1 to create, 1 to change, 1 to delete.\nEqual: 1 key.\n"
    )
    assert (scene.apply("--prune", "--diff", "--check", "--yes", code=6), scene.errors) == (preview, "")
    assert scene.apply("--prune", "--diff", "--dry-run", "--yes").startswith(preview)
    scene.apply(code=128)
    assert "no terminal" in scene.errors
    report = scene.report("--check", "--diff", code=6)
    assert (report["status"], report["keys"]) == ("different", {"create": ["new"], "change": ["changed"]})
    assert [one["lines"] for one in report["diffs"]] == [["+n"], ["-red", "+blue"]]
    assert scene.revision == now

    undo = scene.apply("--prune", "--yes", "--atomic").splitlines()[-1]
    assert undo.endswith(f" rollback {root} --prefix --revert={now + 1}")
    assert scene.keys == {"changed": "blue", "same": "1", "new": "n"}
    assert scene.client.get(scene.root + b"same").kvs[0].version == 1
    assert scene.client.get(scene.root[:-1] + b"0").value == b"outside"
    assert scene.report("--check", "--prune")["status"] == "same"
    scene.put(same="later")
    scene.run(*shlex.split(undo)[1:], "--yes")
    assert scene.keys == before | {"same": "later"}


def test_the_undo_command_and_writes_of_others(scene):
    scene.save(TWENTY)
    scene.before_write(lambda: scene.put(earlier="theirs"))
    report = scene.report("--yes")
    assert (report["transactions"], report["notes"]) == (3, [])
    scene.run(*shlex.split(report["revert_command"])[1:], "--yes")
    assert scene.keys == {"earlier": "theirs"}


@pytest.mark.parametrize("names", [["a\0b"], ["a\0b/c", "a\0b/d"]], ids=["key", "folder"])
def test_the_undo_command_has_no_byte_that_a_shell_drops(scene, names):
    scene.put(a="other")
    scene.save(dict.fromkeys(names, "new"))
    report = scene.report("--yes")
    assert f" rollback {scene.prefix}a --prefix " in report["revert_command"]
    scene.run(*shlex.split(report["revert_command"])[1:], "--yes")
    assert scene.keys == {"a": "other"}


def test_copy_and_seed(scene):
    scene.put({"a": "source", "copy/a": "theirs", "copy/old": "x"})
    scene.save(a="1", b="2")
    destination = f"--dest-prefix={scene.prefix}copy/"
    assert scene.report(destination, "--create-only", "-y")["keys"] == {
        "created": ["copy/b"],
        "kept": ["copy/a"],
    }
    scene.apply(destination, "--create-only", "--check")
    scene.apply(destination, "--prune", "-y")
    assert scene.keys == {"a": "source", "copy/a": "1", "copy/b": "2"}
    scene.apply(destination[:-1], "--dry-run", code=128)
    assert f"becomes {scene.prefix}copya" in scene.errors

    scene.file.write_text(f"prefix: ''\nkeys:\n  {scene.prefix}a: whole\n  zz{scene.prefix}: far\n")
    scene.apply("-y")
    assert (scene.keys["a"], scene.client.get(b"zz" + scene.root).value) == ("whole", b"far")


def test_a_seed_that_another_client_overtakes_is_in_force(scene):
    scene.save(a="default", b="default")
    scene.before_write(lambda: scene.put(a="theirs"))
    assert scene.report("--create-only", "-y")["keys"] == {"created": ["b"], "kept": ["a"]}
    assert scene.keys == {"a": "theirs", "b": "default"}


def test_keys_with_leases_are_counted_and_left_alone(scene):
    scene.put_leased("listed", "unlisted")
    scene.save(plain="new")
    scene.before_write(lambda: scene.put_leased("late"))
    assert scene.report("--prune", "-y")["keys"] == {"created": ["plain"], "leased": ["listed", "unlisted"]}
    assert "because of a lease: 3 keys" in scene.apply("--prune", "--check")
    assert scene.keys == {"plain": "new"} | dict.fromkeys(("listed", "unlisted", "late"), "leased")


@pytest.mark.parametrize("moment", ["question", "transaction"])
def test_concurrent_writes_are_never_overwritten(scene, moment, monkeypatch):
    scene.put(dict.fromkeys(("put", "removed", "pruned", "leased"), "old"), equal="new", mended="new")
    scene.save(
        dict.fromkeys(("put", "removed", "leased", "created", "flashed", "equal", "mended", "plain"), "new")
    )
    theirs = dict.fromkeys(("put", "pruned", "created", "equal", "stray"), "theirs")

    def change():
        scene.put(theirs, removed=None, flashed="theirs", mended="theirs")
        scene.put(flashed=None, mended="new")
        scene.put_leased("leased")

    monkeypatch.setattr(
        steps, "ask", lambda _: change() if moment == "question" else scene.before_write(change)
    )
    report = scene.report("--prune", code=1)
    assert scene.keys == theirs | {"leased": "leased", "plain": "new", "mended": "new"}
    assert sorted(report["keys"]["modified"]) == sorted([*theirs, "removed", "flashed", "leased"])
    assert (report["status"], "not in force" in scene.errors) == ("incomplete", True)


def test_atomic_writes_all_or_nothing(scene, monkeypatch):
    scene.save(TWENTY)
    scene.apply("--atomic", "-y", code=1)
    assert "these changes need 3" in scene.errors
    with monkeypatch.context() as patch:  # as if the member that was probed had higher limits
        patch.setattr(steps, "find_limits", lambda *_: Limits(100, 1 << 20))
        scene.apply("--atomic", "-y", code=1)
    assert "forbids splitting" in scene.errors
    scene.save(a="new", b="new")
    scene.before_write(lambda: scene.put(b="theirs"))
    assert scene.report("--atomic", "-y", code=1)["keys"] == {"create": ["a"], "modified": ["b"]}
    assert scene.keys == {"b": "theirs"}


@pytest.mark.parametrize("name", ["z", "z" * 6000], ids=["short key", "long key"])
def test_a_value_above_the_limit_is_found_before_the_first_write(scene, name):
    """Just below and above the limit, the probe must agree with the real transaction."""
    most, codes = REQUEST_BYTES - 2 * len(scene.prefix + name), []
    for size in (most - 60, most - 25, 3 << 20):
        scene.save({"a": "new", name: "v" * size})
        scene.clear()
        codes.append(1 if size > most - 60 else 0)
        scene.apply("-y", code=codes[-1])
        assert len(scene.keys) == (0 if codes[-1] else 2)
    assert "z is too large for a request, with a value of 3,145,728 bytes" in scene.errors


@pytest.mark.parametrize("cause", ["signal", "lost responses"])
def test_an_interrupted_run_converges(scene, cause):
    scene.save(TWENTY)

    def lose(send):
        raise DeadlineExceeded("Deadline Exceeded", Code.DEADLINE_EXCEEDED, maybe_applied=True)

    if cause == "signal":
        scene.before_write(lambda: scene.handlers[signal.SIGINT](signal.SIGINT, None))
    else:
        scene.on_write = [lambda send: lose(send()), *[lose] * writer.FAILURES_MAX]
    report = scene.report("-y", code=5 if cause == "signal" else 1)
    assert (len(scene.keys), report["transactions"]) == (OPERATIONS, 1)
    assert (report["outcome"], bool(report["revert_command"])) == (
        ("changed", True) if cause == "signal" else ("unknown", False)
    )
    assert "Run the command again" in scene.errors
    scene.apply("-y")
    assert [pair.version for pair in scene.client.get(prefix(scene.root))] == [1] * len(TWENTY)


@pytest.mark.release
def test_permissions(scene):
    root, alice = scene.root, f"--user=alice:{PASSWORD}"
    scene.save({f"own/{name}": value for name, value in TWENTY.items()})
    enable_auth(scene.client)
    with ExitStack() as stack:
        admin = stack.enter_context(Client(scene.endpoint, user="root", password=PASSWORD, timeout=30))
        stack.callback(admin.auth_disable)
        admin.role_grant_permission("reader", "read", prefix(root + b"own/"))
        scene.apply(alice, "--check", code=6)
        for command in ("dump", "ls"):
            assert scene.ctl(alice, command, scene.prefix, code=1) == ""
            assert "permission denied" in scene.errors
        scene.apply(alice, "--prune", "-y", code=1)
        assert f'may not read all keys with the prefix "{scene.prefix}"' in scene.errors
        admin.role_grant_permission("reader", "write", prefix(root + b"own/k0"))
        scene.apply(alice, "-y", code=1)
        assert "own/k10. Nothing was changed" in scene.errors
        assert admin.get(prefix(root)).kvs == []
        admin.role_grant_permission("reader", "write", prefix(root + b"own/k1"))
        assert PASSWORD not in scene.apply(alice, "-y")
        admin.role_grant_permission("reader", "readwrite", root + b"single")
        scene.save(single="v" * REQUEST_BYTES)
        scene.apply(alice, "--dry-run", code=1)
        assert "single is too large" in scene.errors
        scene.save(single="v")
        assert scene.report(alice, "-y")["keys"] == {"created": ["single"]}
        asked = scene.process("--user=alice", "dump", f"{scene.prefix}own/")
        done = subprocess.run(
            asked, input=PASSWORD.encode(), capture_output=True, env=clean_environment(), check=True
        )
    assert key_file.parse_key_file(done.stdout).values == {name.encode(): b"new" for name in TWENTY}


@pytest.mark.release
@pytest.mark.parametrize(
    ("text", "line", "code", "error"),
    [
        ("prefix: /a/\nkeys:\n  a: b\n  c: 'd", "FILE -y", 3, "keys: line 4: "),
        ("", "FILE --prune -y", 3, "the file is empty"),
        ("prefix: /a/\nkeys:\n", "FILE --prune -y", 3, "has no keys"),
        ("prefix: ''\nkeys: {a: b}", "FILE --prune -y", 128, "--prune needs a prefix"),
        ("prefix: /a/\nkeys: {a: b}", "FILE --prune --dest-prefix= -y", 128, "--prune needs a prefix"),
        ("prefix: /a/\nkeys: {'': b}", "FILE --dest-prefix= -y", 3, "line 2: the name and the prefix"),
        ("keys: {a: b}", "FILE -y", 3, "the field prefix is missing"),
        ("", "FILE --prune --create-only", 128, "at the same time"),
        ("", "FILE/missing", 1, "cannot read"),
        ("", "", 128, "needs one argument"),
        ("", "-", 128, "pass --yes, --dry-run or --check"),
        ("", "- --yes --user=alice", 128, "cannot ask for a password"),
    ],
)
def test_invalid_input_needs_no_connection(text, line, code, error, tmp_path, capfd, monkeypatch):
    monkeypatch.setattr(steps, "open_quiet_client", None)
    scene = FileScene("", None, tmp_path, capfd, monkeypatch)
    scene.file.write_text(text)
    assert (
        scene.run("apply", *(word.replace("FILE", str(scene.file)) for word in line.split()), code=code) == ""
    )
    assert error in scene.errors


@pytest.mark.release
def test_pipes(scene, monkeypatch):
    scene.put({f"from/{number}": "v" * 15_000 for number in range(20)})
    source, copy = scene.process("dump", f"{scene.prefix}from/"), f"--dest-prefix={scene.prefix}to/"
    piped = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "env": clean_environment()}
    with subprocess.Popen(source, **piped) as dumping:
        subprocess.run(scene.process("apply", "-", copy, "-y"), stdin=dumping.stdout, check=True, **piped)
    assert len(scene.keys) == 40
    with subprocess.Popen(source, **piped) as dumping:
        dumping.stdout.close()
        assert (dumping.stderr.read(), dumping.wait()) == (b"", -signal.SIGPIPE)
    monkeypatch.setattr("etcdpy.tools.files.source.FILE_BYTES_MAX", 1 << 20)
    scene.ctl("apply", "/dev/zero", code=3)
    assert "too large" in scene.errors


@pytest.mark.release
def test_on_a_terminal(scene):
    def run(*arguments, typed=b""):
        ours, theirs = pty.openpty()
        streams, shown = dict.fromkeys(("stdin", "stdout", "stderr"), theirs), b""
        with (
            subprocess.Popen(scene.process(*arguments), env=clean_environment(), **streams),
            open(ours, "rb", 0),
        ):
            os.close(theirs)
            os.write(ours, typed)
            with suppress(OSError):  # Linux reports the end of a terminal's output as an error
                while part := os.read(ours, 4096):
                    shown += part
        return shown.decode()

    scene.save({"\x9b2J": "\x1b[2J"})
    shown = run("apply", str(scene.file), "--diff", typed=b"y\n")
    assert all(text in shown for text in ("[y/N]", "To undo"))
    dumped = run("dump", scene.prefix, "-wjson")
    assert json.loads(dumped)["prefix"] == scene.prefix
    assert not set(shown + dumped) & {"\x1b", "\x9b"}
    scene.save(other="value")
    with terminal() as (_, received):
        scene.apply("--yes")
        scene.ctl("dump", scene.prefix)
    assert all(
        text in received for text in (b"Reading the file", b"Comparing", b"Writing 100%", b"2 keys read")
    )


def test_ls_shows_one_level(scene, monkeypatch):
    scene.put(
        dict.fromkeys(
            ("", "a", "a/", "a/b/c", "a/d", "a0", "/x", "\x1b\n", b"\xff/1", b"\xff/2", b"\xff\xff"), "v"
        )
    )
    names = ("", "\\x1b\\x0a", "/", "a", "a/", "a0", "\\xff/", "\\xff\\xff")
    for page_keys in (1, 2, 3, 100):
        monkeypatch.setattr(listing, "PAGE_KEYS_MIN", page_keys)
        monkeypatch.setattr(listing, "PAGE_KEYS_MAX", page_keys)
        assert scene.ctl("ls", scene.prefix).splitlines() == [scene.prefix + name for name in names]
    found = json.loads(scene.ctl("ls", f"{scene.prefix}a/", "-wjson"))
    assert [scene._name(base64.b64decode(key)) for key in found["folders"]] == ["a/b/"]
    assert [scene._name(base64.b64decode(key)) for key in found["keys"]] == ["a/", "a/d"]
    assert "/" in scene.ctl("ls").splitlines()
    assert scene.ctl("ls", f"{scene.prefix}missing/") == ""


def test_ls_skips_the_contents_of_folders_and_reads_one_revision(scene, monkeypatch):
    scene.put({f"{folder}/{number}": "v" for folder in "abc" for number in range(20)})
    monkeypatch.setattr(listing, "PAGE_KEYS_MIN", 2)
    requests, call = [], CommandClient.call

    def count(client, rpc, request):
        requests.append(request.keys_only)
        response = call(client, rpc, request)
        scene.put(late="v")
        return response

    monkeypatch.setattr(CommandClient, "call", count)
    assert scene.ctl("ls", scene.prefix).split() == [f"{scene.prefix}{folder}/" for folder in "abc"]
    assert requests == [True] * 4


@pytest.mark.release
@pytest.mark.parametrize("kind", BOTH_KINDS)
def test_the_command_and_then_the_leader_are_killed(request, kind, tmp_path, capfd, monkeypatch):
    kinds, pairs = [request.getfixturevalue(kind)] * 3, {f"k{number:04}": "new" for number in range(4000)}
    with MixedCluster(tmp_path, kinds, ("--unsafe-no-fsync", f"--max-txn-ops={OPERATIONS}")) as cluster:
        leader, followers = cluster.leader(), cluster.followers()
        with Client(followers[0].endpoint, timeout=30) as client:
            endpoints = ",".join(member.endpoint for member in (leader, *followers))
            scene = FileScene(endpoints, client, tmp_path, capfd, monkeypatch)
            monkeypatch.setattr(writer, "RETRY_SECONDS", RETRY_SECONDS)
            scene.save(pairs)
            arguments = scene.process("apply", str(scene.file), "-y")
            with (
                client.watch(scene.root + b"k0100") as watch,
                subprocess.Popen(arguments, stdout=subprocess.DEVNULL, env=clean_environment()) as first_run,
            ):
                next(iter(watch))
                first_run.kill()
            scene.before_write(lambda: cluster.kill(leader))
            scene.apply("-y", "--command-timeout=5s")
            assert [pair.version for pair in client.get(prefix(scene.root))] == [1] * len(pairs)
