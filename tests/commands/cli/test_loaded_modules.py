"""A member starts fast, because it imports modules that only some members need when they are used.

It never reads them from the disk while it serves, because an upgrade may have replaced the files.
"""

import json
import re
import shutil
import sys
import tomllib
from typing import TYPE_CHECKING
from urllib.request import urlopen

import pytest

from etcdpy.server.process.late_modules import FOLDERS
from etcdpy.testing.ports import free_ports
from tests.commands.cli.late_imports import ROOT, folder_of, importable
from tests.support.programs import Kind
from tests.support.scrape import scrape
from tests.support.server import READY_LINE, STOPPED_CODE, Server
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.land


# The packages that etcdpy depends on, by their import names, and those that every member loads.
DEPENDENCIES = {
    *("bcrypt", "cryptography", "dns", "google", "google_crc32c", "grpc", "httptools", "jwt", "lmdb"),
    *("aiohappyeyeballs", "librt", "mypy_extensions", "sortedcontainers", "uvloop", "wsproto", "yaml"),
}
NEEDED = {"google", "google_crc32c", "httptools", "librt", "lmdb", "mypy_extensions", "uvloop"}
# Modules of the standard library that take long to import.
SLOW = {"email", "gzip", "http.client", "http.server", "multiprocessing", "sqlite3", "unittest", "xml"}
IMPORTED = re.compile(r"^import time:.*\| +(\S+)$", re.MULTILINE)


def test_a_plain_start_loads_only_the_modules_that_it_needs(tmp_path: Path) -> None:
    kind = Kind("etcdpy", (sys.executable, "-X", "importtime", "-m", "etcdpy"))
    with Server(kind, tmp_path) as server:
        server.stop()
        log, ready, _ = server.log_path.read_text().partition(READY_LINE)
    assert ready
    loaded = set(IMPORTED.findall(log))
    assert loaded & DEPENDENCIES == NEEDED
    assert not loaded & SLOW


# What these modules import lazily is needed only before the member serves.
BEFORE_SERVING = {
    "etcdpy.commands.cli": "",
    "etcdpy.embed": "",
    "etcdpy.lifecycle.preparation": "",
    "etcdpy.lifecycle.steps": "",
    "etcdpy.lifecycle.rejoining": "",  # or after it has checked that the files are those of the start
    "etcdpy.lifecycle.old_data": "",
    "etcdpy.api.peer.startup": "etcdpy.api.peer.member_list_check",
    "etcdpy.config.sources": "etcdpy.config.file",
    "etcdpy.api.peer.initial_cluster": "",
    "etcdpy.api.rpc.port.listeners": "etcdpy.api.rpc.port.tls",
    "etcdpy.operations.root_user": "etcdpy.storage.backend.read_only",
    "etcdpy.server.startup.bootstrap": "etcdpy.server.startup.force_new_cluster",
    "etcdpy.state.auth.tokens": "etcdpy.state.auth.jwt_tokens",
}
REPORTING = """
import json, sys
from etcdpy.commands import cli, greeting

def report(server):
    with open("modules.json", "w") as file:
        json.dump(list(sys.modules), file)

greeting.is_wanted = lambda config: True
greeting.greet = report
sys.exit(cli.main())
"""
FEATURES = ["--enable-v2", "--audit-log-path=audit", "--backup-url=./archive", "--enable-distributed-tracing"]


@pytest.mark.parametrize("flags", [[], FEATURES], ids=["plain", "features"])
def test_a_member_has_kept_the_source_of_each_module_that_it_can_still_import(request, tmp_path, flags):
    (tmp_path / "archive").mkdir()
    report = tmp_path / "modules.json"
    flags = [*flags, f"--distributed-tracing-address=127.0.0.1:{free_ports(1)[0]}"]
    with Server(Kind("etcdpy", (sys.executable, "-c", REPORTING)), tmp_path, flags):
        eventually(lambda: json.loads(report.read_text()))
    loaded = set(json.loads(report.read_text()))
    late = importable(loaded, BEFORE_SERVING)
    assert "etcdpy.operations.doctor.rules.quorum" in late
    assert {module: importer for module, importer in late.items() if folder_of(module) not in FOLDERS} == {}
    # A kept source would take the place of its compiled module.
    patterns = tomllib.loads((request.config.rootpath / "pyproject.toml").read_text())["tool"]["etcdpy"][
        "compiled"
    ]
    compiled = [pattern for pattern in patterns if pattern.rpartition("/")[0] in FOLDERS]
    assert {"etcdpy." + pattern.removesuffix(".py").replace("/", ".") for pattern in compiled} <= loaded


def test_a_member_serves_and_stops_without_its_files(tmp_path):
    package = tmp_path / "etcdpy"
    shutil.copytree(ROOT / "etcdpy", package)
    program = f"import sys; sys.path.insert(0, {str(tmp_path)!r}); import etcdpy.__main__"
    with Server(Kind("etcdpy", (sys.executable, "-c", program)), tmp_path) as server:
        for path in package.rglob("*.*"):
            path.write_text("raise ImportError('a file of another release')")

        def fetch(path, body=None):
            with urlopen(f"http://{server.endpoint}{path}", body, timeout=60) as response:
                return response.read()

        assert b"another release" not in fetch("/console/")
        assert scrape(server.endpoint)
        assert "findings" in json.loads(fetch("/console/findings", b"{}"))
        assert json.loads(fetch("/console/usage", b'{"separator": "Lw==", "depth": 1}'))
        member_id = json.loads(fetch("/v3/maintenance/status", b"{}"))["header"]["member_id"]
        assert json.loads(fetch(f"/console/members/{member_id}/maintenance/status", b"{}"))["leader"]
        assert server.stop() == STOPPED_CODE
        assert "another release" not in server.log
