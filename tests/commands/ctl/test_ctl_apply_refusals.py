"""`apply` exits with 0 only if the cluster is as the file says, and refuses before its first write."""

import tracemalloc

import pytest

from etcdpy.commands.ctl.files import apply
from tests.commands.ctl import file_scene
from tests.commands.ctl.file_scene import FileScene

pytestmark = pytest.mark.cluster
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


def test_a_huge_value_is_refused_without_copies_of_it(scene, monkeypatch):
    size, check_sizes, peaks = 20 << 20, apply.check_sizes, []

    def measure(*arguments):
        tracemalloc.start()
        try:
            check_sizes(*arguments)
        finally:
            peaks.append(tracemalloc.get_traced_memory()[1])
            tracemalloc.stop()

    monkeypatch.setattr(apply, "check_sizes", measure)
    scene.save(a="x" * size)
    scene.apply("--dry-run", code=1)
    assert "a is too large for a request" in scene.errors
    assert peaks[0] < 1.5 * size
