"""A TCP relay on loopback that delays, refuses or rewrites what passes between a client and a member."""

import asyncio
import re
import threading

SENDER = re.compile(rb"x-server-from: *(\w+)", re.IGNORECASE)


class Relay:
    """Passes connections from one port to another, in a thread. A context manager.

    Attributes:
        delay_s: returns the delay in each direction, or None to end the connection. It receives the id of
            the member that has opened the connection, or 0.
        rewrite: changes the bytes from the target.
        received: all bytes that were sent to the target.
    """

    def __init__(self, port, target_port):
        self.port, self._target_port = port, target_port
        self.delay_s = lambda sender: 0
        self.rewrite = bytes
        self.received = bytearray()
        self._is_listening = threading.Event()
        self._senders = {}  # by the task of a connection

    def __enter__(self):
        self._thread = threading.Thread(target=lambda: asyncio.run(self._serve()))
        self._thread.start()
        assert self._is_listening.wait(30)
        return self

    def __exit__(self, *_):
        self._loop.call_soon_threadsafe(self._stop.set)
        self._thread.join()

    def end_refused(self):
        """End the connections for which `delay_s` returns None now, instead of at their next bytes."""

        async def cancel():
            for task, sender in self._senders.items():
                if self.delay_s(sender) is None:
                    task.cancel()

        # Wait for the relay's thread, because the caller may soon change `delay_s` again.
        asyncio.run_coroutine_threadsafe(cancel(), self._loop).result()

    async def _serve(self):
        self._loop, self._stop = asyncio.get_running_loop(), asyncio.Event()
        server = await asyncio.start_server(self._accept, "127.0.0.1", self.port)
        self._is_listening.set()
        await self._stop.wait()
        server.close()

    async def _accept(self, reader, writer):
        writers = [writer]
        try:
            first = await reader.read(1 << 16)
            sender = int(found[1], 16) if (found := SENDER.search(first)) else 0
            if self.delay_s(sender) is None:
                return
            self._senders[asyncio.current_task()] = sender
            responses, target = await asyncio.open_connection("127.0.0.1", self._target_port)
            writers.append(target)
            await asyncio.gather(
                self._copy(first, reader, target, sender, self._record),
                self._copy(b"", responses, writer, sender, lambda data: self.rewrite(data)),
            )
        except (OSError, asyncio.CancelledError):
            pass
        finally:
            self._senders.pop(asyncio.current_task(), None)
            for one in writers:
                one.close()

    def _record(self, data):
        self.received += data
        # etcd sends raft messages on a connection that its prober has opened without naming the sender.
        if (found := SENDER.search(data)) and self.delay_s(int(found[1], 16)) is None:
            raise ConnectionResetError
        return data

    async def _copy(self, first, reader, writer, sender, change):
        queue = asyncio.Queue()

        async def read():
            data = first or await reader.read(1 << 16)
            while (delay_s := self.delay_s(sender)) is not None and data:
                queue.put_nowait((self._loop.time() + delay_s, change(data)))
                data = await reader.read(1 << 16)
            queue.put_nowait(None)

        async def write():
            while item := await queue.get():
                await asyncio.sleep(item[0] - self._loop.time())
                writer.write(item[1])
            writer.close()

        await asyncio.gather(read(), write())
