"""A member starts fast, because it imports modules that only some members need when they are used."""

import re
import sys
from typing import TYPE_CHECKING

import pytest

from tests.support.programs import Kind
from tests.support.scrape import scrape
from tests.support.server import READY_LINE, Server

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.land


# The packages that etcdpy depends on, by their import names, and those that every member loads.
DEPENDENCIES = {
    *("bcrypt", "cryptography", "dns", "google", "google_crc32c", "grpc", "httptools", "jwt", "lmdb"),
    *("aiohappyeyeballs", "mypy_extensions", "sortedcontainers", "uvloop", "wsproto", "yaml"),
}
NEEDED = {"google", "google_crc32c", "httptools", "lmdb", "mypy_extensions", "uvloop"}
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


@pytest.mark.release
def test_a_running_member_imports_nothing_for_its_metrics_or_its_advice(tmp_path: Path) -> None:
    """An import needs a file descriptor, and the files of the release that the member has started with."""
    kind = Kind("etcdpy", (sys.executable, "-X", "importtime", "-m", "etcdpy"))
    with Server(kind, tmp_path) as server:
        loaded = set(IMPORTED.findall(server.log_path.read_text()))
        assert scrape(server.endpoint)
        assert set(IMPORTED.findall(server.log_path.read_text())) == loaded
    assert loaded >= {"etcdpy.foundation.deployment", "etcdpy.server.startup.advice"}
