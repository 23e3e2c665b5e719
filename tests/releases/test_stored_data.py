"""Stored data stays readable: the files of each release open with the contents that the release read."""

import json
from typing import TYPE_CHECKING, Any

import pytest
from packaging.version import Version

from etcdpy import __version__
from etcdpy.client import Client
from etcdpy.commands.utl.main import main as etcdpyutl
from etcdpy.storage.backend.buckets import NAMES, TAILS_NAME
from tests.releases import stored_data
from tests.support.releases import PREVIOUS_VERSION, RELEASES
from tests.support.scrape import scrape

if TYPE_CHECKING:
    from pathlib import Path


@pytest.fixture(params=RELEASES, ids=lambda path: path.name)
def recorded(request: pytest.FixtureRequest, tmp_path: Path) -> dict[str, Any]:
    """The contents of a release's files, which are unpacked into `tmp_path`."""
    stored_data.unpack(request.param / "files.tar.xz", tmp_path)
    return json.loads((request.param / "contents.json").read_text())


def test_every_release_is_recorded() -> None:
    earlier = {"71f7abd", "eadd071", "c9dae859", "8dcd93b7", "787c3b4e", "a6e5b428", "27ca04bf", "712c46bc"}
    assert {*earlier, "f34cd77d"} <= {release.name for release in RELEASES}


def test_the_version_is_above_that_of_the_previous_release() -> None:
    """A backup makes a new base after an upgrade only if the version has changed."""
    assert Version(__version__) > Version(PREVIOUS_VERSION)


def test_every_stored_table_is_known(recorded: dict[str, Any], tmp_path: Path) -> None:
    """A table with a new name would be created empty, and the rows of the old one would be ignored."""
    assert stored_data.table_sizes(tmp_path / "data" / stored_data.DATABASE) == recorded["tables"]
    assert set(recorded["tables"]) <= {name.decode() for name in (*NAMES.values(), TAILS_NAME)}
    # Releases only read `history`, which `links` has replaced.
    assert {name for name, rows in recorded["tables"].items() if not rows} <= {"history"}


@pytest.mark.land
def test_data_directory_opens_after_a_kill(recorded: dict[str, Any], tmp_path: Path) -> None:
    assert stored_data.UNFLUSHED not in (tmp_path / "data" / stored_data.DATABASE).read_bytes()
    with stored_data.server(tmp_path) as etcd:
        assert stored_data.read_store(etcd) | stored_data.read_member(etcd) == recorded["data"]
        peers = [one for name, one in scrape(etcd.endpoint).values if name == "etcd_network_known_peers"]
        assert recorded["removed member"] in {dict(labels)["Remote"] for labels in peers}
        with Client(etcd.endpoint, **stored_data.ROOT) as client:
            client.save_snapshot(tmp_path / "again.db")
    assert set(recorded["snapshot buckets"]) <= set(stored_data.snapshot_buckets(tmp_path / "again.db"))


@pytest.mark.land
def test_snapshot_is_restored(recorded: dict[str, Any], tmp_path: Path) -> None:
    snapshot, restored = tmp_path / "snapshot.db", tmp_path / "restored"
    flags = (f"--data-dir={restored / 'data'}", "--bump-revision=0")
    assert etcdpyutl(["snapshot", "restore", str(snapshot), *flags]) == 0
    with stored_data.server(restored) as etcd:
        assert stored_data.read_store(etcd) == recorded["snapshot"]
