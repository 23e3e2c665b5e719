"""Delivers the responses from the cluster in rounds, so that a busy proxy makes batches instead of a backlog.

Sending an event to a thousand clients takes much longer than receiving it. If each event were sent before
the next is read, the unread ones would pile up in grpcio, and so would the answers to new watches. So each
round is followed by a pause as long as the round itself, in which the proxy only reads. The events of that
time reach each client in one write.
"""

import asyncio
from collections.abc import Callable
from time import thread_time
from typing import Final

lazy from google.protobuf.message import Message

PAUSE_S_MAX: Final = 0.1
# The event loop's timers are not more exact than this, so a shorter pause is left out.
PAUSE_S_MIN: Final = 0.001
# A round with a few events also takes long if the kernel runs another process meanwhile, such as a client
# that the round has woken. A pause would only add to the delay, so it needs a round with this much CPU time.
# A round with one full pack must reach it, or a proxy that is short of CPU would never pause.
BUSY_CPU_S_MIN: Final = 0.0003
# The events that wait for a round are outside the memory budget, so this much ends a pause.
WAITING_BYTES_MAX: Final = 1024 * 1024


class Rounds:
    """Runs the deliveries that have become due since the last round.

    Args:
        flush: writes what the deliveries have sent to the clients' sockets.
    """

    def __init__(self, flush: Callable[[], None]) -> None:
        self._flush = flush
        self._loop = asyncio.get_running_loop()
        self._deliveries: dict[Callable[[], None], None] = {}
        self._next_round: asyncio.Handle | None = None
        self._pause_ends_at = 0.0
        self._waits_for_pause = False
        self._waiting_bytes = 0

    def add(self, delivery: Callable[[], None]) -> None:
        """Call `delivery` once in the next round."""
        self._deliveries[delivery] = None
        if self._next_round is not None:
            return
        if self._pause_ends_at - self._loop.time() < PAUSE_S_MIN:
            # Not at once: grpcio must first start its next read, which then runs beside the round.
            self._next_round = self._loop.call_soon(self.run)
        else:
            self._next_round = self._loop.call_at(self._pause_ends_at, self.run)
            self._waits_for_pause = True

    def count_waiting(self, message: Message) -> None:
        """Record the size of a message whose deliveries have been added, if they wait for a pause."""
        if self._waits_for_pause:
            self._waiting_bytes += message.ByteSize()
        if self._waiting_bytes > WAITING_BYTES_MAX:
            self.run()

    def run(self) -> None:
        """Run a round now."""
        if self._next_round is not None:
            self._next_round.cancel()
            self._next_round = None
        self._waits_for_pause = False
        self._waiting_bytes = 0
        began = self._loop.time()
        cpu_began = thread_time()
        deliveries = self._deliveries
        self._deliveries = {}
        for delivery in deliveries:
            try:
                delivery()
            except Exception as error:  # noqa: BLE001  # must not stop the other watches
                self._loop.call_exception_handler({"message": "a watch has failed", "exception": error})
        self._flush()
        if thread_time() - cpu_began >= BUSY_CPU_S_MIN:
            ended = self._loop.time()
            self._pause_ends_at = ended + min(ended - began, PAUSE_S_MAX)
