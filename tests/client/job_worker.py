"""A worker for `faults.WorkerStage`. Jobs named `bad-N` always fail, and all fail while a file exists.

Arguments: the endpoints, `sync` or `asyncio`, that file, the last delivery of a job that the file can fail,
the number of workers, and the queue's options as JSON. It prints the class of each exception.
"""

import asyncio
import json
import os
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from etcdpy.client import AsyncClient, Client, EtcdError, op

ENDPOINTS, KIND, OUTAGE, OUTAGE_DELIVERIES, COUNT, OPTIONS = sys.argv[1:]
# These end one attempt. A worker that loses its lease goes on with the next item.
EXPECTED = (TimeoutError, ConnectionError, ValueError, EtcdError)
stop = threading.Event()


def report(error):
    os.write(1, f"{type(error).__name__}\n".encode())


def result_of(item):
    if Path(OUTAGE).exists() and item.deliveries <= int(OUTAGE_DELIVERIES):
        raise ConnectionError("the database is down")
    if item.value.startswith(b"bad"):
        raise ValueError("a bad job")
    return op.put(b"result/" + item.value, str(item.deliveries))


def work(queue):
    while not stop.is_set():
        try:
            with queue.get() as item:
                item.done(result_of(item))
        except EXPECTED as error:
            report(error)


async def work_async(queue):
    while not stop.is_set():
        try:
            async with queue.get() as item:
                await item.done(result_of(item))
        except EXPECTED as error:
            report(error)


def run_threads():
    with ThreadPoolExecutor(int(COUNT)) as threads, Client(ENDPOINTS) as client:
        workers = [
            threads.submit(work, client.queue("jobs", **json.loads(OPTIONS))) for _ in range(int(COUNT))
        ]
        sys.stdin.read()
        stop.set()
    for worker in workers:
        worker.result()


async def run_tasks():
    async with AsyncClient(ENDPOINTS) as client:
        queue = client.queue("jobs", **json.loads(OPTIONS))
        workers = asyncio.gather(*(work_async(queue) for _ in range(int(COUNT))))
        await asyncio.to_thread(sys.stdin.read)
        stop.set()
    await workers


if KIND == "sync":
    run_threads()
else:
    asyncio.run(run_tasks())
