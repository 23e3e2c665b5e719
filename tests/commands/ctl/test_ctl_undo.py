"""`rollback --revert`, the printed undo commands and the guards of `apply`, on etcdpy and on etcd."""

import json
import shlex
import signal
from contextlib import closing

import pytest

from etcdpy.client import Client, op, rpcs
from etcdpy.client.errors import Code, DeadlineExceeded, NoSpace
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.tools.changes import writer
from etcdpy.tools.changes.plan import KeyState, Plan
from etcdpy.tools.history.past_events import PastEvents
from etcdpy.tools.rollback.merge import merge
from tests.commands.ctl.file_scene import LOW, TWENTY
from tests.commands.ctl.undoing import UndoScene
from tests.operations.backup.histories import history, history_text
from tests.operations.backup.rolling_back import PATIENT
from tests.support.programs import BOTH_KINDS
from tests.support.server import Server

pytestmark = pytest.mark.land


QUOTA_BYTES = 16 << 20


@pytest.fixture(scope="module", params=BOTH_KINDS)
def served(request, tmp_path_factory):
    kind, directory = request.getfixturevalue(request.param), tmp_path_factory.mktemp("undo")
    flags = (*LOW, f"--quota-backend-bytes={QUOTA_BYTES}")
    with Server(kind, directory, flags) as server, Client(server.endpoint, timeout=30) as client:
        yield server.endpoint, client


@pytest.fixture
def scene(served, tmp_path, capfd, monkeypatch):
    return UndoScene(*served, tmp_path, capfd, monkeypatch)


def test_every_combination_of_before_after_and_now(scene):
    """A key's name has its three states: absent, empty, a value, or leased."""
    names = [f"{before}{after}{now}" for before in "-eaL" for after in "-eaL" for now in "-eaL"]
    lease, revisions = scene.client.call(rpcs.LEASE_GRANT, pb.LeaseGrantRequest(TTL=600)).ID, []
    values = {"e": "", "a": "a", "L": "a"}
    for moment in range(3):
        scene.clear()
        for name in names:
            if (state := name[moment]) != "-":
                scene.client.put(scene.prefix + name, values[state], lease=lease if state == "L" else 0)
        revisions.append(scene.revision)
    span = f"{revisions[0] + 1}-{revisions[1]}"
    for flag, kind in (("--skip-leased", "modified"), ("--skip-modified", "leased")):
        refused = scene.decode(scene.revert(span, flag, "-y", "-wjson", code=1))
        assert (refused["status"], [problem["kind"] for problem in refused["problems"]]) == (
            "refused",
            [kind],
        )
        assert scene.revision == revisions[2]
    report = scene.decode(scene.revert(span, "--skip-leased", "--skip-modified", "-y", "-wjson"))
    assert "--skip-leased --skip-modified" in report["command"]
    states = {name: name[0 if name[1] == name[2] and "L" not in name else 2] for name in names}
    assert scene.keys == {name: values[state] for name, state in states.items() if state != "-"}
    assert set(report["keys"]["modified"]) == {name for name in names if set(name) == set("-ea")}
    assert set(report["keys"]["leased"]) == {
        name for name in names if "L" in name and name[0] not in name[1:]
    }


def test_two_deployments_are_undone_newest_first_and_the_undo_too(scene):
    scene.put(host="db1", password="for-db1")
    first, second = scene.deploy(host="db2", password="wrong"), scene.deploy(host="db2", password="for-db2")
    scene.paste(second)
    report = scene.paste(first)
    assert scene.keys == {"host": "db1", "password": "for-db1"}
    assert scene.paste(first)["outcome"] == "unchanged"
    scene.paste(report["revert_command"])
    assert scene.keys == {"host": "db2", "password": "wrong"}


def test_the_preview_of_a_revert_with_a_conflict(scene):
    first, root = scene.put(a="1", b="1", gone="1") + 1, scene.prefix
    last = scene.put(a="2", b="2", gone=None, new="2")
    now = scene.put(b="theirs")
    assert scene.revert(f"{first}-{last}", "--dry-run", "--diff", code=1).startswith(
        f"create    {root}gone\n    +1\nchange    {root}a\n    -2\n    +1\ndelete    {root}new\n    -2\n"
        f"modified  {root}b\nEndpoints: {scene.endpoint}\nReverting revisions {first} to {last}: "
    )
    assert scene.decode(scene.revert(first + 1, "-wjson", code=1))["status"] == "incomplete"
    assert "1 key cannot be reverted" in scene.errors
    assert scene.json(last, "--dry-run", "--diff")["diffs"][0]["lines"] == ["-theirs", "+2"]
    scene.revert(f"{first}-{now + 1}", "-y", code=1)
    assert ("future revision" in scene.errors, scene.revision) == (True, now)


def test_a_write_during_a_revert_is_a_conflict(scene):
    output = scene.deploy(a="1", b="1")
    scene.before_write(lambda: scene.put(a="theirs"))
    assert scene.paste(output, code=1)["keys"] == {"deleted": ["b"], "modified": ["a"]}


def test_an_interrupted_revert_resumes(scene):
    output = scene.deploy(TWENTY)
    scene.before_write(lambda: scene.handlers[signal.SIGTERM](signal.SIGTERM, None))
    first = scene.paste(output, code=5)
    second = scene.paste(first["command"])
    assert (first["notes"], second["keys"]) == ([], {"deleted": list(TWENTY)})
    assert second["notes"] == ["Undoing covers only this run, and not the 8 keys already put back before it."]


def test_the_undo_leaves_the_writes_between_its_transactions(scene):
    scene.put(changed="1", deleted="1")
    scene.save(TWENTY)
    scene.before_write(lambda: None)
    scene.before_write(lambda: scene.put(new="theirs", changed="theirs", deleted=None))
    scene.before_write(lambda: scene.put(newer="theirs"))
    output = scene.apply("-y")
    assert output.splitlines()[-1].count(",") == 2
    assert scene.paste(output)["keys"] == {"deleted": list(TWENTY)}
    assert scene.keys == {"new": "theirs", "newer": "theirs", "changed": "theirs"}
    scene.client.compact(scene.revision)
    scene.revert(output.split("--revert=")[-1].strip(), "-y", code=1)
    assert "each span between the commas alone" in scene.errors


def test_several_spans_are_reverted_key_by_key(scene):
    start = scene.put(before="0", after="0", between="0", gone="0", twice="0")
    scene.put(after="own", between="own", twice="own", gone=None)
    scene.put(before="theirs", after="theirs", between="theirs", brief="theirs")
    scene.put(before="own", between="own again", twice="own again", brief=None)
    report = scene.decode(
        scene.revert(f"{start + 1}-{start + 4},{start + 9}-{start + 12}", "-y", "-wjson", "--skip-modified")
    )
    assert report["keys"]["modified"] == ["after", "between"]
    assert scene.keys == {
        "before": "theirs",
        "after": "theirs",
        "brief": "theirs",
        "between": "own again",
        "gone": "0",
        "twice": "0",
    }


@pytest.mark.release
@pytest.mark.parametrize("flag", ["--revert={moved}", "--to-rev={before}"])
@pytest.mark.parametrize("replaced", [None, "old"])
def test_the_only_copy_of_a_moved_value_stays(scene, flag, replaced):
    before = scene.put({"a/k": "only", "b/k": replaced})
    scene.ctl("mv", f"{scene.prefix}a/", f"{scene.prefix}b/", "--prefix", "--overwrite", "-y")
    command = ("rollback", f"{scene.prefix}b/", "--prefix", flag.format(before=before, moved=before + 1))
    for confirmation in ("--dry-run", "--yes"):
        scene.ctl(*command, confirmation, code=1)
        assert ("its only copy" in scene.errors, scene.keys) == (True, {"b/k": "only"})
    advice = scene.errors
    scene.ctl(*command, "--discard-moved", "--dry-run")
    scene.put({"a/k": "only"})
    scene.ctl(*command, "--dry-run")
    scene.put({"a/k": None})
    scene.run(*shlex.split(advice.splitlines()[-1])[1:], "--yes")
    assert scene.keys == {"a/k": "only"} | ({"b/k": replaced} if replaced else {})


def test_a_move_within_the_prefix_is_reverted_unless_its_source_is_taken(scene):
    moved = scene.put(a="only") + 1
    scene.ctl("mv", f"{scene.prefix}a", f"{scene.prefix}b", "-y")
    scene.revert(moved, "--dry-run")
    scene.put(a="theirs")
    scene.revert(moved, "-y", code=1)
    assert scene.keys == {"a": "theirs", "b": "only"}


def test_a_deletion_of_another_value_is_no_move(scene):
    revision = scene.put(a="1") + 1
    scene.client.txn([], [op.delete(f"{scene.prefix}a"), op.put(f"{scene.prefix}b", "2")])
    scene.ctl("rollback", f"{scene.prefix}b", f"--revert={revision}", "-y")
    assert scene.keys == {}


def test_a_prefix_that_ends_inside_a_word_deletes_nothing(scene):
    then = scene.put({"app/a": "1"})
    scene.put({"app/a": "2", "apple/price": "3"})
    command = ("rollback", f"{scene.prefix}app", "--prefix", f"--to-rev={then}")
    scene.ctl(*command, "-y", code=1)
    assert ("ends inside a word" in scene.errors, len(scene.keys)) == (True, 2)
    undo = scene.paste(scene.ctl(*command, "--allow-any-prefix", "--dry-run"))["revert_command"]
    assert scene.keys == {"app/a": "1"}
    scene.paste(scene.paste(undo)["revert_command"])
    assert scene.keys == {"app/a": "1"}


def test_a_leased_key_fails_the_rollback_only_if_it_differs(scene):
    scene.put_leased("session")
    then = scene.put(a="1")
    scene.put(a="2")
    assert scene.json(then, "--dry-run")["keys"] == {"change": ["a"]}
    scene.put(session=None)
    for flag in ("--dry-run", "--yes"):
        assert scene.json(then, flag, code=1)["keys"]["leased"] == ["session"]
    assert ("because of a lease" in scene.errors, scene.keys) == (True, {"a": "2"})
    scene.json(then, "--yes", "--skip-leased")
    assert scene.keys == {"a": "1"}


def test_the_merge_reads_its_states_as_streams():
    def state(value):
        for number in range(100):
            assert number - plan.count(KeyState.PENDING) <= 2
            yield KeyValue(key=b"%03d" % number, value=value)

    with closing(Plan()) as plan:
        merge(plan, state(b"old"), state(b"new"), state(b"new"))
        assert plan.count(KeyState.PENDING) == 100


def test_printed_commands_name_the_cluster_of_the_variable(scene, monkeypatch):
    scene.save(a="1", b="1")
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", scene.endpoint)
    report = json.loads(scene.run(*PATIENT, "apply", str(scene.file), "-y", "-wjson"))
    assert "--yes" not in report["revert_command"]
    listed = scene.run(*PATIENT, "history", scene.prefix, "--prefix")
    assert listed.endswith(f"  {report['revert_command']}\n")
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", f"unix://{scene.file}")
    assert (scene.paste(listed)["endpoints"], scene.keys) == ([scene.endpoint], {})


def test_a_pasted_preview_goes_to_its_own_cluster(scene, monkeypatch):
    then = scene.put(a="1")
    scene.put(a="2")
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", scene.endpoint)
    preview = scene.run(*PATIENT, "rollback", scene.prefix, "--prefix", f"--to-rev={then}", "--dry-run")
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", f"unix://{scene.file}")
    assert (scene.paste(preview)["endpoints"], scene.keys) == ([scene.endpoint], {"a": "1"})


def test_a_pasted_command_does_not_follow_the_srv_records_of_the_shell(scene, monkeypatch):
    then = scene.put(a="1")
    scene.put(a="2")
    monkeypatch.setenv("ETCDCTL_DISCOVERY_SRV", "production.test")
    monkeypatch.setattr(
        "etcdpy.commands.ctl.client.find_urls",
        lambda *_: (f"http://{scene.endpoint.removeprefix('http://')}",),
    )
    scene.run(
        f"--endpoints=unix://{scene.file}", "rollback", f"{scene.prefix}a", f"--to-rev={then}", "-y", code=128
    )
    assert scene.keys == {"a": "2"}


def test_a_transaction_that_may_still_commit_has_no_undo_command(scene):
    first = scene.revision + 1

    def delay(_send):
        raise DeadlineExceeded("Deadline Exceeded", Code.DEADLINE_EXCEEDED, maybe_applied=True)

    scene.save(TWENTY)
    scene.on_write = [lambda send: send(), *[delay] * writer.FAILURES_MAX]
    assert "rollback" not in scene.apply("-y", code=1)
    assert "not in force" not in scene.errors
    for text in ("outcome is unknown", f" history {scene.prefix}k08 ", f"--revert={first},REVISION"):
        assert text in scene.errors


@pytest.mark.parametrize("is_applied", [False, True])
def test_the_undo_covers_the_transaction_that_crosses_the_quota(scene, is_applied):
    def cross(send):
        if is_applied:
            send()
        raise NoSpace("no space", Code.RESOURCE_EXHAUSTED, maybe_applied=True)

    scene.save(TWENTY)
    scene.on_write = [lambda send: send(), cross]
    scene.paste(scene.apply("-y", code=1))
    assert scene.keys == {}


@pytest.mark.release
def test_a_lack_of_space_is_a_refusal(scene, monkeypatch):
    def problems(*flags, code=1):
        return [problem["kind"] for problem in scene.report(*flags or ["--dry-run"], code=code)["problems"]]

    scene.save({str(number): "v" * 16_384 for number in range(QUOTA_BYTES // 16_384)})
    assert problems() == problems("--yes") == ["space"]
    assert problems("--dry-run", "--skip-space-check", code=0) == []
    scene.save({str(number): "v" * 2100 for number in range(QUOTA_BYTES // 4096)})  # a page for each value
    assert (problems("--yes"), scene.keys) == (["space"], {})
    scene.save(a="1")
    assert problems(code=0) == []
    alarm = {"alarm": pb.NOSPACE, "memberID": 1}
    scene.client.call(rpcs.ALARM, pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, **alarm))
    try:
        assert problems() == ["space"]
        monkeypatch.setenv("ETCDCTL_ENDPOINTS", scene.endpoint)
        assert f"ETCDCTL_ENDPOINTS={scene.endpoint} etcdpyctl " in scene.run(*PATIENT, "usage")
    finally:
        scene.client.call(rpcs.ALARM, pb.AlarmRequest(action=pb.AlarmRequest.DEACTIVATE, **alarm))


def test_max_deletes(scene):
    now = scene.put(a="1", b="1", c="1")
    scene.save(a="2")
    for flags in (("--max-deletes=0", "--dry-run"), ("--max-deletes=1", "-y")):
        report = scene.report("--prune", *flags, code=1)
        assert (report["status"], report["problems"][0]["kind"]) == ("refused", "max-deletes")
    scene.apply("--max-deletes=-1", "-y", code=128)
    assert scene.revision == now
    scene.apply("--prune", "--max-deletes=2", "-y")
    assert scene.keys == {"a": "2"}


def review(scene):
    """Run a dry run, and return the flags that apply what it has shown."""
    scene.put(changed="old", equal="new", pruned="old")
    scene.save(changed="new", equal="new", added="new")
    return "--prune", scene.apply("--prune", "--dry-run").split()[-1]


@pytest.mark.release
@pytest.mark.parametrize(
    ("key", "values"),
    [
        *((key, ["hotfix"]) for key in ("changed", "equal", "pruned", "added", "unlisted")),
        *((key, [None]) for key in ("changed", "equal")),
        ("added", ["hotfix", None]),
    ],
)
def test_a_hotfix_after_the_review_stops_all_writes(scene, key, values):
    flags = review(scene)
    revisions = [scene.put({key: value}) for value in values]
    report = scene.report(*flags, "-y", code=1)
    assert (report["status"], report["keys"]["modified"], scene.revision) == ("refused", [key], revisions[-1])


def test_a_hotfix_is_found_if_the_watch_is_silent(scene, monkeypatch):
    def read_nothing(events, *_):
        events.is_confirmed = False
        return ()

    flags = review(scene)
    scene.put(equal=None)
    monkeypatch.setattr(PastEvents, "read", read_nothing)
    assert scene.report(*flags, "-y", code=1)["status"] == "refused"


def test_a_hotfix_just_before_the_first_transaction_stops_all_writes(scene):
    flags = review(scene)
    scene.before_write(lambda: scene.put(changed="hotfix"))
    assert scene.report(*flags, "-y", code=1)["outcome"] == "unchanged"
    assert "--unchanged-since has stopped" in scene.errors


def test_a_reviewed_run_can_be_repeated_until_its_revision_is_compacted(scene):
    flags = review(scene)
    scene.put(changed="new")
    scene.client.put("elsewhere", "1")
    assert [scene.report(*flags, "-y")["outcome"] for _ in range(2)] == ["changed", "unchanged"]
    scene.client.compact(scene.revision)
    for flag, code, text in (
        (flags[1], 1, "has been compacted"),
        ("--unchanged-since=999999", 1, "future revision"),
        ("--unchanged-since=0", 128, "must be a revision"),
    ):
        scene.apply(flag, "-y", code=code)
        assert text in scene.errors


def test_history_shows_text_as_text(scene):
    for value in ("C:\\apps", "a {\n\tb\x1b\n}\n", None):
        scene.put(k=value)

    def details(flag):
        table = history_text(scene, flag).partition("\n\n")[0]
        return [line[10:] for line in table.split("\n") if line[0] == " "]

    lines = ("a {", "\tb\\x1b", "}")
    assert details("--values") == ["value:", *(f"| {line}" for line in lines), "value: C:\\apps"]
    assert details("--diff")[:5] == [*(f"-{line}" for line in lines), "@@ -1 +1,3 @@", "-C:\\apps"]
    oldest = history(scene, "--diff")["changes"][-1]
    assert (oldest["diff"], "value" in oldest) == (["+C:\\x5capps"], False)


def test_a_folder_without_the_flag_gets_a_hint(scene):
    then = scene.put(a="1")
    scene.clear()
    for command in (
        ["history"],
        ["rollback", f"--to-rev={then}", "--dry-run"],
        ["rollback", f"--revert={then + 1}", "--dry-run"],
    ):
        for key in (scene.prefix, scene.prefix[:-1], f"{scene.prefix}a"):
            assert ("add --prefix" in scene.ctl(*command, key)) != key.endswith("a")
