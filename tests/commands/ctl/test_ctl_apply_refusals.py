"""`apply` exits with 0 only if the cluster is as the file says, and refuses before its first write."""

import json
import tracemalloc

import pytest

from etcdpy.commands.ctl.changes import steps
from tests.commands.ctl import file_scene
from tests.commands.ctl.file_scene import TWENTY, FileScene

pytestmark = pytest.mark.land

served = file_scene.served


@pytest.fixture
def scene(served, tmp_path, capfd, monkeypatch):
    return FileScene(*served, tmp_path, capfd, monkeypatch)


def assert_refused(scene, *flags, error, code=1):
    revision = scene.revision
    for mode in ("--dry-run", "--yes"):
        scene.apply(*flags, mode, code=code)
        assert error in scene.errors
    assert scene.revision == revision


@pytest.mark.parametrize(("word", "rest"), [("app", "le"), ("app", "-old"), ("v1", "0"), ("caf\xe9", "s")])
def test_a_prefix_that_ends_inside_a_word(scene, word, rest):
    scene.put({f"{word}/a": "old", f"{word}/b": "old"})
    scene.save({"/a": "new"})
    flags = f"--dest-prefix={scene.prefix}{word}", "--prune"
    scene.apply(*flags, "--yes")
    scene.put({f"{word}{rest}/price": "theirs"})
    assert_refused(scene, *flags, error="ends inside a word")
    scene.apply(*flags, "--check", code=6)
    scene.apply(*flags, "--yes", "--allow-any-prefix")
    assert list(scene.keys.values()) == ["new"]


def test_a_prefix_that_shares_no_key_with_the_file(scene):
    scene.put({"staging/a": "old", "production/a": "old"})
    scene.save(a="new")
    assert_refused(scene, "--prune", error="none of the file's keys exists")
    scene.apply("--prune", "--yes", "--allow-any-prefix")
    assert scene.keys == {"a": "new"}


def test_a_prefix_of_separators(scene):
    scene.put(a="old", b="theirs")
    scene.save({f"{scene.prefix[1:]}a": "new"})
    assert_refused(scene, "--prune", "--dest-prefix=/", error="has only separators")


@pytest.mark.parametrize("separator", "/:.-_")
def test_ordinary_prunes_need_no_flag(scene, separator):
    flags = f"--dest-prefix={scene.prefix}app{separator}", "--prune", "--yes"
    for names in ("ab", "ac"):
        scene.save(dict.fromkeys(names, names))
        scene.apply(*flags)
        assert (scene.keys, scene.errors) == ({f"app{separator}{name}": names for name in names}, "")


def test_objects_of_kubernetes_are_never_pruned(scene):
    scene.client.put("/registry/pods/default/web", "k8s\0")
    scene.save(a="new")
    flags = "--dest-prefix=/registry/", "--prune", "--allow-any-prefix"
    assert_refused(scene, *flags, error="belongs to Kubernetes")
    scene.apply(*flags, "--check", code=6)
    scene.client.delete("/registry/pods/default/web")


@pytest.mark.explore
def test_a_huge_value_is_refused_without_copies_of_it(scene, monkeypatch):
    size, check_sizes, peaks = 20 << 20, steps.check_sizes, []

    def measure(*arguments):
        tracemalloc.start()
        try:
            check_sizes(*arguments)
        finally:
            peaks.append(tracemalloc.get_traced_memory()[1])
            tracemalloc.stop()

    monkeypatch.setattr(steps, "check_sizes", measure)
    scene.save(a="x" * size)
    scene.apply("--dry-run", code=1)
    assert "a is too large for a request" in scene.errors
    assert peaks[0] < 1.5 * size


@pytest.mark.release
@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("a: [x, y]", "a: [x]"),
        ("a: [{b: 1, c: 2}]", "a: [{b: 1}]"),
        ("a: [x]", "a: []\nnew: 1"),
        ("a: [x]", "a:\n# - x\nnew: 1"),
        ("a: [x, y]", "a: x"),
        ("a: x\nb: 1", "a: [x]\nb: 1"),
        ("[x, y]", "[x]"),
        ("a: x", "a: null\nnew: 1"),
        ("a: {b: x}\nc: 1", "a: ~\nc: 1"),
        ("a: {b: x}\nc: 1", "a: {}\nc: 1"),
    ],
)
def test_what_a_tree_has_removed_is_a_difference(scene, before, after):
    flags = "--format=tree", "--syntax=yaml", f"--dest-prefix={scene.prefix}"
    scene.file.write_text(before)
    scene.apply(*flags, "--yes")
    scene.file.write_text(after)
    assert scene.report(*flags, "--check", code=6)["keys"]["delete"]
    assert_refused(scene, *flags, error="would stay")
    scene.apply(*flags, "--create-only", "--dry-run")
    scene.apply(*flags, "--prune", "--yes")
    scene.apply(*flags, "--check")


def test_other_keys_beside_a_tree_are_no_difference(scene):
    scene.put({"hosts/note": "", "others/0": "", "ports/443": "", "proxy2": ""})
    scene.put_leased("hosts/7")
    scene.file.write_text("hosts: [a]\nports: {80: a}\nproxy: null")
    scene.apply("--format=tree", "--syntax=yaml", f"--dest-prefix={scene.prefix}", "--yes")
    assert len(scene.keys) == 7


def test_a_switch_that_traefik_no_longer_has_is_a_difference(scene):
    flags = "--format=traefik", "--syntax=yaml", f"--dest-prefix={scene.prefix}"
    scene.put({"http/middlewares/theirs/compress": "true"})
    scene.file.write_text("http: {middlewares: {}, routers: {a: {rule: b, tls: {}}}}")
    scene.apply(*flags, "--yes")
    scene.apply(*flags, "--check")
    scene.file.write_text("http: {routers: {a: {rule: b, tls: null}}}")
    assert_refused(scene, *flags, error="http/routers/a/tls would stay")


@pytest.mark.parametrize("value", ["other", "leased", "null"])
def test_a_leased_key_that_the_file_names_is_a_conflict(scene, value):
    scene.put_leased("mode")
    scene.put(port="1")
    scene.file.write_text(f"mode: {value}\nport: 1")
    flags = "--format=tree", "--syntax=yaml", f"--dest-prefix={scene.prefix}"
    for more in ((), ("--prune",)):
        assert_refused(scene, *flags, *more, error="a lease holds")
        assert scene.report(*flags, *more, "--check", code=6)["keys"] == {"leased": ["mode"]}
    scene.apply(*flags, "--create-only", "--yes")


def test_a_tree_is_not_changed_in_several_transactions(scene):
    flags = "--format=tree", "--syntax=json", f"--dest-prefix={scene.prefix}"
    scene.file.write_text(json.dumps(TWENTY))
    scene.apply(*flags, "--yes")
    scene.file.write_text(json.dumps({"k00": "new"}))
    assert_refused(scene, *flags, "--prune", error="or pass --allow-half-applied")
    changed = dict.fromkeys(TWENTY, "newer")
    scene.file.write_text(json.dumps(changed))
    assert_refused(scene, *flags, error="in one key")
    scene.apply(*flags, "--yes", "--allow-half-applied")
    assert scene.keys == changed


def test_an_exact_tree_reads_back_as_its_file(scene):
    flags = "--format=tree", "--syntax=yaml", f"--dest-prefix={scene.prefix}", "--exact"
    scene.file.write_text("db: {port: 1, origins: []}")
    assert_refused(scene, *flags, error='"db/origins"', code=3)
    scene.put({"db/port": "0", "old": "setting"})
    scene.file.write_text("db: {port: 1}")
    assert_refused(scene, *flags, error="old would stay")
    scene.apply(*flags, "--prune", "--yes")
    assert scene.keys == {"db/port": "1"}
