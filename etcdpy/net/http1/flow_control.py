"""Flow control for writes: waiting for a full write buffer to drain, and detecting a stalled transport."""

import asyncio

from mypy_extensions import mypyc_attr


@mypyc_attr(allow_interpreted_subclasses=True)
class FlowControl(asyncio.Protocol):
    """A protocol base class that provides write backpressure through `drain`."""

    _drained: asyncio.Future[None] | None = None

    def pause_writing(self) -> None:
        """Called by the transport when its buffer is full."""
        self._drained = asyncio.get_running_loop().create_future()

    def resume_writing(self) -> None:
        """Called by the transport when its write buffer has drained."""
        if self._drained is not None and not self._drained.done():
            self._drained.set_result(None)
        self._drained = None

    async def drain(self) -> None:
        """Wait while the transport's buffer is full."""
        if self._drained is not None:
            await asyncio.shield(self._drained)


class WriteProgress:
    """Tracks when a transport last sent data. The caller must add each write to `written_bytes`."""

    def __init__(self, now: float) -> None:
        self.written_bytes = 0
        self._sent_bytes = 0
        self._progress_at = now

    def stalled_since(self, unsent_bytes: int, now: float) -> float:
        """Return the time of the last progress, which is `now` if the transport's buffer is empty."""
        sent = self.written_bytes - unsent_bytes
        if not unsent_bytes or sent != self._sent_bytes:
            self._sent_bytes = sent
            self._progress_at = now
        return self._progress_at
