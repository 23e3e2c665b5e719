"""The metrics of the process, which come from /proc."""

import sys

import pytest

from etcdpy.foundation.metrics import process


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has /proc")
def test_a_sandbox_without_network_counters_has_the_same_metrics(tmp_path, monkeypatch):
    count = len(list(process.process_families()))
    for name in ("stat", "fd"):
        (tmp_path / name).symlink_to(f"/proc/self/{name}")
    monkeypatch.setattr(process, "_PROC", tmp_path)
    assert len(list(process.process_families())) == count > 0
