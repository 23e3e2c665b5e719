"""A TCP relay on loopback that delays, refuses or rewrites what passes between a client and a member."""

import asyncio
import contextlib
import re
import socket
import struct
import threading

HOST = "127.0.0.1"
SENDER = re.compile(rb"x-server-from: *([0-9a-f]+)", re.IGNORECASE)


class Relay:
    """Passes connections from `port` to `target_port`.

    As a context manager, it runs in a thread. In a running event loop, call `listen` and `close` instead.
    A subclass can override `_pass_connection` to treat the bytes differently.

    Attributes:
        delay_s: returns the delay in each direction, or None to end the connection. It receives the id of
            the member that has opened the connection, or 0.
        rewrite: changes the bytes from the target.
        received: all bytes that were sent to the target.
    """

    def __init__(self, port, target_port):
        self.port, self.target_port = port, target_port
        self.delay_s = lambda sender: 0
        self.rewrite = bytes
        self.received = bytearray()
        self._senders = {}  # by the task of a connection
        self._tasks = set()
        self._passes_responses = asyncio.Event()
        self._passes_responses.set()
        # Not an `asyncio.Server`, which leaks a connection that it is accepting when it is closed.
        self._listener = None

    @property
    def endpoint(self):
        return f"{HOST}:{self.port}"

    def __enter__(self):
        is_listening = threading.Event()

        async def run():
            self._stop = asyncio.Event()
            await self.listen()
            is_listening.set()
            await self._stop.wait()
            await self.close()

        self._thread = threading.Thread(target=lambda: asyncio.run(run()))
        self._thread.start()
        assert is_listening.wait(30)
        return self

    def __exit__(self, *_):
        self._loop.call_soon_threadsafe(self._stop.set)
        self._thread.join()

    async def listen(self):
        """Accept connections."""
        if self._listener is None:
            self._loop = asyncio.get_running_loop()
            self._listener = socket.create_server((HOST, self.port))
            self._listener.setblocking(False)
            self._loop.add_reader(self._listener, self._accept, self._listener)

    async def close(self):
        """Close the port and end its connections."""
        self._close_port()
        await asyncio.sleep(0)  # a task that has not started would leave its socket open
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def end_refused(self):
        """End the connections for which `delay_s` returns None now, instead of at their next bytes."""

        async def cancel():
            for task, sender in self._senders.items():
                if self.delay_s(sender) is None:
                    task.cancel()

        # Wait for the relay's thread, because the caller may soon change `delay_s` again.
        asyncio.run_coroutine_threadsafe(cancel(), self._loop).result()

    def hold_responses(self, is_holding):
        """Keep the bytes from the target in the relay, or pass them on. Call this from another thread."""

        async def switch():
            (self._passes_responses.clear if is_holding else self._passes_responses.set)()

        asyncio.run_coroutine_threadsafe(switch(), self._loop).result()

    def _close_port(self):
        if self._listener is not None:
            self._loop.remove_reader(self._listener)
            self._listener.close()
            self._listener = None

    def _accept(self, listener):
        try:
            accepted, _ = listener.accept()
        except BlockingIOError, ConnectionAbortedError:
            return
        accepted.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        task = asyncio.create_task(self._serve(listener, accepted))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _serve(self, listener, accepted):
        reader, writer = await asyncio.open_connection(sock=accepted)
        if listener is self._listener:
            await self._pass_connection(reader, writer)
        else:
            reset(writer)

    async def _pass_connection(self, reader, writer):
        writers = [writer]
        try:
            first = await reader.read(1 << 16)
            sender = int(found[1], 16) if (found := SENDER.search(first)) else 0
            if self.delay_s(sender) is None:
                return
            self._senders[asyncio.current_task()] = sender
            responses, target = await asyncio.open_connection(HOST, self.target_port)
            writers.append(target)
            await asyncio.gather(
                self._copy(first, reader, target, sender, self._record),
                self._copy(b"", responses, writer, sender, lambda data: self.rewrite(data), is_response=True),
            )
        except OSError, asyncio.CancelledError:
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

    async def _copy(self, first, reader, writer, sender, change, is_response=False):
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
                if is_response:
                    await self._passes_responses.wait()
                writer.write(item[1])
            writer.close()

        await asyncio.gather(read(), write())


def reset(writer):
    """Close a connection with RST instead of FIN."""
    if not writer.is_closing():
        with contextlib.suppress(OSError):
            linger = struct.pack("ii", 1, 0)
            writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
        writer.transport.abort()
