"""Restores a cluster of one member, so that its revision goes back."""

import shutil
import subprocess

from etcdpy.commands.utl.main import main as etcdpyutl
from tests.support.programs import reference_program


def restore(cluster, backup, *, is_etcd):
    """Start the only member again from a backup, with the same ids and the backup's revision."""
    (member,) = cluster.members
    directory = cluster.directory / member.name
    cluster.kill(member)
    shutil.rmtree(directory)
    arguments = ["snapshot", "restore", str(backup), f"--data-dir={directory}", f"--name={member.name}"]
    arguments += [f"--initial-cluster={member.name}={member.peer_url}"]
    arguments += [f"--initial-advertise-peer-urls={member.peer_url}", "--bump-revision=0"]
    if is_etcd:
        subprocess.run([reference_program("etcdutl"), *arguments], check=True, capture_output=True)
    else:
        assert etcdpyutl(arguments) == 0
    cluster.start_member(member)
