"""Runs the TLS handshakes of a listener in a thread, while the event loop serves requests.

A handshake takes one or two milliseconds, and an API server makes dozens with each member at its start.

OpenSSL works on two memory buffers, which a connection keeps for life. They never shrink, so all connections
share a few pairs. A pair is emptied after every use, even a failed one, before any other connection gets it.

One step of one handshake runs at a time. If the event loop needs its pair or the thread, it waits for the end
of that step, which takes no longer than running the step itself. So in a flood, handshakes take turns with
other work, and get their share of a busy member.
"""

import queue
import ssl
import threading
from contextlib import suppress
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable

# A step needs the interpreter's lock for each message, and a busy event loop rarely releases it. So the loop
# waits for a step that has not ended after this time.
HURRY_S: Final = 0.005


class Buffers:
    """OpenSSL's input and output.

    Attributes:
        is_lent: whether the thread may be using them.
    """

    def __init__(self) -> None:
        self.incoming = ssl.MemoryBIO()
        self.outgoing = ssl.MemoryBIO()
        self.is_lent = False

    def empty(self) -> bytes:
        """Return OpenSSL's output, and discard the input that it has left after an error."""
        try:
            if self.incoming.pending:
                self.incoming.read()
            return self.outgoing.read()
        except MemoryError:
            while self.incoming.read(256) or self.outgoing.read(256):
                pass
            raise


class HandshakeStep:
    """Passes records to OpenSSL until the handshake ends. Read the attributes only afterwards.

    Attributes:
        used_bytes: the size of the records that it has passed.
        output: what has to be sent to the client, which is an alert after a failure.
        has_partial_message: whether the last record got no answer.
        is_complete: whether the handshake has succeeded.
        failure: why it has failed, or empty.
    """

    def __init__(self, tls: ssl.SSLObject, buffers: Buffers, records: list[bytes]) -> None:
        self._tls = tls
        self._records = records
        self.buffers = buffers
        self.used_bytes = 0
        self.output = b""
        self.has_partial_message = False
        self.is_complete = False
        self.failure = ""

    def run(self) -> None:
        """Do the work."""
        try:
            for record in self._records:
                self._pass(record)
                if self.is_complete:
                    break
        except ssl.SSLError as error:
            self.failure = str(error)

    def _pass(self, record: bytes) -> None:
        self.used_bytes += len(record)
        try:
            self.buffers.incoming.write(record)
            self._tls.do_handshake()
            self.is_complete = True
        except ssl.SSLWantReadError:
            self.has_partial_message = not self.buffers.outgoing.pending
        finally:
            self.output += self.buffers.empty()


class HandshakeThread:
    """Runs `HandshakeStep`s. Call its methods on the event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._jobs: queue.SimpleQueue[tuple[HandshakeStep, Callable[[HandshakeStep], None]] | None]
        self._jobs = queue.SimpleQueue()
        self._busy = threading.Lock()  # the event loop acquires it, and the thread releases it
        self._hurry: asyncio.TimerHandle | None = None
        self._worker = threading.Thread(target=self._work, name="etcdpy-handshakes", daemon=True)
        self._worker.start()

    def start(self, step: HandshakeStep, done: Callable[[HandshakeStep], None]) -> None:
        """Run a step after the previous one. `done` is called in a later iteration of the event loop."""
        self.wait()
        if self._hurry is not None:
            self._hurry.cancel()
        self._hurry = self._loop.call_later(HURRY_S, self.wait)
        job = (step, done)
        self._busy.acquire()
        step.buffers.is_lent = True
        self._jobs.put(job)

    def wait(self) -> None:
        """Block until no step is running."""
        with self._busy:
            pass

    def close(self) -> None:
        """End the thread. No step may be started afterwards."""
        if self._hurry is not None:
            self._hurry.cancel()
        self._jobs.put(None)
        self._worker.join()

    def _work(self) -> None:
        while self._run_next():
            pass

    def _run_next(self) -> bool:
        job = self._jobs.get()
        if job is None:
            return False
        step, done = job
        try:
            step.run()
        except BaseException as error:  # noqa: BLE001  # if this thread ended, the loop would wait forever
            step.failure = type(error).__name__
        step.buffers.is_lent = False
        self._busy.release()
        with suppress(RuntimeError, MemoryError):  # the former means that the event loop is closed
            self._loop.call_soon_threadsafe(done, step)
        return True
