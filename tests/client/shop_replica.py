"""Runs `examples/fastapi_service.py`, and prints what it serves, as one line of JSON in each tick.

The line is `null` if the service has not responded since the previous one. With the argument `mute`, the
client records no problems, which the test of the mishaps must notice.
"""

import asyncio
import json
import os
import sys
import threading
import time
from pathlib import Path

lazy from fastapi.testclient import TestClient
lazy from fastapi_service import app

from etcdpy.client.problems import Reporter

TICK_S = 0.25


async def is_task_running():
    return any("<locals>.write_reports" in asyncio.format_call_graph(task) for task in asyncio.all_tasks())


def main():
    sys.path.append(str(Path(__file__).resolve().parents[2] / "examples"))
    if sys.argv[1:] == ["mute"]:
        Reporter.report = lambda *_, **__: None
    parent = os.getppid()
    responses = []

    def print_ticks():
        while True:
            time.sleep(TICK_S)
            print(json.dumps(responses.pop() if responses else None), flush=True)  # noqa: T201

    with TestClient(app) as web:
        threading.Thread(target=print_ticks, daemon=True).start()
        while os.getppid() == parent:
            greeting = web.get("/").json()
            problems = web.get("/status").json()
            leads = web.portal.call(is_task_running)
            responses[:] = [{"greeting": greeting, "problems": problems, "leads": leads}]
            time.sleep(TICK_S)


if __name__ == "__main__":
    main()
