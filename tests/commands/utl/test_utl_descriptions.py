"""Descriptions as sources of `etcdpyutl recover`. test_utl_recover_random.py compares them at random."""

import json

import pytest

from etcdpy.operations.offline.revision_bump import REVISION_MARGIN
from tests.commands.utl import salvaging
from tests.commands.utl.lost_cluster import lost  # noqa: F401 - a fixture
from tests.commands.utl.outages import describe, digest_of_files, stored_keys
from tests.commands.utl.salvaging import DATABASE, append, copy, put

pytestmark = pytest.mark.release

# ruff: noqa: F811


@pytest.fixture
def members(utl, lost):
    """A lagging directory and a current one, with their descriptions."""
    directories = [copy(lost.volumes[number], utl.directory / name) for number, name in enumerate("ab")]
    for data in directories:
        describe(utl, data, f"{data.name}.json")
    return directories


def refusal(utl, members, *words):
    parts = [data / "member" / part for data in members for part in ("snap", "wal")]
    before = digest_of_files(*parts)
    done = utl.run("recover", *words, "--in-place")
    assert done.code
    assert digest_of_files(*parts) == before
    return done.errors


def test_one_command_builds_on_the_right_member_and_names_it_on_the_other(utl, lost, members):
    assert not any(key in (utl.directory / "b.json").read_bytes() for key in lost.keys)
    name = json.loads((utl.directory / "b.json").read_text())["description"]["name"]
    assert f"only describes the data of {name}" in refusal(utl, members, "a.json", "b.json", "--data-dir=a")
    utl.run_ok("recover", "a.json", "b.json", "--data-dir=b", "--in-place")
    assert stored_keys(members[1] / DATABASE) == lost.keys


@pytest.mark.usefixtures("fixed_bump")
def test_a_description_that_is_not_chosen_raises_the_new_revision(utl, members):
    append(members[1], [put(b"more", b"writes")] * 50)
    newest = json.loads((utl.directory / describe(utl, members[1], "b.json")).read_text())["revision_max"]
    output = utl.run_ok("recover", "a", "b.json", "--choose=a", "--data-dir=a", "--in-place", "-w", "json")
    assert json.loads(output)["new_revision"] == newest + REVISION_MARGIN


def test_a_stale_description_is_refused(utl, members):
    append(members[0], [put(b"later", b"write")])
    assert "a.json is stale" in refusal(utl, members, "a.json", "b.json", "--data-dir=a")


@pytest.mark.parametrize("damage", ["cut", "empty", "edited", "other"])
def test_a_broken_description_is_refused(utl, members, damage):
    text = (utl.directory / "a.json").read_text()
    broken = {
        "cut": text[: len(text) // 2],
        "empty": "",
        "edited": text.replace('"is_fenced":false', '"is_fenced":true'),
        "other": '{"kind": "Pod"}',
    }[damage]
    assert broken != text
    (utl.directory / "a.json").write_text(broken)
    assert "a.json" in refusal(utl, members, "a.json", "b.json", "--data-dir=b")


@pytest.mark.parametrize("sources", [["b.json", "other.json"], ["other.json"]])
def test_a_description_of_another_cluster_is_refused(utl, members, sources):
    salvaging.serve(utl.directory / "other")
    salvaging.apply(utl.directory / "other", [put(b"other", b"cluster")] * 99)
    describe(utl, utl.directory / "other", "other.json")
    assert "nothing was built" in refusal(utl, members, *sources, "--data-dir=b")


@pytest.mark.parametrize("suffix", ["", ".json"])
def test_a_write_that_may_be_acknowledged_is_recommended_over_a_later_term(utl, lost, suffix):
    append(copy(lost.volumes[1], utl.directory / "with-write"), [put(b"maybe", b"maybe")])
    append(copy(lost.volumes[2], utl.directory / "later"), [b""], later_terms=1)
    for name in ("with-write", "later"):
        describe(utl, utl.directory / name, f"{name}.json")
    done = utl.run("recover", f"later{suffix}", f"with-write{suffix}", "--dry-run")
    assert done.code == 1
    assert f"Recommended: --choose=with-write{suffix}\n" in done.output
