"""Measures how fast the console shows many keys, and how much it delays other clients.

    python -m benchmarks.console [--keys 200000] [--rounds 24] [--save console]

A person opens a directory in a real browser, scrolls through its keys and selects some, while another client
puts keys at a constant rate. A browser on the same processors delays everything, also without any request. So
the requests of the browser are recorded, and rounds in which they are repeated alternate with quiet ones.

Needs `tests/operations/console/requirements.txt` and Debian's package chromium-headless-shell.
"""

import argparse
import http.client
import statistics
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from tests.support.programs import candidate_kind
from tests.support.server import Server

from .interference import percentiles
from .tools import machine, report, run_loadgen

if TYPE_CHECKING:
    from playwright.sync_api import Page, Request

PREFIX = "/bulk/keys/"
RATE = 500
ROUND_S = 10
# The load generator has connected after this time.
START_S = 1.0
SCROLL_STEP_S = 0.1
SCROLL_PIXELS = 600


class Recorded(NamedTuple):
    """A request of the browser, and when it was sent."""

    after_s: float
    method: str
    path: str
    body: str | None


class Person:
    """Uses the view of keys.

    Attributes:
        requests: everything that the browser has requested.
        first_screen_ms: from the click on the directory until its first keys are visible.
        next_page_ms: from each jump to the end of the loaded keys until the next ones are there.
    """

    def __init__(self, page: Page, url: str) -> None:
        self._page = page
        self._url = url
        self._begin = time.monotonic()
        self.requests: list[Recorded] = []
        self.first_screen_ms = 0.0
        self.next_page_ms: list[float] = []
        page.on("request", self._record)

    def _record(self, request: Request) -> None:
        path = request.url.removeprefix(self._url)
        after_s = time.monotonic() - self._begin
        self.requests.append(Recorded(after_s, request.method, path, request.post_data))

    def browse(self, seconds: float) -> None:
        page = self._page
        self._begin = time.monotonic()
        page.goto(f"{self._url}/console/#/keys?prefix=/bulk/")
        directory = page.get_by_role("treeitem", name="keys/")
        directory.wait_for()
        clicked = time.perf_counter()
        directory.click()
        page.get_by_role("treeitem").nth(20).wait_for()
        self.first_screen_ms = 1000 * (time.perf_counter() - clicked)
        page.get_by_role("tree").hover()
        steps = 0
        while time.monotonic() < self._begin + seconds:
            page.mouse.wheel(0, SCROLL_PIXELS)
            steps += 1
            if steps % 10 == 0:
                page.get_by_role("treeitem").nth(20).click()
                page.get_by_label("Value", exact=True).wait_for()
            if steps % 15 == 0:
                self._jump()
            time.sleep(SCROLL_STEP_S)

    def _jump(self) -> None:
        rows = "document.querySelector('.rows').clientHeight"
        height = self._page.evaluate(rows)
        begin = time.perf_counter()
        self._page.get_by_role("tree").press("End")
        self._page.wait_for_function(f"{rows} > {height}")
        self.next_page_ms.append(1000 * (time.perf_counter() - begin))


def repeat(requests: list[Recorded], endpoint: str) -> None:
    """Send recorded requests at the same times as the browser."""
    connection = http.client.HTTPConnection(endpoint)
    begin = time.monotonic()
    for after_s, method, path, body in requests:
        time.sleep(max(0.0, begin + after_s - time.monotonic()))
        connection.request(method, path, body)
        response = connection.getresponse()
        response.read()
        if response.status != 200:
            raise RuntimeError(f"{method} {path}: status {response.status}")
    connection.close()


def put_latencies(server: Server, seconds: int) -> list[float]:
    """Put keys for some seconds and return the latencies."""
    samples = server.directory / "samples"
    samples.unlink(missing_ok=True)
    began = time.time_ns()
    run_loadgen(
        server.endpoint,
        "put",
        count=RATE * seconds,
        rate=RATE,
        connections=2,
        callers=50,
        samples=str(samples),
    )
    rows = [tuple(map(int, line.split())) for line in samples.read_text().splitlines()]
    return [took / 1e6 for due, took in rows if due > began + START_S * 1e9]


def browse_under_load(server: Server) -> Person:
    # Imported here, because tests import this file without Playwright.
    from playwright.sync_api import sync_playwright

    with sync_playwright() as driver, ThreadPoolExecutor(1) as pool:
        browser = driver.chromium.launch(
            executable_path="/usr/bin/chromium-headless-shell", args=["--no-sandbox"]
        )
        # `wait_for_function` evaluates text, which the console forbids.
        person = Person(browser.new_page(bypass_csp=True), f"http://{server.endpoint}")
        putting = pool.submit(put_latencies, server, ROUND_S)
        person.browse(ROUND_S - START_S)
        putting.result()
        browser.close()
    return person


def measure(server: Server, rounds: int) -> dict[str, object]:
    person = browse_under_load(server)
    latencies: dict[str, list[float]] = {"quiet": [], "browsing": []}
    ratios = []
    with ThreadPoolExecutor(1) as pool:
        for number in range(rounds):
            p99 = {}
            for name in ("quiet", "browsing") if number % 2 else ("browsing", "quiet"):
                putting = pool.submit(put_latencies, server, ROUND_S)
                if name == "browsing":
                    time.sleep(START_S)
                    repeat(person.requests, server.endpoint)
                found = putting.result()
                latencies[name] += found
                p99[name] = percentiles(found)["p99_ms"]
            ratios.append(p99["browsing"] / p99["quiet"])
    return {
        "first_screen_ms": round(person.first_screen_ms),
        "next_page_ms": [round(one) for one in person.next_page_ms],
        "requests": len(person.requests),
        "puts": {name: percentiles(found) for name, found in latencies.items()},
        "p99_ratios": [round(one, 2) for one in ratios],
        "p99_ratio": round(statistics.median(ratios), 2),
    }


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--keys", type=int, default=200_000)
    parser.add_argument("--rounds", type=int, default=24)
    parser.add_argument("--save", metavar="NAME")
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as directory,
        Server(candidate_kind("etcdpy"), Path(directory)) as server,
    ):
        run_loadgen(server.endpoint, "fill", count=options.keys, keys=options.keys, prefix=PREFIX)
        result = {"machine": machine(), "keys": options.keys, **measure(server, options.rounds)}
    report(result, options.save)
    return 0


if __name__ == "__main__":
    sys.exit(main())
