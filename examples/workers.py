"""Workers that find each other: each registers its address and greets those that appear. Uses asyncio.

    python examples/workers.py &
    python examples/workers.py &
    etcdpyctl get --prefix shop/workers/

Stop one of them to see the others notice it.
"""

import asyncio
import contextlib
import signal

from etcdpy.client import AsyncClient

HOST = "127.0.0.1"  # on several machines, an address that the others can reach


async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.closing(writer):
        writer.write(b"hello")


async def greet(address: str) -> str:
    """Return the answer of another worker. A worker that has died stays registered until its TTL ends."""
    host, _, port = address.rpartition(":")
    try:
        async with asyncio.timeout(5):
            reader, writer = await asyncio.open_connection(host, port)
            with contextlib.closing(writer):
                return (await reader.read()).decode()
    except OSError as error:
        return repr(error)


async def work(client: AsyncClient, address: str) -> None:
    async with client.register("workers", address, ttl=5), client.discover("workers") as workers:
        print(f"{address} is registered", flush=True)
        known: set[str] = set()
        async for _ in workers.changes(initial=True):
            others = set(workers.addresses) - {address}
            for other in sorted(others - known):
                print(f"{other} has joined: {await greet(other)}", flush=True)
            for other in sorted(known - others):
                print(f"{other} has left", flush=True)
            known = others


async def main() -> None:
    async with AsyncClient.from_env() as client, await asyncio.start_server(answer, HOST) as server:
        address = f"{HOST}:{server.sockets[0].getsockname()[1]}"
        task = asyncio.create_task(work(client.namespace("shop/"), address))
        # A cancelled task leaves its `async with` block, which removes the address at once.
        signal.signal(signal.SIGTERM, lambda *_: task.get_loop().call_soon_threadsafe(task.cancel))
        with contextlib.suppress(asyncio.CancelledError):
            await task


if __name__ == "__main__":
    asyncio.run(main())
