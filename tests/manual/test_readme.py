"""Runs README's example of an undo, and compares its output."""

import doctest
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from etcdpy.testing.servers import Servers
from tests.manual.page import ROOT

pytestmark = pytest.mark.release


def test_the_undo_prints_what_readme_shows():
    readme = (ROOT / "README.md").read_text()
    (put,) = re.findall(r"(?m)^    \.venv/bin/etcdpyctl (put .*)", readme)
    steps = re.findall(r"(?m)^\$ \.venv/bin/etcdpyctl (.*)\n([^$`]*)", readme)
    assert any(arguments.startswith("rollback") for arguments, _ in steps)
    with Servers() as servers, servers.single() as etcd:
        for arguments, shown in [(put, "OK\n"), *steps]:
            command = [
                Path(sys.executable).with_name("etcdpyctl"),
                "--command-timeout=60s",
                "--dial-timeout=60s",
                *arguments.split(),
            ]
            printed = subprocess.check_output(command, env={**os.environ, **etcd.environment}, text=True)
            assert doctest.OutputChecker().check_output(shown, printed, doctest.ELLIPSIS), printed
