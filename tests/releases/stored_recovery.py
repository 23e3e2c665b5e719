"""Writes the directories that a recovery leaves: `m1` is recovered, `m2` is fenced, and `m3` is set aside.

The peer URLs are relative Unix sockets, so the recorded members find each other in any directory.
"""

import json
import tempfile
from pathlib import Path

from etcdpy.commands.utl.main import main as etcdpyutl
from tests.operations.join.members import NO_DELAY, Members
from tests.releases import stored_data
from tests.support.programs import etcdpy_command

OLD_KEY = "before the recovery"
NEW_KEY = "after the recovery"


class Site(Members):
    """Three members whose data can be moved to another directory."""

    def __init__(self, directory):
        super().__init__(directory, 3, NO_DELAY)

    def boot(self, *members, flags=()):
        urls = {member.name: f"unix://{member.name}:2380" for member in self.members}
        initial = ",".join(f"{name}={url}" for name, url in urls.items())
        for member in members:
            self.run(
                member,
                f"--initial-cluster={initial}",
                f"--listen-peer-urls={urls[member.name]}",
                f"--initial-advertise-peer-urls={urls[member.name]}",
                *flags,
                command=("env", "-C", str(self.directory), *etcdpy_command()),
            )

    def put(self, member, key):
        """Write a key, and return the id of the cluster."""
        with self.connect(member, timeout=60) as client:
            return f"{client.put(key, '').header.cluster_id:x}"


def record(folder):
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        with Site(directory) as site:
            contents = _write(site)
        for member in site.members:
            member.log_path.unlink()
        folder.mkdir()
        stored_data.pack(directory, folder / "files.tar.xz")
    (folder / "contents.json").write_text(json.dumps(contents, indent=1) + "\n")


def _write(site):
    recovered, fenced, set_aside = site.members
    site.boot(*site.members)
    site.ready(*site.members)
    old_id = site.put(recovered, OLD_KEY)
    for member in site.members:
        with site.connect(member) as client:
            assert client.get(OLD_KEY).kvs
    for member in site.members:
        site.stop_member(member)
    data = site.directory / recovered.name
    assert etcdpyutl(["recover", str(data), f"--data-dir={data}", "--in-place"]) == 0
    site.boot(recovered)
    site.ready(recovered)
    new_id = site.put(recovered, NEW_KEY)
    site.boot(fenced)
    site.wait_for(fenced, "is fenced")
    site.kill(fenced)
    site.stop_member(recovered)
    data = site.directory / set_aside.name
    assert etcdpyutl(["recover", f"--data-dir={data}", "--set-aside"]) == 0
    return {"old cluster": old_id, "new cluster": new_id}
