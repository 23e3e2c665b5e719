"""The facts that a description passes to the decision of `etcdpyutl recover`. No cluster runs."""

import json
import shutil
from dataclasses import replace
from unittest.mock import patch

import pytest

from etcdpy.operations.backup.archiver.notes import Place
from etcdpy.operations.offline.data_directory import resolve_layout
from etcdpy.operations.recover.facts import Facts, Fingerprint, SourceKind
from tests.commands.utl.outages import describe
from tests.commands.utl.stopped_source import (  # noqa: F401 - two are fixtures
    add_raft_snapshot,
    data,
    facts_of,
    stopped,
)
from tests.operations.backup.archives import TIMELINE_ID

pytestmark = pytest.mark.land

# ruff: noqa: F811 - the imported fixtures are arguments


def described_facts(utl, data):
    return facts_of(utl, describe(utl, data, "data.json"))


def test_a_description_has_the_facts_of_its_directory(stopped, utl, data):
    add_raft_snapshot(resolve_layout(str(data), ""), stopped.last)
    facts = described_facts(utl, data)
    assert facts == replace(facts_of(utl, "data"), name="data.json", is_described=True)
    assert len([entry for entry in facts.entries.values() if entry.write_id]) == 2


def test_a_description_has_the_terms_of_the_entries_that_it_leaves_out(stopped, utl, data):
    with patch("etcdpy.operations.recover.facts.COMPARED_ENTRIES", 0):
        describe(utl, data, "data.json")
    assert facts_of(utl, "data.json").entries[stopped.last.Index - 1] == Fingerprint(stopped.last.Term)


def test_a_description_names_the_timeline_of_its_member(utl, data):
    with patch.object(Place, "decode", return_value=Place(TIMELINE_ID, 1, 1)):
        assert described_facts(utl, data).archived_in == TIMELINE_ID


def test_a_member_without_data_is_described_as_unused(utl):
    (utl.directory / "empty").mkdir()
    facts = described_facts(utl, utl.directory / "empty")
    assert facts == Facts("data.json", SourceKind.DIRECTORY, revision=1, is_described=True, is_unused=True)


def test_the_data_of_etcd_is_described_with_its_ids_and_an_unknown_end(stopped, utl, data):
    utl.run_ok("export", "--from=data", "--data-dir=of-etcd")
    shutil.rmtree(data)
    (utl.directory / "of-etcd").rename(data)
    describe(utl, data, "data.json")
    facts = json.loads((utl.directory / "data.json").read_text())["description"]["data"]["facts"]
    assert facts["damage"] == "it is a data directory of etcd"
    assert facts["is_end_unknown"]
    assert facts["cluster_id"] == stopped.identity.cluster_id
    assert facts["member_id"] == stopped.identity.member_id
    assert facts["committed"] == stopped.last.Index
