"""Backup archives stay restorable: one of each format gives the states that its member had."""

import json

import pytest

from etcdpy.backup.format import FORMAT
from tests.backup import drill
from tests.releases import stored_data
from tests.releases.stored_archive import ARCHIVES, read_state


@pytest.mark.cluster
@pytest.mark.parametrize("number", range(1, FORMAT + 1))
def test_an_archive_of_each_format_is_restored(number, tmp_path):
    recorded = ARCHIVES / f"format-{number}"
    stored_data.unpack(recorded / "files.tar.xz", tmp_path)
    archive = [tmp_path / "archive", f"--identity={tmp_path / 'key.txt'}"]
    assert drill.backup_json("verify", *archive)["problems"] == []
    states = json.loads((recorded / "contents.json").read_text())
    assert len(states) == 2
    for revision, state in states.items():
        data = tmp_path / revision / "data"
        drill.backup_json("restore", *archive, f"--revision={revision}", f"--data-dir={data}")
        with stored_data.server(data.parent) as etcd:
            assert read_state(etcd) == state
