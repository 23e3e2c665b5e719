"""The forms of `recover` on its help page, and the mistakes that it refuses before it touches a file."""

import re

import pytest

from etcdpy.commands.utl.commands import RECOVER_FLAGS

pytestmark = pytest.mark.land


def test_the_help_shows_every_flag_and_each_form_only_with_its_own(utl):
    sections = utl.run("recover", "--help").output.split("\n\n")
    forms = [section for section in sections if "\n      --data-dir " in section or "--in-place  " in section]
    flags = [set(re.findall(r"^ {6}--([a-z-]+)", form, re.MULTILINE)) for form in forms]
    build, replace, set_aside, go_back, describe = flags
    assert set().union(*flags) == {flag.name for flag in RECOVER_FLAGS}
    assert "in-place" in replace - build
    assert "choose" in build - set_aside - go_back - describe
    assert "go-back" in go_back - build - replace - set_aside - describe


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("recover --in-place --go-back=.", "--go-back needs a cluster id or a copy"),
        ("recover --in-place", "has no interrupted recovery to finish"),
        ("recover --set-aside --from-wal-dir=wal", "must name one of the directories"),
        ("recover file:///archive --revision=0", "--revision must be at least 1"),
        ("recover-cluster data --go-back=", "--go-back needs a cluster id or a copy"),
        ("recover-cluster data --snapshot=file --bump-revision=0", "--bump-revision must be between"),
    ],
)
def test_a_mistake_is_refused_before_the_directory_is_created(utl, words, error):
    done = utl.run(*words.split(), "--data-dir=data")
    assert done.code == 128
    assert error in done.errors
    assert not (utl.directory / "data").exists()


@pytest.mark.parametrize("form", ["--set-aside", "--in-place --go-back=previous"])
def test_the_wrong_flag_for_a_separate_log_gets_advice_about_the_right_one(utl, form):
    database = utl.directory / "data/member/snap/db"
    database.parent.mkdir(parents=True)
    database.touch()
    done = utl.run("recover", "--data-dir=data", "--from-wal-dir=wal", *form.split())
    assert "If the member has a --wal-dir, pass that flag here too" in done.errors
    assert database.exists()
