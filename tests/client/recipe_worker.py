"""A client for `faults.WorkerStage` that uses all recipes at once, with threads or with asyncio.

It never asks whether it is still a holder, so only the conditions of its writes protect the store.
Arguments: the endpoints, `sync` or `asyncio`, the semaphore's limit, and optionally a defect from `DEFECTS`.
"""

import asyncio
import contextlib
import inspect
import itertools
import os
import random
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

from etcdpy.client import AsyncClient, Client, EtcdError, NotHeld, compare, op
from etcdpy.client.recipes.queue_item import BaseQueueItem
from etcdpy.client.recipes.queue_keys import QueueKeys
from etcdpy.client.recipes.waiting_line import LineEntry
from etcdpy.client.sync_async import run_sync
from tests.client.faults import CALL_TIMEOUT_S, TTL_S

RNG = random.Random()
HOLD_S = 0.1
PUT_PAUSE_S = 0.2


async def result_of(call):
    return await call if inspect.isawaitable(call) else call


class Worker:
    """Each role repeats one method. With `Client` the coroutines block and never suspend."""

    def __init__(self, client, limit):
        self.client, self.limit = client, limit
        self.name = str(os.getpid())
        self.stop = threading.Event()
        self.queue = client.queue("jobs", ttl=TTL_S, retry_delay=0)
        self.numbers = itertools.count()
        self.lease = None

    def roles(self):
        return [self.lock, self.lead, self.permit, self.permit, self.produce, self.consume]

    async def repeat(self, role):
        """Run a role until the stop, and then until it has succeeded once more."""
        while True:
            is_last = self.stop.is_set()
            try:
                await role()
            except EtcdError:
                await self.sleep(HOLD_S)
            else:
                if is_last:
                    return

    async def sleep(self, seconds):
        await self.client._transport.sleep(seconds * RNG.random() * 2)

    async def write(self, condition, key, value):
        await result_of(self.client.txn(condition, op.put(key, value)))

    async def hold(self, entry, enter, leave, kind, limit):
        timeout = None if self.stop.is_set() else RNG.choice([None, None, HOLD_S])
        if not await result_of(enter(timeout)):
            return
        condition, holder = entry.condition, f"{entry.key.decode()} {entry.revision} {limit}"
        try:
            await self.write(condition, f"held/{kind}", holder)
            await self.sleep(HOLD_S)
            await self.write(condition, f"held/{kind}", holder)
        finally:
            with contextlib.suppress(NotHeld):  # a former holder must try the write below too
                await result_of(leave())
        await self.write(condition, f"held/{kind}", holder)

    async def lock(self):
        lock = self.client.lock("lock", ttl=TTL_S, lease=await self.any_lease())
        await self.hold(lock, lock.acquire, lock.release, "lock", 1)

    async def lead(self):
        election = self.client.election("election", ttl=TTL_S)
        await self.hold(
            election, lambda timeout: election.campaign(self.name, timeout), election.resign, "election", 1
        )

    async def permit(self):
        semaphore = self.client.semaphore("permits", self.limit, ttl=TTL_S, lease=await self.any_lease())
        await self.hold(semaphore, semaphore.acquire, semaphore.release, "semaphore", self.limit)

    async def any_lease(self):
        """Return the lease that all roles share, or None for a new one."""
        if self.lease is None or not self.lease.is_held:
            self.lease = await result_of(self.client.lease(TTL_S))
        return RNG.choice([None, self.lease])

    async def produce(self):
        value = f"{self.name}-{next(self.numbers)}"
        await result_of(self.queue.put(value))
        os.write(1, f"{value}\n".encode())
        await self.sleep(PUT_PAUSE_S)

    async def consume(self):
        try:
            lease = await self.any_lease()
            queue = self.queue if lease is None else self.client.queue("jobs", lease=lease, retry_delay=0)
            item = await result_of(queue.get(1.0))
        except TimeoutError:
            return
        condition, value, lease = item.condition, item.value.decode(), item._claim.lease
        try:
            await self.sleep(HOLD_S / 2)
            await self.write(condition, f"working/{value}", str(item.deliveries))
            if RNG.random() < 0.8:
                await result_of(item.done(op.put(f"result/{value}", str(item.deliveries))))
        finally:
            await result_of(item.release())
        if not lease.is_lost:  # otherwise the item stays ours until the cluster has expired the lease too
            await self.write(condition, f"late/{value}", "")


async def _never_woken(entry, claim, ahead):
    return await claim.wait_removed(claim.seconds_left)


# Attributes to replace, so that tests can show that their checks notice a broken recipe.
DEFECTS = {
    "unfenced holder": (LineEntry, "_condition_of", lambda *_: compare.missing("nothing")),
    "unfenced worker": (BaseQueueItem, "_condition_of", lambda *_: compare.missing("nothing")),
    "one holder too many": (
        LineEntry,
        "_must_wait",
        lambda entry, ahead: len(ahead) > min(entry._limit, 2 * entry._limit - 2),
    ),
    "limits of others ignored": (LineEntry, "_must_wait", lambda entry, ahead: len(ahead) >= entry._limit),
    "waiter never woken": (LineEntry, "_wait_until_gone", _never_woken),
    "item never returns": (QueueKeys, "find_returned", lambda *_: None),
}


def run_threads(endpoints, limit):
    with Client(endpoints, timeout=CALL_TIMEOUT_S) as client, ThreadPoolExecutor(8) as threads:
        worker = Worker(client, limit)
        roles = [threads.submit(run_sync, worker.repeat(role)) for role in worker.roles()]
        sys.stdin.read()
        worker.stop.set()
        for role in roles:
            role.result()


async def run_tasks(endpoints, limit):
    async with AsyncClient(endpoints, timeout=CALL_TIMEOUT_S) as client:
        worker = Worker(client, limit)
        roles = asyncio.gather(*map(worker.repeat, worker.roles()))
        await asyncio.to_thread(sys.stdin.read)
        worker.stop.set()
        await roles


def main(endpoints, kind, limit, defect=None):
    if defect is not None:
        setattr(*DEFECTS[defect])
    if kind == "sync":
        run_threads(endpoints, int(limit))
    else:
        asyncio.run(run_tasks(endpoints, int(limit)))


if __name__ == "__main__":
    main(*sys.argv[1:])
