"""The directories that a release has recovered, fenced or set aside still start, stay out and go back."""

import json
from pathlib import Path

import pytest

from etcdpy.commands.utl.main import main as etcdpyutl
from tests.releases import stored_data
from tests.releases.stored_recovery import NEW_KEY, OLD_KEY, Site

pytestmark = pytest.mark.land

RECORDED = sorted(Path(__file__).parent.glob("*/recovery"))


def test_the_directories_of_each_release_are_recorded():
    assert {"27ca04bf", "712c46bc", "f34cd77d"} <= {recorded.parent.name for recorded in RECORDED}


@pytest.mark.release
@pytest.mark.parametrize("recorded", RECORDED, ids=lambda path: path.parent.name)
def test_they_start_stay_out_and_go_back(recorded, tmp_path):
    stored_data.unpack(recorded / "files.tar.xz", tmp_path)
    contents = json.loads((recorded / "contents.json").read_text())
    flag = f"--go-back={contents['old cluster']}"
    # With 0.7.0, data was moved by hand. That left no mark, so the member bootstraps with its old id.
    refusal = "beside a restored member" if recorded.parent.name == "27ca04bf" else "must not bootstrap"

    def go_back(member):
        assert etcdpyutl(["recover", f"--data-dir={tmp_path / member.name}", "--in-place", flag]) == 0

    with Site(tmp_path) as site:
        recovered, fenced, set_aside = site.members
        site.boot(fenced)
        site.wait_for(fenced, flag)
        site.kill(fenced)
        site.boot(recovered, set_aside)
        assert site.ends_with(set_aside, refusal) == 1
        site.ready(recovered)
        with site.connect(recovered) as client:
            assert client.get(NEW_KEY).kvs
        site.kill(recovered)
        for member in site.members:
            go_back(member)
        site.boot(*site.members)
        site.ready(*site.members)
        assert site.put(set_aside, "again") == contents["old cluster"]
        with site.connect(set_aside) as client:
            assert (len(client.get(OLD_KEY).kvs), len(client.get(NEW_KEY).kvs)) == (1, 0)
