"""A data directory moves between Linux and Windows, also after a kill, and keeps its hash."""

import subprocess
import sys

import pytest

from tests.windows import wine

pytestmark = [pytest.mark.explore, *wine.MARKS]

# Prints the hash that it finds, adds more than the first map of Windows holds, and prints the new hash.
VISIT = """
import sys
from pathlib import Path
from etcdpy.testing.cluster import Cluster

with Cluster(Path("."), 1) as cluster, cluster.client(timeout=60) as client:
    print(client.hash_kv().hash)
    for number in range(36):
        client.put(f"{sys.platform}-{number}", b"\\r\\n\\x1a\\n" * 250_000)
    print(client.hash_kv().hash)
    if sys.argv[1] == "stop":
        assert cluster.stop_member(cluster.members[0]) <= 0
"""


def test_directory_moves_both_ways(tmp_path):
    (tmp_path / "visit.py").write_text(VISIT)
    options = {"cwd": tmp_path, "stdout": subprocess.PIPE, "text": True}
    left = None
    for system, end in (
        ("windows", "stop"),
        ("linux", "stop"),
        ("windows", "kill"),
        ("linux", "kill"),
        ("windows", "kill"),
    ):
        if system == "windows":
            done = wine.run(wine.windows_command("python", "visit.py", end), **options)
        else:
            done = subprocess.run([sys.executable, "visit.py", end], **options)
        assert done.returncode == 0, done.stdout
        found, changed = done.stdout.split()
        assert left in (None, found)
        assert changed != found
        left = changed
