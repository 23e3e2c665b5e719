"""Takes the screenshots in `docs/console/`: `python -m tests.operations.console.screenshots`.

It takes two minutes, because the charts show the activity of that time. It needs `chromium-headless-shell`
and `tests/operations/console/requirements.txt`.
"""

import json
import random
import tempfile
import time
from pathlib import Path
from typing import TYPE_CHECKING

from playwright.sync_api import sync_playwright

from etcdpy.client import Client
from etcdpy.testing.cluster import Cluster

if TYPE_CHECKING:
    from playwright.sync_api import Browser


DIRECTORY = Path(__file__).parents[3] / "docs" / "console"
ACTIVITY_S = 120
SERVICES = ("billing", "catalog", "checkout", "search", "shipping")
TEAMS = ("orders", "payments", "platform")


def fill(client: Client) -> int:
    """Create keys of some services. Return the revision of an old configuration."""
    for service in SERVICES:
        for number in range(40):
            address = {"address": f"10.0.{SERVICES.index(service)}.{number}", "port": 8080}
            client.put(f"/services/{service}/instances/{number:04}", json.dumps(address))
        for name, value in (("log-level", "info"), ("timeout-seconds", "30")):
            client.put(f"/services/{service}/{name}", value)
    for team in TEAMS:
        client.put(f"/features/{team}/new-design", "true")
    revisions = []
    settings = {"host": "db-1.internal", "port": 5432, "pool": {"size": 20, "timeout": 30}, "tls": False}
    for change in ({}, {"tls": True}, {"host": "db-2.internal"}, {"pool": {"size": 50, "timeout": 10}}):
        settings |= change
        revisions.append(client.put("/services/checkout/database", json.dumps(settings)).header.revision)
    return revisions[1]


def keep_busy(client: Client, seconds: float) -> None:
    """Read and write at a varying rate, so that the charts have something to show."""
    end = time.monotonic() + seconds
    while (left := end - time.monotonic()) > 0:
        for _ in range(random.randrange(1, 5)):
            client.get("/services/checkout/database")
        client.put(f"/sessions/{random.randrange(1000):03}", "x" * 2000)
        time.sleep(0.002 + 0.02 * abs(left / seconds - 0.5))


def take(browser: Browser, url: str, revision: int) -> None:
    """Save each view in both themes."""
    key = "#/keys?key=/services/checkout/database"
    views = {"keys": key, "history": f"{key}&compare={revision}", "cluster": "#/cluster"}
    views["usage"] = "#/usage?prefix=/services/"
    for theme in ("light", "dark"):
        page = browser.new_page(color_scheme=theme)
        for name, address in views.items():
            page.set_viewport_size({"width": 1280, "height": 890 if name == "history" else 800})
            page.goto(f"{url}/console/{address}")
            page.reload(wait_until="networkidle")
            page.screenshot(path=DIRECTORY / f"{name}-{theme}.png")
        page.close()


def main() -> None:
    DIRECTORY.mkdir(exist_ok=True)
    with (
        tempfile.TemporaryDirectory() as directory,
        tempfile.TemporaryDirectory() as archive,
        Cluster(Path(directory), flags=[f"--backup-url={archive}"]) as cluster,
    ):
        with cluster.client() as client:
            revision = fill(client)
        leader = cluster.leader()
        with Client(leader.endpoint) as client:
            keep_busy(client, ACTIVITY_S)
        with sync_playwright() as driver:
            browser = driver.chromium.launch(
                executable_path="/usr/bin/chromium-headless-shell", args=["--no-sandbox"]
            )
            take(browser, leader.url, revision)
            browser.close()


if __name__ == "__main__":
    main()
